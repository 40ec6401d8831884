//! The tunnels that a gateway finds to have failed.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// The `maxItems` of `status.unreachablePeers`.
pub const MAX_UNREACHABLE_PEERS: usize = 64;
/// The `maxLength` of [`UnreachablePeer::error`].
pub const MAX_TUNNEL_ERROR_LENGTH: usize = 128;

/// A chassis to which a tunnel does not work. The fault may be at either end, or in between.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnreachablePeer {
    /// Name of the chassis in the Southbound database.
    #[serde(rename = "systemID")]
    pub system_id: String,
    /// Why Open vSwitch cannot create the tunnel. Unset if its BFD session is down.
    #[schemars(length(max = MAX_TUNNEL_ERROR_LENGTH))]
    pub error: Option<String>,
}
