//! The work for one transfer or check. It runs on the thread for transfers.

use std::time::Duration;

use anyhow::ensure;
use ovn_chassis_api::{ConnectionTransfer, TransferResult};
use ovn_chassis_conntrack::{Counts, Host, OnConflict, PullError, Transfer, pull};
use ovn_chassis_runtime::ops::format_error_chain;
use tokio::time::{Instant, sleep_until};

use super::plan;
use crate::host::daemon::Daemon;
use crate::ovs::rundir::RunDirs;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Copies connections from the old gateway.
pub async fn fetch(host: Host, transfer: Transfer, on_conflict: OnConflict) -> TransferResult {
    let start = Instant::now();
    let mut counts = Counts::default();
    let error = pull(&host, &transfer, on_conflict, &mut counts).await.err();

    let source = transfer.address;
    let duration = start.elapsed();
    tracing::info!("connections from {source} after {duration:.1?}: {counts:?}");
    if let Some(error) = &error {
        let error = format_error_chain(error);
        tracing::warn!("cannot transfer all connections from {source}: {error}");
    }
    plan::build_result(transfer.id, counts, error.as_ref())
}

/// Repeats a check until its result differs from the `last_failure`, and returns that result.
pub async fn await_change(
    host: Host,
    check: Transfer,
    last_failure: Option<TransferResult>,
) -> TransferResult {
    let last_problem = last_failure.and_then(|result| result.problem);
    let source = check.address;
    loop {
        let next_at = Instant::now() + CHECK_INTERVAL;
        let mut error = run_check(&host, &check).await;
        // A move skips a gateway that has failed its check, so a single failure is not enough.
        if error.is_some() {
            sleep_until(next_at).await;
            error = run_check(&host, &check).await;
        }

        let result = plan::build_result(check.id.clone(), Counts::default(), error.as_ref());
        if result.problem != last_problem {
            match error.as_ref().map(|error| format_error_chain(error)) {
                Some(error) => tracing::warn!("cannot get connections from {source}: {error}"),
                None => tracing::info!("can get connections from {source} again"),
            }
            return result;
        }
        sleep_until(next_at).await;
    }
}

async fn run_check(host: &Host, check: &Transfer) -> Option<PullError> {
    let mut counts = Counts::default();
    pull(host, check, OnConflict::Keep, &mut counts).await.err()
}

/// Reports as `missed` how many connections the routers would lose without a transfer.
pub async fn count(host: Host, dirs: RunDirs, assigned: ConnectionTransfer) -> TransferResult {
    let result = read_count(&host, &dirs, &assigned).await;
    if let Err(error) = &result {
        tracing::warn!("cannot count the connections: {error:#}");
    }
    TransferResult {
        id: assigned.id,
        missed: result
            .ok()
            .map(|count| count.try_into().unwrap_or(i32::MAX)),
        ..TransferResult::default()
    }
}

async fn read_count(
    host: &Host,
    dirs: &RunDirs,
    assigned: &ConnectionTransfer,
) -> anyhow::Result<usize> {
    let zones = host.zones.borrow().clone();
    if let Some(zones) = zones {
        let selected = plan::select_zones(&zones, &assigned.routers);
        // If ovn-controller has assigned other zones, it may name those of routers in a new way.
        ensure!(
            !selected.is_empty() || zones.iter().next().is_none(),
            "no router has a conntrack zone"
        );
        return Ok(ovn_chassis_conntrack::count(&selected).await?);
    }

    // The userspace datapath has only the total of all zones at hand.
    let timeout = Duration::from_secs(assigned.timeout_seconds.try_into()?);
    let total = Daemon::OvsVswitchd.call(dirs, "dpctl/ct-get-nconns", timeout);
    Ok(total.await?.parse()?)
}
