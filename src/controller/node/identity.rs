//! Decides the system-id of a node. Pure.
//!
//! A node may claim an id, in its database or in the annotation on its Node. The controller deletes the rows of that id when the
//! node leaves. So a claim counts only if no other host is registered with the id, or an administrator confirms it.

use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;

use crate::api::ObservedSettings;
use crate::model::ids::SystemId;
use crate::model::names::{ADOPT_ANNOTATION, SYSTEM_ID_ANNOTATION};
use crate::model::reason::Reason;

/// Who has an id already.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Holder {
    /// Nobody else: at most a node that was the same machine and is gone.
    Nobody,
    Node(String),
    /// The host that is registered under it.
    Host(String),
    /// The Southbound database cannot be read.
    Unknown,
}

/// The id of a node, or why it gets none yet: reason and message.
pub type Identity = Result<SystemId, (Reason, String)>;

/// Decides the id of a node that has none recorded. `observed` is what its database holds; None before the first report.
pub fn identity(
    node: &Node,
    observed: Option<&ObservedSettings>,
    holder: &dyn Fn(&SystemId) -> Holder,
) -> Identity {
    let annotation = |key: &str| node.annotations().get(key).map(String::as_str);
    let noted = annotation(SYSTEM_ID_ANNOTATION).filter(|text| SystemId::parse(text).is_ok());
    let Some(text) = noted.or(observed.and_then(|observed| observed.system_id.as_deref())) else {
        return match observed {
            Some(_) => Ok(SystemId::from_node_uid(&node.uid().unwrap_or_default())),
            // Only its agent can say that the node brings none along.
            None => Err((
                Reason::WaitingForAgent,
                "the node's agent has not reported yet".to_owned(),
            )),
        };
    };
    let node = node.name_any();
    let id = SystemId::parse(text).map_err(|error| {
        let message =
            format!("Open_vSwitch.external_ids of node {node}: {error}; correct or remove it");
        (Reason::InvalidSystemID, message)
    })?;
    match holder(&id) {
        Holder::Node(other) => {
            let message = format!(
                "nodes {node} and {other} both have the system-id {id}; give one of them a new one: on that node, delete \
                 any system-id.conf beside conf.db, then ovs-vsctl remove Open_vSwitch . external_ids system-id"
            );
            Err((Reason::DuplicateSystemID, message))
        }
        _ if annotation(ADOPT_ANNOTATION) == Some(text) => Ok(id),
        Holder::Unknown => {
            let message = "the node brings a system-id along; the controller cannot check whether another host is registered under it \
                           until it can read the Southbound database";
            Err((Reason::DatabaseNotSynced, message.to_owned()))
        }
        Holder::Host(host) if !is_same_host(&host, &node) => {
            let message = format!(
                "node {node} brings the system-id {id} along, under which host {host:?} is registered: nothing is written. If \
                 that registration is this node's, confirm it: kubectl annotate node {node} {ADOPT_ANNOTATION}={id}; else \
                 delete any system-id.conf beside conf.db on the node, then remove external_ids:system-id, to get a new one"
            );
            Err((Reason::ForeignSystemID, message))
        }
        Holder::Host(_) | Holder::Nobody => Ok(id),
    }
}

/// Either may have a domain behind it.
fn is_same_host(one: &str, other: &str) -> bool {
    let is_short_for = |short: &str, long: &str| {
        long.strip_prefix(short)
            .is_some_and(|rest| rest.starts_with('.'))
    };
    one == other || is_short_for(one, other) || is_short_for(other, one)
}

#[cfg(test)]
mod tests {
    use super::*;
    use Reason::{
        DatabaseNotSynced, DuplicateSystemID, ForeignSystemID, InvalidSystemID, WaitingForAgent,
    };
    use rstest::rstest;

    /// `noted` and `confirmed` stand on the Node, `reported` in the node's database, once its agent has reported. `known` is registered by `host`.
    #[rstest]
    #[case::foreign_by_our_note(Some("known"), None, None, "bare-metal", Err(ForeignSystemID))]
    #[case::foreign_by_its_database(None, None, Some(Some("known")), "", Err(ForeignSystemID))]
    #[case::another_one_is_confirmed(Some("known"), Some("other"), None, "x", Err(ForeignSystemID))]
    #[case::confirmed_by_an_administrator(Some("known"), Some("known"), None, "bare-metal", Ok("known".into()))]
    #[case::nobody_can_tell(Some("dark"), None, None, "", Err(DatabaseNotSynced))]
    #[case::its_own_registration(None, None, Some(Some("known")), "node-a", Ok("known".into()))]
    #[case::its_own_with_a_domain(None, None, Some(Some("known")), "node-a.example", Ok("known".into()))]
    #[case::its_agent_is_silent(None, None, None, "", Err(WaitingForAgent))]
    #[case::it_brings_none_along(None, None, Some(None), "", Ok(SystemId::from_node_uid("u")))]
    #[case::it_cannot_be_one(None, None, Some(Some("a,b")), "", Err(InvalidSystemID))]
    #[case::another_node_has_it(None, None, Some(Some("twin")), "", Err(DuplicateSystemID))]
    #[case::not_even_if_confirmed(
        None,
        Some("twin"),
        Some(Some("twin")),
        "",
        Err(DuplicateSystemID)
    )]
    fn an_id_that_a_node_brings_along_counts_if_nobody_else_has_it(
        #[case] noted: Option<&str>,
        #[case] confirmed: Option<&str>,
        #[case] reported: Option<Option<&str>>,
        #[case] host: &str,
        #[case] wanted: Result<SystemId, Reason>,
    ) {
        let holder = |id: &SystemId| match id.as_str() {
            "known" => Holder::Host(host.into()),
            "dark" => Holder::Unknown,
            "twin" => Holder::Node("node-b".into()),
            _ => Holder::Nobody,
        };
        let mut node = Node::default();
        (node.metadata.name, node.metadata.uid) = (Some("node-a".into()), Some("u".into()));
        let annotations = [(SYSTEM_ID_ANNOTATION, noted), (ADOPT_ANNOTATION, confirmed)];
        let set = annotations
            .into_iter()
            .filter_map(|(key, value)| Some((key.to_owned(), value?.to_owned())));
        node.annotations_mut().extend(set);
        let observed = reported.map(|id| ObservedSettings {
            system_id: id.map(str::to_owned),
            ..ObservedSettings::default()
        });
        assert_eq!(
            identity(&node, observed.as_ref(), &holder).map_err(|(reason, _)| reason),
            wanted
        );
    }

    #[test]
    fn a_host_has_one_name_with_or_without_its_domain() {
        assert!(
            is_same_host("a.example", "a")
                && !is_same_host("a", "ab")
                && !is_same_host("a.b", "a.c")
        );
    }
}
