//! The tunnels that `ovs-vswitchd` watches by BFD (RFC 5880). Every session of a started `ovs-vswitchd` begins as Down, and for
//! as long a bundle of gateways passes its tunnel over; `bfd/set-forwarding` (ovs-vswitchd(8)) says otherwise, and changes
//! neither the session nor what the far end sees of it.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use super::appctl::{AppctlError, ask, transact};
use crate::ovsdb::{Condition, Datum, Mutation, Operation};

/// A local question; a daemon that needs longer is not well.
const QUESTION: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Session {
    /// Packets may go there.
    pub forwards: bool,
    /// Both ends say that they hear each other.
    pub is_up: bool,
}

/// Who says whether packets may go there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Forwarding {
    /// They may, whatever the session says.
    Always,
    /// The session.
    BySession,
}

/// All sessions of the process behind this socket, by the names of their interfaces.
pub async fn sessions(socket: &Path) -> Result<BTreeMap<String, Session>, AppctlError> {
    Ok(parse(&ask(socket, "bfd/show", &[], QUESTION).await?))
}

/// Sets it for one interface; refused while that has no session.
pub async fn set_forwarding(
    socket: &Path,
    name: &str,
    forwarding: Forwarding,
) -> Result<(), AppctlError> {
    let word = match forwarding {
        Forwarding::Always => "true",
        Forwarding::BySession => "normal",
    };
    ask(socket, "bfd/set-forwarding", &[name, word], QUESTION)
        .await
        .map(|_| ())
}

/// Writes into the database behind this socket that these are up; what `ovs-vswitchd` wrote already stays.
pub async fn tell_up(
    database: &Path,
    names: &[&String],
    deadline: Duration,
) -> Result<(), AppctlError> {
    let up = |name: &&String| {
        let is_up = Mutation::insert("bfd_status", Datum::map([("state", "up")]));
        Operation::mutate(
            "Interface",
            vec![Condition::equals("name", name.as_str())],
            vec![is_up],
        )
    };
    let operations: Vec<Operation> = names.iter().map(up).collect();
    transact(database, &operations, deadline).await.map(|_| ())
}

/// Reads `bfd/show`: for each session a line `---- NAME ----`, and below it lines `KEY: VALUE`.
fn parse(text: &str) -> BTreeMap<String, Session> {
    let sessions = text.split("---- ").filter_map(|part| {
        let (name, lines) = part.split_once(" ----")?;
        let says = |words| lines.lines().any(|line| line.trim() == words);
        let session = Session {
            forwards: says("Forwarding: true"),
            is_up: says("Local Session State: up"),
        };
        Some((name.to_owned(), session))
    });
    sessions.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_session_says_whether_it_forwards_and_whether_it_is_up() {
        let text = "---- ovn-node-b-0 ----\n\tForwarding: true\n\tDetect Multiplier: 5\n\tCPath Down: false\n\tLocal Flags: none\n\
                    \tLocal Session State: up\n\tRemote Session State: up\n\n---- ovn-node-c-0 ----\n\tForwarding: false\n\
                    \tLocal Session State: init\n\tRemote Session State: up\n";
        let session = |name: &str, forwards, is_up| (name.to_owned(), Session { forwards, is_up });
        assert_eq!(
            parse(text),
            [
                session("ovn-node-b-0", true, true),
                session("ovn-node-c-0", false, false)
            ]
            .into()
        );
        assert_eq!(parse(""), [].into());
    }
}
