//! Runs a reconcile function in a `kube::runtime::Controller`, with per-object state and backoff.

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

use super::cache::{Cache, CachedResource};
use super::call::{BACKOFF, KubeError, MAX_BACKOFF, Result};
use crate::model::names::ObjectKey;

/// Requeue immediately. Return this after a write, which does not enqueue the object by itself.
pub const NOW: Duration = Duration::ZERO;
/// Do not requeue until something changes.
pub const NEVER: Duration = Duration::MAX;
/// Maximum backoff while the API server rejects a write. It is longer than usual because an
/// administrator has to intervene, and thousands of objects may be affected.
const MAX_REJECTION_BACKOFF: Duration = Duration::from_secs(30);

/// Reconciles an object `K`, given a context `C` and per-object state `M`. Returns the requeue
/// delay.
pub type Reconcile<C, K, M> =
    for<'a> fn(&'a C, Arc<K>, &'a mut M) -> BoxFuture<'a, Result<Duration>>;

tokio::task_local! {
    /// The reconciler and the object that the current task is reconciling.
    static CURRENT: (Arc<Reconciler>, ObjectKey);
}

/// Deduplicates reconcile requests and feeds them to kube's work queue.
#[derive(Default)]
pub struct Reconciler {
    pending: Mutex<BTreeSet<ObjectKey>>,
    changed: Notify,
}

impl Reconciler {
    /// Enqueues objects without blocking. A reconcile never enqueues its own object.
    pub fn enqueue(&self, keys: impl IntoIterator<Item = ObjectKey>) {
        let own = CURRENT
            .try_with(|(reconciler, key)| std::ptr::eq(&**reconciler, self).then(|| key.clone()));
        let own = own.unwrap_or_default();
        self.pending
            .lock()
            .extend(keys.into_iter().filter(|key| Some(key) != own.as_ref()));
        self.changed.notify_one();
    }

    /// Reconciles enqueued objects forever, at most `concurrency` at a time.
    pub async fn run<C, K, M>(
        self: &Arc<Self>,
        ctx: Arc<C>,
        cache: &Cache<K>,
        concurrency: u16,
        reconcile_fn: Reconcile<C, K, M>,
    ) where
        C: Send + Sync + 'static,
        K: CachedResource,
        M: Default + Send + 'static,
    {
        let pending = stream::unfold(self.clone(), async |this| {
            this.changed.notified().await;
            let keys = std::mem::take(&mut *this.pending.lock());
            Some((stream::iter(keys), this))
        });
        let states = Arc::new(Mutex::new(BTreeMap::<
            ObjectKey,
            (M, Option<ExponentialBackoff>),
        >::new()));
        let reconcile = |object: Arc<K>, ctx: Arc<C>| {
            let (key, states, store) = (
                ObjectKey::from_object(&*object),
                states.clone(),
                cache.store(),
            );
            CURRENT.scope((self.clone(), key.clone()), async move {
                // kube never reconciles the same object concurrently.
                let (mut state, mut backoff) = states.lock().remove(&key).unwrap_or_default();
                let result = reconcile_fn(&ctx, object, &mut state).await;
                let delay = requeue_after(&key, result, &mut backoff);
                if store.get(&key.reference()).is_some() {
                    states.lock().insert(key, (state, backoff));
                }
                Ok(if delay == NEVER {
                    Action::await_change()
                } else {
                    Action::requeue(delay)
                })
            })
        };
        let results = Controller::for_stream(stream::pending(), cache.store())
            .with_config(Config::default().concurrency(concurrency))
            .reconcile_on(pending.flatten().map(|key| key.reference()))
            .run(reconcile, |_, never: &Infallible, _| match *never {}, ctx);
        let forget_deleted = |result| {
            if let Err(Error::ObjectNotFound(deleted)) = result {
                states.lock().remove(&ObjectKey::new(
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
        Ok(delay) => delay,
        // Another client modified the object. The cache already holds the new version.
        Err(KubeError::Conflict { .. }) => NOW,
        Err(error) => {
            tracing::warn!(
                object = %key,
                error = &error as &dyn std::error::Error,
                "reconcile failed; retrying"
            );
            let delay = backoff
                .get_or_insert_with(|| BACKOFF.with_max_delay(MAX_REJECTION_BACKOFF).build())
                .next();
            delay
                .filter(|delay| *delay < MAX_BACKOFF || error.needs_administrator())
                .unwrap_or(MAX_BACKOFF)
        }
    }
}
