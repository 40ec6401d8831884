//! The fields that we use of the resources of other projects.

pub mod central;
pub mod certificate_request;
