//! Publishes Kubernetes Events.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use k8s_openapi::api::core::v1::ObjectReference;
use kube::runtime::events::{Event, EventType, Recorder, Reporter};
use kube::{Client, Resource, ResourceExt};
use ovn_chassis_api::lists::truncate_text;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::call::call;

/// Maximum number of queued events. Further events are logged and dropped.
const MAX_QUEUED_EVENTS: usize = 256;
/// Maximum number of distinct notes that are tracked for deduplication.
const MAX_RECORDERS: usize = 256;
/// Notes are truncated to this length, which the API server accepts.
const MAX_NOTE_LEN: usize = 1000;

/// Builds an event of type `Normal`.
pub fn normal(reason: &str, note: &str) -> Event {
    let note = Some(truncate_text(note, MAX_NOTE_LEN));
    Event {
        type_: EventType::Normal,
        reason: reason.into(),
        action: "Maintenance".into(),
        note,
        secondary: None,
    }
}

/// Builds an event of type `Warning`.
pub fn warning(reason: &str, note: &str) -> Event {
    Event {
        type_: EventType::Warning,
        ..normal(reason, note)
    }
}

/// Publishes events. Identical events within a few minutes are merged into a series.
#[derive(Clone)]
pub struct Events {
    client: Client,
    reporter: Reporter,
    /// One recorder per note. A recorder merges all events with the same reason and object version
    /// and keeps the first note, which may be about a different node.
    recorders: Arc<Mutex<BTreeMap<String, Recorder>>>,
    queue: mpsc::Sender<(ObjectReference, Event)>,
}

impl Events {
    /// Returns the publisher and a future that drains its queue. The caller must poll the future.
    pub fn new(client: Client, instance: &str) -> (Self, impl Future<Output = Infallible> + use<>) {
        let reporter = Reporter {
            controller: "ovn-chassis-controller".into(),
            instance: Some(instance.to_owned()),
        };
        let (queue, mut receiver) = mpsc::channel(MAX_QUEUED_EVENTS);
        let events = Self {
            client,
            reporter,
            recorders: Arc::default(),
            queue,
        };

        let publisher = events.clone();
        let publish_all = async move {
            while let Some((about, event)) = receiver.recv().await {
                publisher.publish(&about, &event).await;
            }
            // Not reached: `publisher` holds a sender.
            std::future::pending().await
        };
        (events, publish_all)
    }

    fn recorder(&self, note: &str) -> Recorder {
        let mut recorders = self.recorders.lock();
        if recorders.len() >= MAX_RECORDERS && !recorders.contains_key(note) {
            recorders.clear();
        }
        recorders
            .entry(note.to_owned())
            .or_insert_with(|| Recorder::new(self.client.clone(), self.reporter.clone()))
            .clone()
    }

    /// Queues an event for publishing in the background, so that it cannot delay a drain.
    pub fn publish_later(&self, about: ObjectReference, event: Event) {
        if let Err(error) = self.queue.try_send((about, event)) {
            tracing::warn!(%error, "event dropped");
        }
    }

    /// Publishes an event about an object. Events are best effort, so a failure is only logged.
    pub async fn publish(&self, about: &ObjectReference, event: &Event) {
        let recorder = self.recorder(event.note.as_deref().unwrap_or_default());
        let what = format!("publish event {}", event.reason);
        if let Err(error) = call(what, recorder.publish(event, about)).await {
            tracing::warn!(?error, "failed to publish event");
        }
    }
}

/// Returns a reference to the object that includes its resource version.
pub fn reference<K: Resource<DynamicType = ()>>(object: &K) -> ObjectReference {
    ObjectReference {
        resource_version: object.resource_version(),
        ..object.object_ref(&())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fake API server that records the method and the note of each request.
    fn api_server(seen: Arc<Mutex<Vec<String>>>) -> Client {
        let handler = async move |method: axum::http::Method, body: String| {
            let event: serde_json::Value = serde_json::from_str(&body).unwrap();
            seen.lock()
                .push(format!("{method} {}", event["note"].as_str().unwrap()));
            body
        };
        Client::new(axum::Router::new().fallback(handler), "ns")
    }

    #[tokio::test]
    async fn different_notes_are_not_merged() {
        let seen = Arc::default();
        let (events, _later) = Events::new(api_server(Arc::clone(&seen)), "test");
        let about = ObjectReference {
            name: Some("c".into()),
            namespace: Some("ns".into()),
            ..Default::default()
        };
        for note in ["node a: port 1", "node b: port 2", "node a: port 1"] {
            events
                .publish(&about, &warning("PortsWithoutGateway", note))
                .await;
        }
        assert_eq!(
            *seen.lock(),
            [
                "POST node a: port 1",
                "POST node b: port 2",
                "PATCH node a: port 1"
            ]
        );
    }
}
