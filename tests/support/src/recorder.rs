//! Records every version of the watched objects, so that tests can assert on their history.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use axum::http::Request;
use futures::StreamExt;
use kube::core::WatchEvent;
use serde_json::Value;
use tokio::task::JoinHandle;

use crate::kube_api::{Kind, KubeApi, resource_version};
use crate::world::DEFAULT_TIMEOUT;
use crate::{poll_until, runtime};

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
const RECONNECT_DELAY: Duration = Duration::from_millis(200);

/// One version of an object.
#[derive(Clone, Debug)]
pub struct Version {
    /// When the watch event arrived.
    pub at: Instant,
    pub kind: Kind,
    pub deleted: bool,
    pub object: Value,
}

impl Version {
    pub fn name(&self) -> &str {
        self.object["metadata"]["name"].as_str().unwrap_or_default()
    }

    pub fn resource_version(&self) -> u64 {
        resource_version(&self.object)
    }
}

#[derive(Default)]
struct Recording {
    versions: Mutex<Vec<Version>>,
    /// The first error after which a watch could not be resumed.
    error: OnceLock<String>,
}

/// Watches objects in one namespace until it is dropped.
pub struct Recorder {
    recording: Arc<Recording>,
    tasks: Vec<JoinHandle<()>>,
}

impl Recorder {
    /// Starts recording. Every write after this call returns is recorded.
    pub fn start(kube: &KubeApi, namespace: &str, kinds: &[Kind]) -> Self {
        let recording = Arc::<Recording>::default();
        let mut tasks = Vec::new();
        for &kind in kinds {
            let list = kube
                .try_get(kind, namespace, "")
                .unwrap_or_else(|error| panic!("failed to list {}: {error}", kind.plural));
            let resource_version = list["metadata"]["resourceVersion"]
                .as_str()
                .expect("the list has no resourceVersion");

            let watcher = Watcher {
                client: kube.client.clone(),
                kind,
                path: kind.path(namespace, ""),
                resource_version: resource_version.to_owned(),
                recording: Arc::clone(&recording),
            };
            tasks.push(runtime().spawn(watcher.run()));
        }
        Self { recording, tasks }
    }

    /// Returns all versions so far, ordered by resourceVersion. The order holds across kinds,
    /// because they are stored in the same etcd.
    #[track_caller]
    pub fn history(&self) -> Vec<Version> {
        if let Some(error) = self.recording.error.get() {
            panic!("the history is incomplete because a watch failed: {error}");
        }
        let mut versions = self.recording.versions.lock().unwrap().clone();
        versions.sort_by_key(Version::resource_version);
        versions
    }

    /// Returns the history of one object.
    pub fn object_history(&self, kind: Kind, name: &str) -> Vec<Version> {
        let mut versions = self.history();
        versions.retain(|version| version.kind == kind && version.name() == name);
        versions
    }

    /// Waits for the first version that is newer than resourceVersion `after` and satisfies
    /// `predicate`. This sends no requests to the API server.
    #[track_caller]
    pub fn wait_for(
        &self,
        description: &str,
        kind: Kind,
        after: u64,
        predicate: impl Fn(&Value) -> bool,
    ) -> Version {
        poll_until(description, DEFAULT_TIMEOUT, || {
            // Search backwards: the history is long, and the match is near its end.
            let versions = self.recording.versions.lock().unwrap();
            versions
                .iter()
                .rev()
                .filter(|version| version.kind == kind)
                .take_while(|version| version.resource_version() > after)
                .filter(|version| !version.deleted && predicate(&version.object))
                .last()
                .cloned()
                .ok_or("no matching version")
        })
    }

    /// Waits until this version of `object` has been recorded. A history that is read earlier may
    /// lack the latest writes.
    pub fn catch_up(&self, kind: Kind, object: &Value) {
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        let target = resource_version(object);
        poll_until("the recorder to catch up", CATCH_UP_TIMEOUT, || {
            let history = self.object_history(kind, name);
            let latest = history.last().map_or(0, Version::resource_version);
            if latest >= target {
                Ok(())
            } else {
                Err(format!("at version {latest} of {target}"))
            }
        });
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

/// Records the objects of one kind.
struct Watcher {
    client: kube::Client,
    kind: Kind,
    path: String,
    /// The last version seen, from which an interrupted watch resumes without a gap.
    resource_version: String,
    recording: Arc<Recording>,
}

impl Watcher {
    async fn run(mut self) {
        let error = loop {
            if let Err(error) = self.watch().await {
                break format!("{}: {error}", self.kind.plural);
            }
        };
        let _ = self.recording.error.set(error);
    }

    /// Runs one watch request. Returns `Ok` if the watch can be resumed.
    async fn watch(&mut self) -> anyhow::Result<()> {
        let uri = format!(
            "{}?watch=1&allowWatchBookmarks=true&timeoutSeconds=280&resourceVersion={}",
            self.path, self.resource_version
        );
        let request = Request::get(uri).body(Vec::new())?;
        let client = self.client.clone();
        let Ok(events) = client.request_events::<Value>(request).await else {
            // Some tests restart the API server.
            tokio::time::sleep(RECONNECT_DELAY).await;
            return Ok(());
        };

        let mut events = std::pin::pin!(events);
        while let Some(Ok(event)) = events.next().await {
            match event {
                WatchEvent::Added(object) | WatchEvent::Modified(object) => {
                    self.push(object, false)
                }
                WatchEvent::Deleted(object) => self.push(object, true),
                WatchEvent::Bookmark(bookmark) => {
                    self.resource_version = bookmark.metadata.resource_version;
                }
                WatchEvent::Error(status) => anyhow::bail!("{status:?}"),
            }
        }
        Ok(())
    }

    fn push(&mut self, object: Value, deleted: bool) {
        if let Some(version) = object["metadata"]["resourceVersion"].as_str() {
            self.resource_version = version.to_owned();
        }
        self.recording.versions.lock().unwrap().push(Version {
            at: Instant::now(),
            kind: self.kind,
            deleted,
            object,
        });
    }
}
