//! The metrics that a process shows on `/metrics`.

use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::encoding::EncodeMetric;
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::{Metric, Registry};

/// What the documentation says of a metric.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Described {
    pub name: String,
    /// `counter`, `gauge` or `histogram`.
    pub kind: String,
    pub help: &'static str,
}

/// A registry that every part of a process adds its own metrics to. Cheap to clone.
///
/// Label values must be bounded: kinds, reasons, names of objects. Never an error's text.
#[derive(Clone, Default)]
pub struct Metrics(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    registry: Registry,
    described: Vec<Described>,
    update: Option<Box<dyn Fn() + Send>>,
}

impl Metrics {
    /// Calls `update` before each scrape.
    pub fn on_scrape(&self, update: impl Fn() + Send + 'static) {
        self.0.lock().update = Some(Box::new(update));
    }

    /// Adds a metric and returns it. The name gets the prefix `ovn_chassis_`, a counter also the suffix `_total`.
    pub fn add<M: Metric + EncodeMetric + Clone>(
        &self,
        name: &str,
        help: &'static str,
        metric: M,
    ) -> M {
        let name = format!("ovn_chassis_{name}");
        let kind = metric.metric_type().as_str().to_owned();
        let suffix = if kind == "counter" { "_total" } else { "" };
        let mut state = self.0.lock();
        state.registry.register(&name, help, metric.clone());
        state.described.push(Described {
            name: name + suffix,
            kind,
            help,
        });
        metric
    }

    /// All metrics that were added, by name.
    pub fn described(&self) -> Vec<Described> {
        let mut all = self.0.lock().described.clone();
        all.sort();
        all
    }

    /// The text that Prometheus reads.
    pub fn render(&self) -> Result<String, std::fmt::Error> {
        let (state, mut text) = (self.0.lock(), String::new());
        state.update.iter().for_each(|update| update());
        encode(&mut text, &state.registry).map(|()| text)
    }
}
