//! Feeds a cache from a watch, for ever.

use std::convert::Infallible;

use backon::BackoffBuilder;
use futures::future::{BoxFuture, join_all, select_all};
use futures::{Stream, StreamExt};
use kube::runtime::watcher::{self, Event, watcher};
use kube::{Api, Client};

use super::cache::{Cache, Kept};
use super::call::BACKOFF;

/// What it means that a kind is not installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absent {
    /// The cache is not synced before the kind is there.
    Wait,
    /// There are no objects: the cache counts as synced, and the watch goes on asking. The same if they may not be read.
    IsEmpty,
}

/// How long one request of a watch lasts. If the API server's host loses power, only the end of that time shows it.
pub const WATCH_SECONDS: u32 = 60;

/// Follows full objects of one kind.
pub async fn follow<K: Kept>(
    api: Api<K>,
    config: watcher::Config,
    cache: &Cache<K>,
    absent: Absent,
) -> Infallible {
    feed(watcher(api, config.timeout(WATCH_SECONDS)), cache, absent).await
}

/// Several watches over all namespaces.
pub struct Watches<'a> {
    client: Client,
    watches: Vec<BoxFuture<'a, Infallible>>,
    synced: Vec<BoxFuture<'a, ()>>,
}

impl<'a> Watches<'a> {
    pub fn new(client: Client) -> Self {
        Self {
            client,
            watches: Vec::new(),
            synced: Vec::new(),
        }
    }

    /// Adds a watch of the objects that match a label selector.
    pub fn with<K: Kept>(self, cache: &'a Cache<K>, labels: &str, absent: Absent) -> Self {
        self.with_config(cache, watcher::Config::default().labels(labels), absent)
    }

    /// Adds a watch of a single object, which RBAC can grant through `resourceNames`.
    pub fn with_name<K: Kept>(self, cache: &'a Cache<K>, name: &str, absent: Absent) -> Self {
        let config = watcher::Config::default().fields(&format!("metadata.name={name}"));
        self.with_config(cache, config, absent)
    }

    fn with_config<K: Kept>(
        mut self,
        cache: &'a Cache<K>,
        config: watcher::Config,
        absent: Absent,
    ) -> Self {
        self.watches.push(Box::pin(follow(
            Api::all(self.client.clone()),
            config,
            cache,
            absent,
        )));
        self.synced.push(Box::pin(cache.synced()));
        self
    }

    /// Runs the watches, and starts `work` once all caches are filled. Returns when the work ends.
    pub async fn when_synced(self, work: impl Future<Output = ()>) {
        tokio::select! {
            _ = select_all(self.watches) => {}
            () = async { join_all(self.synced).await; work.await } => {}
        }
    }
}

/// Feeds a cache from any stream of watch events.
async fn feed<K: Kept>(
    events: impl Stream<Item = watcher::Result<Event<K>>>,
    cache: &Cache<K>,
    absent: Absent,
) -> Infallible {
    let (mut events, kind) = (std::pin::pin!(events), K::kind(&()));
    let mut pauses = BACKOFF.build();
    loop {
        match events.next().await {
            Some(Ok(event)) => {
                // Only a complete list or a change counts: kube sends `Init` before each attempt, and a later page may fail.
                if !matches!(event, Event::Init | Event::InitApply(_)) {
                    pauses = BACKOFF.build();
                    cache.set_refusal(None);
                }
                match event {
                    Event::Init => cache.list_begins(),
                    Event::InitApply(object) | Event::Apply(object) => cache.put(object),
                    Event::InitDone => cache.list_ends(),
                    Event::Delete(object) => cache.remove(&object),
                }
            }
            Some(Err(error)) => {
                let (code, pause) = (code(&error), pauses.next().unwrap_or_default());
                let refusal = matches!(code, Some(401 | 403)).then(|| error.to_string());
                let is_absent = absent == Absent::IsEmpty && code == Some(404);
                if is_absent || absent == Absent::IsEmpty && refusal.is_some() && !cache.is_synced()
                {
                    cache.list_begins();
                    cache.list_ends();
                }
                cache.set_refusal(refusal);
                match code {
                    Some(404) if is_absent => tracing::debug!(%kind, "this kind is not installed"),
                    Some(410) => tracing::debug!(%kind, "the watch is too old and starts over"),
                    _ => tracing::warn!(%kind, %error, "watch failed; trying again in {pause:?}"),
                }
                tokio::time::sleep(pause).await;
            }
            // kube's watcher never ends.
            None => std::future::pending::<()>().await,
        }
    }
}

fn code(error: &watcher::Error) -> Option<u16> {
    match error {
        watcher::Error::InitialListFailed(kube::Error::Api(status))
        | watcher::Error::WatchStartFailed(kube::Error::Api(status)) => Some(status.code),
        watcher::Error::WatchError(status) => Some(status.code),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, time::Duration};

    use super::*;
    use futures::FutureExt;
    use k8s_openapi::api::core::v1::ConfigMap;
    use kube::core::Status;

    fn refused() -> watcher::Result<Event<ConfigMap>> {
        let status = Status::failure("configmaps is forbidden", "Forbidden").with_code(403);
        Err(watcher::Error::InitialListFailed(kube::Error::Api(
            status.boxed(),
        )))
    }

    /// As far as it comes without waiting.
    fn feed_now(
        events: Vec<watcher::Result<Event<ConfigMap>>>,
        cache: &Cache<ConfigMap>,
        absent: Absent,
    ) {
        let events = futures::stream::iter(events).chain(futures::stream::pending());
        let _ = feed(events, cache, absent).now_or_never();
    }

    #[tokio::test]
    async fn objects_that_may_not_be_read_hold_nobody_up_who_can_do_without_and_the_reason_is_known()
     {
        for (absent, goes_on) in [(Absent::IsEmpty, true), (Absent::Wait, false)] {
            let cache = Cache::new(|_, _| {});
            feed_now(vec![refused()], &cache, absent);
            assert_eq!(cache.is_synced(), goes_on);
            assert!(
                cache
                    .refusal()
                    .is_some_and(|why| why.contains("configmaps is forbidden"))
            );
            feed_now(vec![Ok(Event::Init), Ok(Event::InitDone)], &cache, absent);
            assert_eq!(cache.refusal(), None);
        }
    }

    /// kube's watcher begins each attempt with `Init`.
    #[tokio::test]
    async fn a_kind_that_is_not_installed_is_asked_for_less_and_less_often() {
        let requests = Cell::new(0);
        let missing = || {
            requests.set(requests.get() + 1);
            let status = Status::failure(
                "the server could not find the requested resource",
                "NotFound",
            )
            .with_code(404);
            [
                Ok(Event::Init),
                Err(watcher::Error::InitialListFailed(kube::Error::Api(
                    status.boxed(),
                ))),
            ]
        };
        let events = futures::stream::iter(std::iter::repeat_with(missing).flatten());
        let cache = Cache::<ConfigMap>::new(|_, _| {});
        let second = tokio::time::timeout(
            Duration::from_secs(1),
            feed(events, &cache, Absent::IsEmpty),
        );
        assert!(second.await.is_err());
        // After 0, 0.1, 0.3 and 0.7 seconds.
        assert!(
            (1..=4).contains(&requests.get()),
            "{} requests within a second",
            requests.get()
        );
    }
}
