//! The MAC addresses that a gateway announces after their ports have moved to it.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// The `maxItems` of `status.lifecycle.announcements`.
pub const MAX_ANNOUNCEMENTS: usize = 256;
/// How long an announcement is of use. By then, OVN has sent its own.
pub const ANNOUNCEMENT_LIFETIME: Duration = Duration::from_secs(2);

/// One frame that tells the switches of a physical network where a MAC address is.
#[skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Announcement {
    /// Name of the logical switch port of type `localnet` that leads to the network.
    pub localnet_port: String,
    /// VLAN ID of the network. Unset for a flat network.
    pub vlan: Option<i32>,
    /// MAC address of the router port.
    pub mac: String,
}
