//! Keeps caches up to date from watches.

use std::convert::Infallible;

use backon::BackoffBuilder;
use futures::future::{BoxFuture, join_all, select_all};
use futures::{Stream, StreamExt};
use kube::runtime::watcher::{self, Event, watcher};
use kube::{Api, Client};

use super::cache::{Cache, CachedResource};
use super::call::BACKOFF;

/// What a watch does if its kind is not installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnMissingKind {
    /// Leave the cache unsynced until the kind is installed.
    Wait,
    /// Mark the cache as synced and empty, and keep retrying. This also applies if the initial list
    /// is forbidden.
    AssumeEmpty,
}

/// The timeout of each watch request. If the API server's host loses power, the dead connection is
/// only detected when this expires.
pub const WATCH_TIMEOUT_SECONDS: u32 = 60;

/// Watches one kind and keeps `cache` up to date. Errors are retried forever.
pub async fn watch_into_cache<K: CachedResource>(
    api: Api<K>,
    config: watcher::Config,
    cache: &Cache<K>,
    on_missing: OnMissingKind,
) -> Infallible {
    feed(
        watcher(api, config.timeout(WATCH_TIMEOUT_SECONDS)),
        cache,
        on_missing,
    )
    .await
}

/// A set of cluster-wide watches.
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
    pub fn with<K: CachedResource>(
        self,
        cache: &'a Cache<K>,
        labels: &str,
        on_missing: OnMissingKind,
    ) -> Self {
        self.with_config(cache, watcher::Config::default().labels(labels), on_missing)
    }

    /// Adds a watch of a single object, which RBAC can grant through `resourceNames`.
    pub fn with_name<K: CachedResource>(
        self,
        cache: &'a Cache<K>,
        name: &str,
        on_missing: OnMissingKind,
    ) -> Self {
        let config = watcher::Config::default().fields(&format!("metadata.name={name}"));
        self.with_config(cache, config, on_missing)
    }

    fn with_config<K: CachedResource>(
        mut self,
        cache: &'a Cache<K>,
        config: watcher::Config,
        on_missing: OnMissingKind,
    ) -> Self {
        let api = Api::all(self.client.clone());
        self.watches
            .push(Box::pin(watch_into_cache(api, config, cache, on_missing)));
        self.synced.push(Box::pin(cache.wait_for_sync()));
        self
    }

    /// Runs the watches and starts `work` once all caches are synced. Returns when `work` does.
    pub async fn when_synced(self, work: impl Future<Output = ()>) {
        tokio::select! {
            _ = select_all(self.watches) => {}
            () = async { join_all(self.synced).await; work.await } => {}
        }
    }
}

/// Feeds a cache from any stream of watch events.
async fn feed<K: CachedResource>(
    events: impl Stream<Item = watcher::Result<Event<K>>>,
    cache: &Cache<K>,
    on_missing: OnMissingKind,
) -> Infallible {
    let kind = K::kind(&());
    let mut events = std::pin::pin!(events);
    let mut backoff = BACKOFF.build();
    loop {
        match events.next().await {
            Some(Ok(event)) => {
                // Only a complete list or a change proves that the watch works: kube emits `Init`
                // before each attempt, and a later page of the list may still fail.
                if !matches!(event, Event::Init | Event::InitApply(_)) {
                    backoff = BACKOFF.build();
                    cache.set_access_error(None);
                }
                match event {
                    Event::Init => cache.start_list(),
                    Event::InitApply(object) | Event::Apply(object) => cache.put(object),
                    Event::InitDone => cache.finish_list(),
                    Event::Delete(object) => cache.remove(&object),
                }
            }
            Some(Err(error)) => {
                let code = status_code(&error);
                let is_optional = on_missing == OnMissingKind::AssumeEmpty;
                let is_missing = code == Some(404);
                let is_denied = matches!(code, Some(401 | 403));
                if is_optional && (is_missing || (is_denied && !cache.is_synced())) {
                    cache.start_list();
                    cache.finish_list();
                }
                cache.set_access_error(is_denied.then(|| error.to_string()));

                let delay = backoff.next().unwrap_or_default();
                match code {
                    Some(404) if is_optional => tracing::debug!(%kind, "kind is not installed"),
                    Some(410) => tracing::debug!(%kind, "resource version expired; relisting"),
                    _ => tracing::warn!(%kind, %error, "watch failed; retrying in {delay:?}"),
                }
                tokio::time::sleep(delay).await;
            }
            // kube's watcher stream never ends.
            None => std::future::pending::<()>().await,
        }
    }
}

fn status_code(error: &watcher::Error) -> Option<u16> {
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

    fn list_error(code: u16, reason: &str, message: &str) -> watcher::Result<Event<ConfigMap>> {
        let status = Status::failure(message, reason).with_code(code);
        let error = kube::Error::Api(status.boxed());
        Err(watcher::Error::InitialListFailed(error))
    }

    /// Feeds events until `feed` would have to wait.
    fn feed_now(
        events: Vec<watcher::Result<Event<ConfigMap>>>,
        cache: &Cache<ConfigMap>,
        on_missing: OnMissingKind,
    ) {
        let events = futures::stream::iter(events).chain(futures::stream::pending());
        let _ = feed(events, cache, on_missing).now_or_never();
    }

    #[tokio::test]
    async fn records_forbidden_list() {
        for (on_missing, is_synced) in [
            (OnMissingKind::AssumeEmpty, true),
            (OnMissingKind::Wait, false),
        ] {
            let cache = Cache::new(|_, _| {});
            let forbidden = list_error(403, "Forbidden", "configmaps is forbidden");
            feed_now(vec![forbidden], &cache, on_missing);
            assert_eq!(cache.is_synced(), is_synced);
            assert!(
                cache
                    .access_error()
                    .is_some_and(|why| why.contains("configmaps is forbidden"))
            );
            feed_now(
                vec![Ok(Event::Init), Ok(Event::InitDone)],
                &cache,
                on_missing,
            );
            assert_eq!(cache.access_error(), None);
        }
    }

    #[tokio::test]
    async fn backs_off_on_missing_kind() {
        let requests = Cell::new(0);
        let attempts = std::iter::repeat_with(|| {
            requests.set(requests.get() + 1);
            // kube's watcher starts each attempt with `Init`.
            [
                Ok(Event::Init),
                list_error(404, "NotFound", "no such resource"),
            ]
        });
        let events = futures::stream::iter(attempts.flatten());
        let cache = Cache::<ConfigMap>::new(|_, _| {});

        let watch = feed(events, &cache, OnMissingKind::AssumeEmpty);
        assert!(
            tokio::time::timeout(Duration::from_secs(1), watch)
                .await
                .is_err()
        );

        // Attempts are made after 0, 0.1, 0.3 and 0.7 seconds.
        assert!(
            (1..=4).contains(&requests.get()),
            "{} requests within a second",
            requests.get()
        );
    }
}
