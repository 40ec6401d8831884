//! Reads the state of a [`World`] and waits for it to change.

use anyhow::Context;
use serde_json::Value;

use crate::kube_api::{self, CONFIG_MAP, EVENT, JOB, NODE, OVN_CHASSIS, OVN_CHASSIS_NODE};
use crate::logs::wait_for_count;
use crate::poll_until;
use crate::world::{
    DEFAULT_TIMEOUT, OWNER_LABEL, World, find_node_status, hash8, job_has_condition,
};

impl World {
    /// Returns the OVNChassis, or `Value::Null` if it does not exist.
    pub fn chassis_object(&self) -> Value {
        self.kube
            .get(OVN_CHASSIS, &self.namespace, &self.chassis)
            .unwrap_or_default()
    }

    /// Returns the node's OVNChassisNode.
    pub fn chassis_node(&self, node: &str) -> Option<Value> {
        self.kube.get(OVN_CHASSIS_NODE, &self.namespace, node)
    }

    /// Returns the node's entry in `status.nodes`, merged with the drain status of its
    /// OVNChassisNode.
    pub fn node_status(&self, node: &str) -> Option<Value> {
        let mut status = find_node_status(&self.chassis_object(), node)?.clone();
        let chassis_node = self.chassis_node(node).unwrap_or_default();
        for field in ["phase", "reason", "message", "remainingBindings"] {
            status[field] = chassis_node["status"]["lifecycle"][field].clone();
        }
        Some(status)
    }

    /// Formats the node's status and the `MaintenanceReady` condition for a failure message.
    pub fn describe_node(&self, node: &str) -> String {
        let condition = kube_api::format_condition(&self.chassis_object(), "MaintenanceReady");
        let status = self.node_status(node).unwrap_or_default();
        format!("node status {status}; {condition}")
    }

    /// Returns the node's system-id from `status.nodes`. Panics if there is none.
    pub fn recorded_system_id(&self, node: &str) -> String {
        match self.node_status(node).unwrap_or_default()["systemID"].as_str() {
            Some(system_id) => system_id.to_owned(),
            None => panic!("no system-id recorded for {node}"),
        }
    }

    /// Returns the value of the Node's ownership label.
    pub fn owner_label(&self, node: &str) -> Option<String> {
        let object = self.kube.get(NODE, "", node)?;
        object["metadata"]["labels"][OWNER_LABEL]
            .as_str()
            .map(str::to_owned)
    }

    /// Waits until the agent has applied the node's current settings.
    pub fn wait_applied(&self, node: &str) {
        poll_until(
            &format!("{node} to apply its settings"),
            DEFAULT_TIMEOUT,
            || self.check_applied(node),
        );
    }

    fn check_applied(&self, node: &str) -> anyhow::Result<()> {
        let chassis_node = self.chassis_node(node).context("no OVNChassisNode")?;
        let entry = self.node_status(node).context("no entry in status.nodes")?;
        let spec = &chassis_node["spec"];
        let status = &chassis_node["status"];
        let hash = &spec["configHash"];

        let is_configured =
            hash.as_str().is_some_and(|hash| !hash.is_empty()) && spec["systemID"].is_string();
        let is_applied = status["appliedHash"] == *hash
            && status["observedGeneration"] == chassis_node["metadata"]["generation"];
        if is_configured && is_applied && entry["configHash"] == *hash {
            Ok(())
        } else {
            anyhow::bail!("spec {spec}, status {status}, entry {entry}")
        }
    }

    /// Waits until the node is reported as a gateway and has applied its settings.
    ///
    /// After restoring the gateway label, [`Self::wait_applied`] is not enough: the old settings
    /// count as applied until the controller has seen the label.
    #[track_caller]
    pub fn wait_gateway(&self, node: &str) {
        self.wait_for_node_status(node, "be a gateway", |status| {
            status["gateway"] == true && status["gatewayEvacuated"].is_null()
        });
        self.wait_applied(node);
    }

    /// Waits until the node reports `gatewayEvacuated`.
    #[track_caller]
    pub fn wait_evacuated(&self, node: &str) {
        self.wait_for_node_status(node, "be evacuated", |status| {
            status["gatewayEvacuated"] == true
        });
    }

    #[track_caller]
    fn wait_for_node_status(&self, node: &str, goal: &str, predicate: impl Fn(&Value) -> bool) {
        poll_until(
            &format!("{node} to {goal}"),
            DEFAULT_TIMEOUT,
            || match self.node_status(node) {
                Some(status) if predicate(&status) => Ok(()),
                _ => Err(self.describe_node(node)),
            },
        );
    }

    /// Waits until the node's status entry, OVNChassisNode and ConfigMap key are all gone.
    #[track_caller]
    pub fn wait_removed(&self, node: &str) {
        let name = format!("{}-nodes", self.chassis);
        poll_until(&format!("{node} to be removed"), DEFAULT_TIMEOUT, || {
            let config_map = self.kube.get(CONFIG_MAP, &self.namespace, &name);
            let entry = &config_map.unwrap_or_default()["data"][node];
            if self.node_status(node).is_none()
                && self.chassis_node(node).is_none()
                && entry.is_null()
            {
                Ok(())
            } else {
                Err(format!("{}; ConfigMap: {entry}", self.describe_node(node)))
            }
        });
    }

    /// Returns how many times the first controller replica has connected to `database`.
    pub fn connections(&self, database: &str) -> usize {
        self.controllers[0]
            .log()
            .matches(&connected_line(database))
            .count()
    }

    /// Waits until [`Self::connections`] exceeds `previous`. The controller backs off during an
    /// outage, so it does not reconnect immediately.
    #[track_caller]
    pub fn wait_connected(&self, database: &str, previous: usize) {
        let log = || self.controllers[0].log();
        wait_for_count(&connected_line(database), previous + 1, log);
    }

    /// Returns the name of the node's Job of this kind, such as `evacuate`.
    pub fn job_name(&self, kind: &str, node: &str) -> String {
        format!("{}-{kind}-{}", self.chassis, hash8(node))
    }

    pub fn job(&self, kind: &str, node: &str) -> Option<Value> {
        self.kube
            .get(JOB, &self.namespace, &self.job_name(kind, node))
    }

    /// Waits until a Job's condition (`Complete` or `Failed`) is true, and returns the Job.
    #[track_caller]
    pub fn wait_job(&self, kind: &str, node: &str, condition: &str) -> Value {
        let description = format!("the {kind} Job of {node} to be {condition}");
        poll_until(&description, DEFAULT_TIMEOUT, || {
            match self.job(kind, node) {
                Some(job) if job_has_condition(&job, condition) => Ok(job),
                Some(job) => Err(format!("{}; {}", job["status"], self.describe_node(node))),
                None => Err(format!("no such Job; {}", self.describe_node(node))),
            }
        })
    }

    /// Waits for a condition of the OVNChassis and returns it. An empty `reason` matches any.
    #[track_caller]
    pub fn wait_condition(&self, condition_type: &str, status: &str, reason: &str) -> Value {
        self.wait_condition_message(condition_type, status, reason, &[])
    }

    /// Like [`Self::wait_condition`], but also waits until the message contains all `fragments`.
    /// A message that lists nodes may gain them one at a time.
    #[track_caller]
    pub fn wait_condition_message(
        &self,
        condition_type: &str,
        status: &str,
        reason: &str,
        fragments: &[&str],
    ) -> Value {
        let description = format!("condition {condition_type}={status}/{reason} {fragments:?}");
        poll_until(&description, DEFAULT_TIMEOUT, || {
            let chassis = self.chassis_object();
            if let Some(condition) = kube_api::condition(&chassis, condition_type)
                && condition["status"] == status
                && (reason.is_empty() || condition["reason"] == reason)
                && message_contains(condition, fragments)
            {
                return Ok(condition.clone());
            }
            Err(kube_api::format_condition(&chassis, condition_type))
        })
    }

    /// Returns the Events in the test's namespace that have this reason.
    pub fn events(&self, reason: &str) -> Vec<Value> {
        let mut events = self.kube.list(EVENT, &self.namespace, "");
        events.retain(|event| event["reason"] == reason);
        events
    }
}

fn message_contains(condition: &Value, fragments: &[&str]) -> bool {
    let message = condition["message"].as_str().unwrap_or_default();
    fragments.iter().all(|fragment| message.contains(fragment))
}

fn connected_line(database: &str) -> String {
    format!("database connected database={database}")
}
