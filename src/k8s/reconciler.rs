//! Runs a reconcile function in a `kube::runtime::Controller`, with a memory and a backoff for each object.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff};
use futures::future::{BoxFuture, ready};
use futures::{StreamExt, stream};
use kube::runtime::controller::{Action, Config, Controller, Error};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::cache::{Cache, Kept};
use super::call::{BACKOFF, ClusterError, LONGEST_PAUSE, Result};
use crate::model::names::ObjectKey;

/// As the time of the next pass: at once. A pass that wrote something returns it, because the write does not wake the object.
pub const NOW: Duration = Duration::ZERO;
/// As the time of the next pass: only when a change wakes the object.
pub const NEVER: Duration = Duration::MAX;
/// Longest pause while the API server refuses a change. An administrator has to act, and thousands of objects may be affected.
const LONGEST_REFUSAL: Duration = Duration::from_secs(30);

/// Reconciles an object `K`, with a context `C` and the object's memory `M`. Returns the time until the next pass.
pub type Reconcile<C, K, M> =
    for<'a> fn(&'a C, Arc<K>, &'a mut M) -> BoxFuture<'a, Result<Duration>>;

tokio::task_local! {
    /// The reconciler and the object of the pass that runs.
    static CURRENT: (Arc<Reconciler>, ObjectKey);
}

/// Collects the objects to reconcile, each once, and hands them to kube's work queue.
#[derive(Default)]
pub struct Reconciler {
    woken: Mutex<BTreeSet<ObjectKey>>,
    changed: Notify,
}

impl Reconciler {
    /// Asks for a pass over these objects. It never blocks. The writes of a pass do not wake its own object.
    pub fn wake(&self, keys: impl IntoIterator<Item = ObjectKey>) {
        let own = CURRENT
            .try_with(|(reconciler, key)| std::ptr::eq(&**reconciler, self).then(|| key.clone()));
        let own = own.unwrap_or_default();
        self.woken
            .lock()
            .extend(keys.into_iter().filter(|key| Some(key) != own.as_ref()));
        self.changed.notify_one();
    }

    /// Reconciles the objects that are woken, `concurrency` at a time. It does not return.
    pub async fn run<C, K, M>(
        self: &Arc<Self>,
        ctx: Arc<C>,
        cache: &Cache<K>,
        concurrency: u16,
        pass: Reconcile<C, K, M>,
    ) where
        C: Send + Sync + 'static,
        K: Kept,
        M: Default + Send + 'static,
    {
        let woken = stream::unfold(self.clone(), async |this| {
            this.changed.notified().await;
            let keys = std::mem::take(&mut *this.woken.lock());
            Some((stream::iter(keys), this))
        });
        let memories = Arc::new(Mutex::new(BTreeMap::<
            ObjectKey,
            (M, Option<ExponentialBackoff>),
        >::new()));
        let reconcile = |object: Arc<K>, ctx: Arc<C>| {
            let (key, memories, store) = (ObjectKey::of(&*object), memories.clone(), cache.store());
            CURRENT.scope((self.clone(), key.clone()), async move {
                // kube never runs two passes over one object at the same time.
                let (mut memory, mut backoff) = memories.lock().remove(&key).unwrap_or_default();
                let result = pass(&ctx, object, &mut memory).await;
                let again = requeue_after(&key, result, &mut backoff);
                if store.get(&key.reference()).is_some() {
                    memories.lock().insert(key, (memory, backoff));
                }
                Ok(if again == NEVER {
                    Action::await_change()
                } else {
                    Action::requeue(again)
                })
            })
        };
        let results = Controller::for_stream(stream::pending(), cache.store())
            .with_config(Config::default().concurrency(concurrency))
            .reconcile_on(woken.flatten().map(|key| key.reference()))
            .run(reconcile, |_, never: &Infallible, _| match *never {}, ctx);
        let forget_deleted = |result| {
            if let Err(Error::ObjectNotFound(deleted)) = result {
                memories.lock().remove(&ObjectKey::new(
                    deleted.namespace.unwrap_or_default(),
                    deleted.name,
                ));
            }
            ready(())
        };
        results.for_each(forget_deleted).await;
    }
}

fn requeue_after(
    key: &ObjectKey,
    result: Result<Duration>,
    backoff: &mut Option<ExponentialBackoff>,
) -> Duration {
    match result.inspect(|_| *backoff = None) {
        Ok(again) => again,
        // Somebody else wrote. The cache holds the new state.
        Err(ClusterError::Conflict { .. }) => NOW,
        Err(error) => {
            tracing::warn!(object = %key, error = &error as &dyn std::error::Error, "trying again");
            let pause = backoff
                .get_or_insert_with(|| BACKOFF.with_max_delay(LONGEST_REFUSAL).build())
                .next();
            pause
                .filter(|pause| *pause < LONGEST_PAUSE || error.needs_administrator())
                .unwrap_or(LONGEST_PAUSE)
        }
    }
}
