//! Events that people find with `kubectl get events` and `kubectl describe`.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use k8s_openapi::api::core::v1::ObjectReference;
use kube::runtime::events::{Event, EventType, Recorder, Reporter};
use kube::{Client, Resource, ResourceExt};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::call::call;
use crate::model::lists::cut;

pub fn normal(reason: &str, note: &str) -> Event {
    let note = Some(cut(note, MAX_NOTE));
    Event {
        type_: EventType::Normal,
        reason: reason.into(),
        action: "Maintenance".into(),
        note,
        secondary: None,
    }
}

pub fn warning(reason: &str, note: &str) -> Event {
    Event {
        type_: EventType::Warning,
        ..normal(reason, note)
    }
}

/// Publishes events; equal ones within a few minutes become one with a counter.
#[derive(Clone)]
pub struct Events {
    client: Client,
    reporter: Reporter,
    /// One for each note: a recorder takes all events of a reason about the same state of an object for one, and keeps the
    /// words of the first. Those may be about another node.
    recorders: Arc<Mutex<BTreeMap<String, Recorder>>>,
    later: mpsc::Sender<(ObjectReference, Event)>,
}

/// Most events that wait, and most notes that are remembered. An event more is logged and dropped.
const MOST: usize = 256;

/// Longest note that the API accepts.
const MAX_NOTE: usize = 1000;

impl Events {
    /// The returned future publishes what [`Events::publish_later`] takes. The caller has to run it.
    pub fn new(client: Client, instance: &str) -> (Self, impl Future<Output = Infallible> + use<>) {
        let reporter = Reporter {
            controller: "ovn-chassis-controller".into(),
            instance: Some(instance.to_owned()),
        };
        let (later, mut queue) = mpsc::channel(MOST);
        let events = Self {
            client,
            reporter,
            recorders: Arc::default(),
            later,
        };
        let publisher = events.clone();
        let publish_all = async move {
            while let Some((about, event)) = queue.recv().await {
                publisher.publish(&about, &event).await;
            }
            // Not reached: `publisher` holds a sender.
            std::future::pending().await
        };
        (events, publish_all)
    }

    fn recorder(&self, note: &str) -> Recorder {
        let mut recorders = self.recorders.lock();
        if recorders.len() >= MOST && !recorders.contains_key(note) {
            recorders.clear();
        }
        let new = || Recorder::new(self.client.clone(), self.reporter.clone());
        recorders.entry(note.to_owned()).or_insert_with(new).clone()
    }

    /// Publishes an event in the background, so that it delays no drain.
    pub fn publish_later(&self, about: ObjectReference, event: Event) {
        if let Err(error) = self.later.try_send((about, event)) {
            tracing::warn!(%error, "event dropped");
        }
    }

    /// Publishes one event about an object. A failure is logged: no work may depend on an event.
    pub async fn publish(&self, about: &ObjectReference, event: &Event) {
        let recorder = self.recorder(event.note.as_deref().unwrap_or_default());
        if let Err(error) = call(
            format!("publish event {}", event.reason),
            recorder.publish(event, about),
        )
        .await
        {
            tracing::warn!(?error, "event not published");
        }
    }
}

/// Refers to an object in its present state.
pub fn reference<K: Resource<DynamicType = ()>>(object: &K) -> ObjectReference {
    ObjectReference {
        resource_version: object.resource_version(),
        ..object.object_ref(&())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An API server that keeps the notes of what it is sent, and by which method.
    fn api_server(seen: Arc<Mutex<Vec<String>>>) -> Client {
        let answer = async move |method: axum::http::Method, body: String| {
            let event: serde_json::Value = serde_json::from_str(&body).unwrap();
            seen.lock()
                .push(format!("{method} {}", event["note"].as_str().unwrap()));
            body
        };
        Client::new(axum::Router::new().fallback(answer), "ns")
    }

    #[tokio::test]
    async fn of_two_events_with_one_reason_each_keeps_its_words() {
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
