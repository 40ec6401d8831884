//! The copy of a node's baseline that survives its reboot.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::MAX_STATUS_NAME_LENGTH;

/// What the next pod of a node is compared with if a reboot has cleared the run directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Baseline {
    /// The agent's `POD_REVISION`, or else the UID of its pod. A pod with the same value is not
    /// compared.
    #[schemars(length(max = MAX_STATUS_NAME_LENGTH))]
    pub template: String,
    /// The file `baseline` of the run directory, without the workloads.
    pub signals: String,
}
