//! Compares what works on the node with what worked before a change.
//!
//! [`observation`] collects the [`signals`], which also has the comparison. In sidecar mode,
//! [`readiness`] holds a new pod back while anything is lost. The operator reverts its settings
//! instead.

pub mod observation;
pub mod readiness;
pub mod signals;
