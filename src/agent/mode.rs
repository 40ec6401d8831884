//! Who runs the daemons of the node. Everything that depends on that asks [`Mode`].

use crate::host::claim::Claim;
use crate::host::daemon::Daemon;
use crate::host::lock::{PodUid, StateDir};

/// The mode of the agent. `--external` chooses it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Mode {
    /// Our entrypoints run the daemons, and the agent configures them.
    #[default]
    Managed,
    /// Sidecar mode. The agent observes somebody else's daemons, and writes only the gateway flag.
    External,
}

impl Mode {
    /// Whether the agent may change more than the gateway flag, and expects our entrypoints.
    pub fn owns_daemons(self) -> bool {
        self == Self::Managed
    }

    /// Returns the claim without which the agent stands by.
    pub fn claim(self, state_dir: StateDir, pod: PodUid) -> Claim {
        match self {
            Self::Managed => Claim::new(state_dir, Daemon::OvsdbServer, pod),
            Self::External => Claim::for_agent(state_dir, pod),
        }
    }

    /// Says what to do if `spec.external` asks for the other mode.
    pub fn find_mismatch(self, is_external: bool) -> Option<&'static str> {
        match (self, is_external) {
            (Self::Managed, true) => {
                Some("the OVNChassis has spec.externalPods: start the agent with --external")
            }
            (Self::External, false) => {
                Some("the agent runs with --external, but the OVNChassis has no spec.externalPods")
            }
            _ => None,
        }
    }

    /// Returns what to append to the message that a daemon does not respond. `flag` sets the
    /// directory of its socket.
    pub fn socket_hint(self, flag: &str) -> String {
        match self {
            Self::Managed => String::new(),
            Self::External => format!(
                "; check that it is running, that it was started with --pidfile, and that the \
                 agent's container mounts its run directory at the path in {flag}"
            ),
        }
    }
}
