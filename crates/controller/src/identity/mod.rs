//! Who a node is to OVN: its system-id and its hostname.

pub mod holders;
pub mod hostname;
pub mod system_id;
