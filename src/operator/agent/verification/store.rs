//! Persists the state of the [`Verifier`], so that any later agent can finish a verification.

use std::path::PathBuf;

use ovn_chassis_api::{OVNChassisNode, OVNChassisNodeSpec};
use serde::{Deserialize, Serialize};

use super::verifier::Verifier;
use crate::host::warm_restart::{read_boot_id, uptime};
use crate::operator::agent::state_file::{read_state_file, write_state_file};

/// The contents of `ovn-chassis-revision.json`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Contents {
    boot_id: String,
    /// The UID of the OVNChassisNode. It changes when a node leaves and joins again.
    #[serde(rename = "object")]
    chassis_node_uid: Option<String>,
    /// The spec during a verification, for an agent that cannot reach the API server.
    spec: Option<OVNChassisNodeSpec>,
    verifier: Verifier,
}

/// Loads and saves the state of the [`Verifier`].
pub struct VerifierStore {
    path: PathBuf,
    contents: Contents,
    /// What this agent last wrote.
    written: Vec<u8>,
    has_failed: bool,
    /// The OVNChassisNode of the verification that the previous agent did not finish.
    interrupted: Option<OVNChassisNode>,
}

impl VerifierStore {
    /// Reads the file. If it is missing or invalid, the next settings count as the node's first.
    pub fn load(path: PathBuf) -> (Self, Verifier) {
        let mut contents: Contents = read_state_file(&path).unwrap_or_default();
        let boot_id = read_boot_id();
        if contents.boot_id != boot_id {
            contents.boot_id = boot_id;
            contents.verifier.resume_after_reboot(uptime());
        }

        let interrupted = contents.spec.clone().map(|spec| {
            let mut chassis_node = OVNChassisNode::new(&spec.node_name.clone(), spec);
            chassis_node
                .metadata
                .uid
                .clone_from(&contents.chassis_node_uid);
            chassis_node
        });
        let verifier = contents.verifier.clone();
        let store = Self {
            path,
            contents,
            written: Vec::new(),
            has_failed: false,
            interrupted,
        };
        (store, verifier)
    }

    /// A stand-in for the OVNChassisNode if a verification was interrupted. It has no generation,
    /// so no status that is derived from it is ever sent.
    pub fn interrupted_chassis_node(&self) -> Option<OVNChassisNode> {
        self.interrupted.clone()
    }

    /// Whether the state belongs to this OVNChassisNode, and not to a deleted predecessor.
    pub fn belongs_to(&self, chassis_node: &OVNChassisNode) -> bool {
        self.contents.chassis_node_uid == chassis_node.metadata.uid
    }

    /// Whether the last write failed.
    pub fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Writes the file if it has changed. After a failure, the verification continues in memory.
    pub fn save(&mut self, verifier: &Verifier, chassis_node: &OVNChassisNode) {
        self.contents
            .chassis_node_uid
            .clone_from(&chassis_node.metadata.uid);
        if verifier.is_waiting() {
            // The next agent derives this state again from the last saved one.
            return;
        }
        self.contents.verifier.clone_from(verifier);
        self.contents.spec = verifier.is_verifying().then(|| OVNChassisNodeSpec {
            blocked_removal: None,
            current_update: None,
            updates: Default::default(),
            certificate: None,
            ..chassis_node.spec.clone()
        });

        // Serializing strings, numbers, booleans and lists cannot fail.
        let bytes = serde_json::to_vec(&self.contents).unwrap_or_default();
        if bytes == self.written {
            return;
        }
        let result = write_state_file(&self.path, &self.contents);
        match &result {
            Ok(()) => self.written = bytes,
            Err(_) if self.has_failed => {}
            Err(error) => tracing::warn!("cannot write {}: {error}", self.path.display()),
        }
        self.has_failed = result.is_err();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operator::agent::state_file::REVISION_FILE;

    #[test]
    fn reads_the_file_of_each_release() {
        for stored in test_support::releases::stored(&format!("database/{REVISION_FILE}")) {
            let contents: Contents = read_state_file(&stored.path).unwrap();
            let moves = [
                ("hasGatewayFlag", "hasGatewayRows"),
                ("hasLostWorkloadsOrRole", "hasLostUsers"),
            ];
            let reread = serde_json::json!(contents);
            stored.assert_whole("Revision file", &stored.json(), &reread, &moves);

            assert!(contents.verifier.is_verifying());
            assert!(contents.spec.unwrap().gateway_flag.is_set());
        }
    }
}
