//! Kubernetes API adapters.
//!
//! Every request has a timeout, and every error names the object it is about. Watches feed caches
//! that never fall behind this process's own writes.

pub mod api_server;
pub mod cache;
pub mod call;
pub mod connect;
pub mod decode;
pub mod events;
pub mod jobs;
pub mod lease;
pub mod nodes;
pub mod patch;
pub mod pods;
pub mod reconciler;
pub mod watch;

pub use api_server::{ApiServer, Namespaced};
pub use cache::{Cache, IndexKey};
pub use call::{KubeError, Result, call, call_with_timeout};
pub use connect::{connect, connect_to};
pub use decode::{Decoded, unreadable_fields};
pub use events::Events;
pub use ovn_chassis_api::names::ObjectKey;
pub use patch::{finalizers_with, merge_patch};
pub use reconciler::{Reconciler, earliest};
