//! Watches the uplinks' devices and sets them up. [`plan`] decides which become ports.

pub mod devices;
mod netlink;
pub mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ovn_chassis_runtime::ops::one_thread::sleep_until;
use serde::{Deserialize, Serialize};

use self::devices::{Devices, UplinkInputs};
use self::netlink::{NetlinkError, Subscription, read_devices, set_up};
use self::plan::{plan_activation, watched_devices};
use crate::agent::observe::snapshot::Snapshot;
use crate::host::warm_restart::read_boot_id;
use crate::ovs::vsctl::UplinkChange;

/// State file with [`Activated`].
const ACTIVATED_FILE: &str = "uplinks.json";
/// The delay between an event and reading the devices. It coalesces events, and lets the host
/// rename and configure a new device first.
const EVENT_DELAY: Duration = Duration::from_millis(500);
/// How often to read a device that the host uses. Routes are not watched, as there may be millions.
const USED_DEVICE_INTERVAL: Duration = Duration::from_secs(30);
/// How long to wait after a failure to read devices, set one up or change ports.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The contents of `uplinks.json` in the run directory. It lets the next agent tell a device that
/// an administrator has set down from one that has not been up since the boot.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Activated {
    boot_id: String,
    /// The index of each uplink that has been up, by name.
    devices: BTreeMap<String, u32>,
}

/// Watches the devices that the uplinks depend on. It has no socket while there are none.
pub struct UplinkMonitor {
    subscription: Option<Subscription>,
    names: BTreeSet<String>,
    /// Whether `ovs-vswitchd`, which creates the bridges' devices, ran at the last read.
    has_vswitchd: bool,
    /// When to read the devices again.
    refresh_at: Option<Instant>,
    /// When to retry the operations that failed.
    retry_at: Option<Instant>,
    activated: Activated,
    activated_file: PathBuf,
}

impl UplinkMonitor {
    /// Creates a monitor, and loads from `run_dir` which uplinks have been up since the boot.
    pub fn new(run_dir: &Path) -> Self {
        let activated_file = run_dir.join(ACTIVATED_FILE);
        Self {
            subscription: None,
            names: BTreeSet::new(),
            has_vswitchd: false,
            refresh_at: None,
            retry_at: None,
            activated: read_activated(&activated_file),
            activated_file,
        }
    }

    /// Waits until [`Self::observe`] has work to do. Cancel safe.
    pub async fn changed(&mut self, devices: &Devices) {
        loop {
            let due_at = self.refresh_at.into_iter().chain(self.retry_at).min();
            let Some(subscription) = &mut self.subscription else {
                return sleep_until(due_at).await;
            };
            let result = tokio::select! {
                () = sleep_until(due_at) => return,
                result = subscription.next_change(devices) => result,
            };

            if result.is_err() {
                self.subscription = None;
            }
            self.schedule_refresh(Instant::now() + EVENT_DELAY);
        }
    }

    /// Updates `inputs`. Reads the devices only if they may have changed.
    pub async fn observe(&mut self, snapshot: &Snapshot, inputs: &mut UplinkInputs, now: Instant) {
        if self.retry_at.take_if(|retry_at| *retry_at <= now).is_some() {
            inputs.failed_change = None;
            inputs.set_up_errors.clear();
        }

        let names = watched_devices(snapshot);
        let is_due = self.refresh_at.is_some_and(|refresh_at| refresh_at <= now);
        let has_vswitchd = snapshot.probes.vswitchd.is_ok();
        if names == self.names && has_vswitchd == self.has_vswitchd && !is_due {
            return;
        }

        self.names = names;
        self.has_vswitchd = has_vswitchd;
        self.refresh_at = None;
        if let Err(error) = self.refresh(&mut inputs.devices, now).await {
            tracing::warn!("cannot read the network devices: {error}");
            inputs.devices.clear();
            self.schedule_refresh(Instant::now() + RETRY_INTERVAL);
        }
    }

    /// Sets up the uplinks that have not been up yet. Requires the node lock.
    pub async fn activate(&mut self, snapshot: &Snapshot, inputs: &mut UplinkInputs) {
        let mut plan = plan_activation(snapshot, inputs, &self.activated.devices);
        for (name, index) in plan.set_up {
            match set_up(index).await {
                Ok(()) => {
                    tracing::info!("uplink {name}: set up");
                    plan.activated.insert(name, index);
                }
                Err(error) => {
                    tracing::warn!("cannot set uplink {name} up: {error}");
                    inputs.set_up_errors.insert(name, error.to_string());
                    self.schedule_retry();
                }
            }
        }

        if plan.activated != self.activated.devices {
            self.activated.devices = plan.activated;
            // Without the file, the next agent merely sets the uplinks up once more.
            if let Err(error) = write_activated(&self.activated_file, &self.activated) {
                tracing::warn!("cannot write {}: {error}", self.activated_file.display());
            }
        }
    }

    /// Suspends a change that could not be written, so that the other settings are written alone.
    pub fn suspend(&mut self, inputs: &mut UplinkInputs, change: UplinkChange, error: String) {
        inputs.failed_change = Some((change, error));
        self.schedule_retry();
    }

    async fn refresh(&mut self, devices: &mut Devices, now: Instant) -> Result<(), NetlinkError> {
        if self.names.is_empty() {
            self.subscription = None;
            devices.clear();
            return Ok(());
        }
        if self.subscription.is_none() {
            self.subscription = Some(Subscription::open()?);
        }

        let previous = std::mem::replace(devices, read_devices(&self.names).await?);
        for (name, device) in devices {
            let Some(device) = device else { continue };
            if let Some(Some(previous)) = previous.get(name) {
                device.keep_recent_use(previous, now);
            }
            if device.host_use.is_some() {
                self.schedule_refresh(device.released_at.unwrap_or(now + USED_DEVICE_INTERVAL));
            }
        }
        Ok(())
    }

    fn schedule_refresh(&mut self, at: Instant) {
        self.refresh_at = Some(self.refresh_at.map_or(at, |earlier| earlier.min(at)));
    }

    fn schedule_retry(&mut self) {
        self.retry_at = Some(Instant::now() + RETRY_INTERVAL);
    }
}

/// Sets devices up just before they become ports, or `ovs-vswitchd` would report them as failed for
/// a moment. [`UplinkMonitor::activate`] retries and reports errors.
pub async fn set_up_new_ports(change: &UplinkChange, devices: &Devices) {
    for name in change.add_ports.keys() {
        if let Some(Some(device)) = devices.get(name) {
            let _ = set_up(device.link.index).await;
        }
    }
}

/// Reads the file, unless it is invalid or from an earlier boot.
fn read_activated(path: &Path) -> Activated {
    let boot_id = read_boot_id();
    let contents = std::fs::read(path).unwrap_or_default();
    match serde_json::from_slice::<Activated>(&contents) {
        Ok(activated) if activated.boot_id == boot_id => activated,
        _ => Activated {
            boot_id,
            ..Activated::default()
        },
    }
}

fn write_activated(path: &Path, activated: &Activated) -> std::io::Result<()> {
    std::fs::write(path, serde_json::to_vec(activated)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_file_of_each_release() {
        for stored in test_support::releases::stored(&format!("run/{ACTIVATED_FILE}")) {
            let activated: Activated = serde_json::from_value(stored.json()).unwrap();
            let reread = serde_json::json!(activated);
            stored.assert_whole("Run directory", &stored.json(), &reread, &[]);
        }
    }
}
