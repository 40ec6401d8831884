//! Determines the hostname of a chassis. This module is pure.

use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;

use crate::api::{NodePhase, OVNChassisNode, OVNChassisNodeSpec, SharedSettings};
use crate::model::ids::is_hostname;
use crate::model::lists::truncate_text;
use crate::model::names::HOSTNAME_ANNOTATION;

/// Longer than any valid hostname. The agent reports an invalid one.
const MAX_ANNOTATION_BYTES: usize = 300;

/// Returns the hostname from the Node's annotation, or else from `spec.hostnameTemplate`. Only an
/// administrator can set either.
pub fn configured(settings: &SharedSettings, node: &Node) -> Option<String> {
    if let Some(name) = node.annotations().get(HOSTNAME_ANNOTATION) {
        return Some(truncate_text(name, MAX_ANNOTATION_BYTES));
    }

    Some(render(settings.hostname_template.as_deref()?, node))
}

/// Returns `spec.hostname` for a node that keeps its revision. `template` is that of the
/// OVNChassis.
///
/// Earlier versions wrote the hostname without its template. Such a hostname stays until the
/// template has been rolled out.
pub fn refresh(spec: &OVNChassisNodeSpec, template: Option<&str>, node: &Node) -> Option<String> {
    configured(&spec.settings, node).or_else(|| {
        let name = render(template?, node);
        spec.hostname.clone().filter(|current| *current == name)
    })
}

fn render(template: &str, node: &Node) -> String {
    let name = node.name_any();
    let short_name = name.split('.').next().unwrap_or_default();
    template
        .replace("{nodeName}", &name)
        .replace("{shortName}", short_name)
}

/// Returns the hostname that the controller must maintain in the Southbound `Chassis` row, if any.
///
/// OVN's RBAC lets a node with its own certificate create that row with any hostname, but not
/// update the column. After a change, all transactions of ovn-controller would be rejected.
pub fn to_register(chassis_node: &OVNChassisNode) -> Option<&str> {
    let may_use_rbac = chassis_node.spec.certificate.is_some();
    let is_stopping = chassis_node.phase() >= NodePhase::Stopping;
    if !may_use_rbac || !chassis_node.has_current_settings() || is_stopping {
        return None;
    }

    let applied = chassis_node.observed()?.hostname.as_deref();
    let hostname = chassis_node.spec.hostname.as_deref().or(applied)?;
    is_hostname(hostname).then_some(hostname)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_hostname_of_earlier_version() {
        let mut node = Node::default();
        node.metadata.name = Some("a".into());
        let template = Some("{nodeName}.example");
        let mut spec = OVNChassisNodeSpec::default();
        assert_eq!(refresh(&spec, template, &node), None);

        spec.hostname = Some("a.example".into());
        assert_eq!(refresh(&spec, template, &node), spec.hostname);
        assert_eq!(refresh(&spec, None, &node), None);
    }
}
