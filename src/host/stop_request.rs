//! The files through which a preStop hook asks the agent whether its daemon may stop. Each holds one
//! JSON value, or `null`.

use ovn_chassis_api::{StopRequest, StopResponse};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::daemon::Daemon;
use super::state_dir::{StateDir, read_state, replace_state};

const GATEWAY_FILE: &str = "has-gateway-rows";
const RELEASED_FILE: &str = "has-released-ports";
const RESPONSE_FILE: &str = "stop-response";
const WARNING_FILE: &str = "stop-warning";

fn request_file(daemon: Daemon) -> &'static str {
    match daemon {
        Daemon::OvnController => "ovn-controller.stop-request",
        Daemon::OvsVswitchd | Daemon::OvsdbServer => "stop-request",
    }
}

impl StateDir {
    /// Whether the node may host gateway ports. `None` if no agent has said so since the boot.
    pub(crate) fn read_has_gateway_rows(&self) -> Option<bool> {
        self.read_json(GATEWAY_FILE)
    }

    pub(crate) fn write_has_gateway_rows(&self, has_rows: bool) {
        self.write_json(GATEWAY_FILE, Some(has_rows));
    }

    /// Whether the node's flows are known to serve no gateway port that has left it.
    pub(crate) fn read_has_released_ports(&self) -> bool {
        self.read_json(RELEASED_FILE).unwrap_or(false)
    }

    pub(crate) fn write_has_released_ports(&self, has_released: bool) {
        self.write_json(RELEASED_FILE, Some(has_released));
    }

    /// Reads the request of the hook that is running. A hook that was killed has none. That of
    /// `ovs-vswitchd` goes first, because the other one waits for it.
    pub(crate) fn read_stop_request(&self) -> Option<StopRequest> {
        let mut daemons = [Daemon::OvsVswitchd, Daemon::OvnController].into_iter();
        daemons.find_map(|daemon| {
            let request = self.read_json(request_file(daemon))?;
            self.is_hook_running(daemon).ok()?.then_some(request)
        })
    }

    pub(crate) fn write_stop_request(&self, daemon: Daemon, request: Option<StopRequest>) {
        self.write_json(request_file(daemon), request);
    }

    /// Reads the latest response, which may be for an earlier request.
    pub(crate) fn read_stop_response(&self) -> Option<StopResponse> {
        self.read_json(RESPONSE_FILE)
    }

    pub(crate) fn write_stop_response(&self, response: Option<StopResponse>) {
        self.write_json(RESPONSE_FILE, response);
    }

    /// Reads why gateway ports stayed on the node at the latest stop, if any did.
    pub(crate) fn read_stop_warning(&self) -> Option<String> {
        self.read_json(WARNING_FILE)
    }

    pub(crate) fn write_stop_warning(&self, warning: Option<String>) {
        self.write_json(WARNING_FILE, warning);
    }

    fn read_json<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        let text = read_state(&self.file(name)).ok()?;
        serde_json::from_str(&text).ok()
    }

    /// Writes only a changed value, because each write wakes the agent. An error is only logged:
    /// the hook then gets no response, and stops the daemon after its timeout.
    fn write_json<T>(&self, name: &str, value: Option<T>)
    where
        T: Serialize + DeserializeOwned + PartialEq,
    {
        if self.read_json(name) == value {
            return;
        }
        let text = serde_json::json!(value).to_string();
        if let Err(error) = replace_state(&self.file(name), &text)
            && !error.is_storage_full()
        {
            tracing::warn!("{error}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_files_of_each_release() {
        for stored in test_support::releases::stored(&format!("run/{RESPONSE_FILE}")) {
            let state_dir = StateDir::new(stored.path.parent().unwrap());
            assert_eq!(state_dir.read_has_gateway_rows(), Some(true));
            let response = serde_json::json!(state_dir.read_stop_response());
            stored.assert_whole("Run directory", &stored.json(), &response, &[]);
        }
    }
}
