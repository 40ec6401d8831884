//! Who a node is to OVN: its system-id, its hostname and its certificate.

pub mod certificates;
pub mod holders;
pub mod hostname;
pub mod system_id;
