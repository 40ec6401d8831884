//! A pool of control planes, each leased to one test at a time.

use std::ops::{Deref, DerefMut};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use futures::StreamExt;
use serde_json::{Value, json};

use super::ControlPlane;
use crate::kube_api::{self, JSON, Kind, KubeApi, MERGE_PATCH};
use crate::{Mode, runtime};

/// Most tests spend their time waiting, so it takes this many to keep two cores busy.
const DEFAULT_POOL_SIZE: usize = 6;
const MAX_CONCURRENT_DELETES: usize = 16;

/// The kinds whose leftover objects would affect the next test, in deletion order.
const KINDS_TO_CLEAN_UP: [Kind; 10] = [
    kube_api::OVN_CHASSIS,
    kube_api::OVN_CHASSIS_NODE,
    kube_api::JOB,
    kube_api::DISRUPTION_BUDGET,
    kube_api::POD,
    kube_api::DAEMON_SET,
    kube_api::OVN_CENTRAL,
    kube_api::SECRET,
    kube_api::CONFIG_MAP,
    kube_api::NODE,
];

struct Pool {
    idle: Vec<ControlPlane>,
    leased: usize,
    started: usize,
}

static POOL: Mutex<Pool> = Mutex::new(Pool {
    idle: Vec::new(),
    leased: 0,
    started: 0,
});
static LEASE_RELEASED: Condvar = Condvar::new();

fn lock_pool() -> MutexGuard<'static, Pool> {
    POOL.lock().unwrap_or_else(PoisonError::into_inner)
}

fn pool_size() -> usize {
    std::env::var("OVN_CHASSIS_TEST_CONTROL_PLANES")
        .ok()
        .and_then(|value| value.parse().ok())
        .unwrap_or(DEFAULT_POOL_SIZE)
        .max(1)
}

/// Exclusive use of a control plane, which returns to the pool on drop.
pub struct PooledControlPlane {
    /// `None` only while the control plane is starting.
    control_plane: Option<ControlPlane>,
    /// Set this to stop the control plane on drop, after changing something that other tests need.
    pub discard_on_drop: bool,
}

impl PooledControlPlane {
    /// Takes an idle control plane, starts one if the pool has room, or waits for one. It has a
    /// default installation, in which the controller is confined.
    pub fn acquire() -> Self {
        Self::acquire_for(Mode::Sidecar)
    }

    /// Like [`Self::acquire`], with the permissions that the controller has in `mode`.
    pub fn acquire_for(mode: Mode) -> Self {
        let mut lease = Self::acquire_any();
        lease.set_mode(mode);
        lease
    }

    fn acquire_any() -> Self {
        let mut pool = LEASE_RELEASED
            .wait_while(lock_pool(), |pool| {
                pool.idle.is_empty() && pool.leased >= pool_size()
            })
            .unwrap_or_else(PoisonError::into_inner);

        // Created before the start, so that its `Drop` frees the slot if the start panics.
        pool.leased += 1;
        let mut lease = Self {
            control_plane: pool.idle.pop(),
            discard_on_drop: false,
        };
        if lease.control_plane.is_some() {
            return lease;
        }

        pool.started += 1;
        let name = format!("cp{}", pool.started);
        drop(pool);

        let control_plane = ControlPlane::start(&name, &[]);
        control_plane.install_product();
        lease.control_plane = Some(control_plane);
        lease
    }
}

impl Deref for PooledControlPlane {
    type Target = ControlPlane;

    fn deref(&self) -> &ControlPlane {
        self.control_plane.as_ref().expect("set by `acquire`")
    }
}

impl DerefMut for PooledControlPlane {
    fn deref_mut(&mut self) -> &mut ControlPlane {
        self.control_plane.as_mut().expect("set by `acquire`")
    }
}

impl Drop for PooledControlPlane {
    fn drop(&mut self) {
        // A failed test leaves the API server in an unknown state.
        let reusable = !std::thread::panicking() && !self.discard_on_drop;
        if reusable && let Some(control_plane) = &self.control_plane {
            delete_test_objects(&control_plane.admin);
        }

        let mut pool = lock_pool();
        pool.leased -= 1;
        if let Some(control_plane) = self.control_plane.take()
            && reusable
        {
            pool.idle.push(control_plane);
        }
        LEASE_RELEASED.notify_one();
    }
}

fn delete_test_objects(api: &KubeApi) {
    for kind in KINDS_TO_CLEAN_UP {
        let deletions = futures::stream::iter(api.list(kind, "", ""))
            .for_each_concurrent(MAX_CONCURRENT_DELETES, |object| {
                force_delete(api, kind, object)
            });
        runtime().block_on(deletions);
    }
}

/// Removes the finalizers of an object outside `kube-system` and deletes it. Errors are ignored.
async fn force_delete(api: &KubeApi, kind: Kind, object: Value) {
    let metadata = &object["metadata"];
    let namespace = metadata["namespace"].as_str().unwrap_or_default();
    if namespace == "kube-system" {
        return;
    }

    let path = kind.path(namespace, metadata["name"].as_str().unwrap_or_default());
    if metadata["finalizers"].is_array() {
        let patch = json!({"metadata": {"finalizers": null}});
        let _ = api.send("PATCH", &path, MERGE_PATCH, Some(&patch)).await;
    }
    let options = json!({"gracePeriodSeconds": 0, "propagationPolicy": "Background"});
    let _ = api.send("DELETE", &path, JSON, Some(&options)).await;
}
