//! The user's additions to the pod template of a DaemonSet.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PodTemplateSpec;
use ovn_chassis_api::names::COMPONENT_OVS;
use ovn_chassis_api::{LogLevel, OVNChassis};

pub struct PodOptions {
    labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
    log_level: Option<LogLevel>,
    se_linux_type: Option<String>,
}

impl PodOptions {
    /// The options for the pods with this `app.kubernetes.io/component`.
    pub fn for_component(chassis: &OVNChassis, component: &str) -> Self {
        let se_linux_type = chassis.spec.se_linux_type.clone();
        if component == COMPONENT_OVS {
            let ovs = chassis.spec.ovs.clone().unwrap_or_default();
            return Self {
                labels: ovs.pod_labels,
                annotations: ovs.pod_annotations,
                log_level: ovs.log_level,
                se_linux_type,
            };
        }
        let controller = chassis.spec.controller.clone().unwrap_or_default();
        Self {
            labels: controller.pod_labels,
            annotations: controller.pod_annotations,
            log_level: controller.log_level,
            se_linux_type,
        }
    }

    /// Adds the options to a finished template. Its own labels take precedence.
    pub fn apply(self, template: &mut PodTemplateSpec) {
        let metadata = template.metadata.get_or_insert_default();
        let labels = metadata.labels.get_or_insert_default();
        for (key, value) in self.labels {
            labels.entry(key).or_insert(value);
        }
        metadata
            .annotations
            .get_or_insert_default()
            .extend(self.annotations);

        let pod = template.spec.get_or_insert_default();
        if self.se_linux_type.is_some() {
            let security = pod.security_context.get_or_insert_default();
            security.se_linux_options.get_or_insert_default().type_ = self.se_linux_type;
        }
        if let Some(level) = self.log_level {
            for daemon in &mut pod.containers {
                // `hook start` passes what follows `--` to the daemon, after its own `-v` options.
                let args = daemon.args.get_or_insert_default();
                args.extend(["--".to_owned(), format!("-vconsole:{level}")]);
            }
        }
    }
}
