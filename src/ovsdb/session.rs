//! The protocol state of a database connection. It does no I/O.
//!
//! The session first monitors `_Server` to check that the server is usable. Then it reads the schema and starts or
//! resumes the monitors. If the server becomes unusable, for example when it loses leadership, [`Session::receive`]
//! returns a fault.

use std::collections::{BTreeMap, VecDeque};

use serde_json::{Value, json};
use tokio::sync::oneshot;

use super::error::{Fault, ServerError};
use super::frame::{Message, request};
use super::replica::Follower;
use super::value::{Row, Uuid, ValueError};

/// The server's reply to a request. A caller gets none if the connection is lost.
pub type Answer = Result<Value, ServerError>;

/// A request that the server has not answered yet.
pub enum Pending {
    Server,
    /// For the follower with this number.
    Schema(usize),
    Monitor(usize),
    Echo,
    Caller(oneshot::Sender<Answer>),
}

#[derive(Default)]
pub struct Session {
    database: String,
    /// The cluster that was seen last; none for a standalone server.
    cid: Option<Uuid>,
    /// The highest Raft index seen on any connection. A server with a lower one is stale.
    index: i64,
    followers: Vec<Follower>,
    last_id: u64,
    pending: BTreeMap<u64, Pending>,
    /// The server has passed [`Self::check`].
    pub is_fit: bool,
    /// What is still to be sent.
    pub outgoing: VecDeque<u8>,
}

impl Session {
    pub fn new(database: &str) -> Self {
        Self {
            database: database.to_owned(),
            ..Self::default()
        }
    }

    /// A new connection begins.
    pub fn begin(&mut self) {
        // The oldest form of a monitor: the database has a handful of rows, and this one sends them whole.
        let columns = ["name", "model", "connected", "leader", "index", "cid"];
        let tables = json!({"Database": [{"columns": columns}]});
        self.send(
            Pending::Server,
            "monitor",
            json!(["_Server", "_server", tables]),
        );
    }

    /// Ends the connection and returns its unanswered requests. Dropping them wakes their callers.
    pub fn end(&mut self) -> BTreeMap<u64, Pending> {
        self.is_fit = false;
        self.outgoing.clear();
        self.followers.iter_mut().for_each(Follower::lose_sync);
        std::mem::take(&mut self.pending)
    }

    /// Whether all monitors are up to date.
    pub fn is_synced(&self) -> bool {
        self.is_fit && self.followers.iter().all(|follower| follower.is_synced)
    }

    /// Counts unanswered requests. Drops those whose callers have given up.
    pub fn count_pending(&mut self) -> usize {
        self.pending
            .retain(|_, pending| !matches!(pending, Pending::Caller(caller) if caller.is_closed()));
        self.pending.len()
    }

    /// Removes `length` sent bytes from the outgoing queue.
    pub fn sent(&mut self, length: usize) {
        self.outgoing.drain(..length);
        if self.outgoing.is_empty() {
            // A long request leaves no memory behind.
            self.outgoing.shrink_to_fit();
        }
    }

    /// Tells the observers what has changed.
    pub fn tell(&mut self) {
        self.followers.iter_mut().for_each(Follower::tell);
    }

    pub fn follow(&mut self, follower: Follower) {
        self.followers.push(follower);
        if self.is_fit {
            self.read_schema(self.followers.len() - 1);
        }
    }

    fn read_schema(&mut self, follower: usize) {
        self.send(
            Pending::Schema(follower),
            "get_schema",
            json!([self.database]),
        );
    }

    pub fn send(&mut self, pending: Pending, method: &str, params: impl std::fmt::Display) {
        self.last_id += 1;
        self.outgoing
            .extend(request(self.last_id, method, params).as_bytes());
        self.pending.insert(self.last_id, pending);
    }

    pub fn receive(&mut self, message: Message) -> Result<(), Fault> {
        match message {
            Message::Request {
                id: Value::Null,
                method,
                params,
            } => self.receive_notification(&method, params),
            Message::Request { id, method, params } => {
                let reply = match method.as_str() {
                    "echo" => json!({"id": id, "result": params, "error": null}),
                    _ => json!({"id": id, "result": null, "error": "unknown method"}),
                };
                self.outgoing.extend(reply.to_string().as_bytes());
                Ok(())
            }
            Message::Reply { id, result, error } => {
                let pending = id.as_u64().and_then(|id| self.pending.remove(&id));
                let answer = error.map_or(Ok(result), |error| Err(ServerError::parse(&error)));
                // None: its caller has given up.
                pending.map_or(Ok(()), |pending| self.receive_answer(pending, answer))
            }
        }
    }

    fn receive_answer(&mut self, pending: Pending, answer: Answer) -> Result<(), Fault> {
        match pending {
            // This fails if the caller has given up.
            Pending::Caller(caller) => drop(caller.send(answer)),
            Pending::Echo => {}
            Pending::Server => {
                self.assess(&answer?)?;
                if !self.is_fit {
                    return Err(Fault::NoDatabase(self.database.clone()));
                }
                (0..self.followers.len()).for_each(|follower| self.read_schema(follower));
            }
            Pending::Schema(number) => {
                let follower = self.followers.get_mut(number).ok_or_else(unknown_monitor)?;
                follower.read_schema(&answer?)?;
                let params = follower.request(&self.database, number);
                self.send(Pending::Monitor(number), "monitor_cond_since", params);
            }
            Pending::Monitor(number) => self
                .followers
                .get_mut(number)
                .ok_or_else(unknown_monitor)?
                .accept_reply(answer?)?,
        }
        Ok(())
    }

    fn receive_notification(&mut self, method: &str, mut params: Value) -> Result<(), Fault> {
        match (method, params.as_array_mut().map(Vec::as_mut_slice)) {
            ("update", Some([_, updates])) => self.assess(updates),
            ("update3", Some([number, Value::String(transaction), updates])) => {
                let number = number
                    .as_u64()
                    .and_then(|number| usize::try_from(number).ok());
                let follower = number
                    .and_then(|number| self.followers.get_mut(number))
                    .ok_or_else(unknown_monitor)?;
                Ok(follower.accept_update(updates.take(), transaction)?)
            }
            ("monitor_canceled", _) => Err(Fault::MonitorCanceled),
            _ => Ok(()),
        }
    }

    /// Checks that a server is usable, given its `_Server.Database` row. Records its Raft index.
    ///
    /// Only the leader is usable. A follower, a partitioned member or a relay may have stale data.
    fn check(&mut self, row: &Row) -> Result<(), Fault> {
        let unfit = |why: &str| Err(Fault::Unfit(why.to_owned()));
        if row.text("model")? == "relay" {
            return unfit("it is a relay; expected a member of the database itself");
        }
        if !row.boolean("connected")? {
            return unfit("it has lost the connection to its cluster");
        }
        // A standalone server says that it leads.
        if !row.boolean("leader")? {
            return unfit("it is a follower, not the leader");
        }
        let (cid, index) = (
            row.optional_uuid("cid")?,
            row.optional_integer("index")?.unwrap_or(0),
        );
        if cid == self.cid && index < self.index {
            return unfit(&format!(
                "it is behind: its log ends at {index}, another member had {} already",
                self.index
            ));
        }
        // Another cluster starts a history of its own.
        (self.cid, self.index) = (cid, index);
        Ok(())
    }

    /// Checks our database's row in a `_Server` update, if the update has one.
    fn assess(&mut self, updates: &Value) -> Result<(), Fault> {
        let databases = updates.get("Database").and_then(Value::as_object);
        for change in databases
            .into_iter()
            .flat_map(|databases| databases.values())
        {
            let Some(row) = change.get("new") else {
                continue;
            };
            let row = Row::parse(row.clone())?;
            if row.text("name")? == self.database {
                self.check(&row)?;
                self.is_fit = true;
            }
        }
        Ok(())
    }
}

fn unknown_monitor() -> ValueError {
    ValueError::new("an update of an unknown monitor")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(session: &mut Session) -> Vec<Value> {
        serde_json::Deserializer::from_reader(&mut session.outgoing)
            .into_iter()
            .map(Result::unwrap)
            .collect()
    }

    fn member(model: &str, connected: bool, leader: bool, cluster: u128, index: i64) -> Row {
        let row = Row::new()
            .with("name", "T")
            .with("model", model)
            .with("connected", connected);
        row.with("leader", leader)
            .with("cid", Uuid::from_u128(cluster))
            .with("index", index)
    }

    #[test]
    fn only_a_connected_leader_that_is_not_behind_will_do() {
        let mut session = Session::new("T");
        for (candidate, verdict) in [
            (member("clustered", true, true, 1, 100), None),
            (member("clustered", true, false, 1, 100), Some("follower")),
            (
                member("clustered", false, true, 1, 100),
                Some("lost the connection"),
            ),
            (
                member("clustered", false, false, 1, 100),
                Some("lost the connection"),
            ),
            (member("relay", true, true, 1, 100), Some("relay")),
            (member("clustered", true, true, 1, 99), Some("behind")),
            (member("clustered", true, true, 1, 100), None),
            // Another cluster.
            (member("clustered", true, true, 7, 3), None),
            (member("clustered", true, true, 7, 2), Some("behind")),
        ] {
            match (session.check(&candidate), verdict) {
                (Ok(()), None) => {}
                (Err(Fault::Unfit(why)), Some(word)) => assert!(why.contains(word), "{why}"),
                (found, _) => panic!("{candidate:?}: {found:?}"),
            }
        }
    }

    #[test]
    fn nothing_is_asked_of_a_server_before_it_is_known_to_be_fit() {
        let mut session = Session::new("T");
        session.follow(Follower::new(BTreeMap::new(), Box::new(|_| {})));
        for (is_leader, asked) in [(false, 0), (true, 1)] {
            session.begin();
            let first = sent(&mut session);
            assert_eq!(
                (first.len(), &first[0]["params"][0]),
                (1, &json!("_Server"))
            );
            let rows =
                json!({"Database": {"x": {"new": member("clustered", true, is_leader, 1, 1)}}});
            let reply = Message::Reply {
                id: first[0]["id"].clone(),
                result: rows,
                error: None,
            };
            assert_eq!(
                (session.receive(reply).is_ok(), session.is_fit),
                (is_leader, is_leader)
            );
            assert_eq!(sent(&mut session).len(), asked);
        }
    }

    #[test]
    fn answers_reach_their_callers_and_strangers_nobody() {
        let mut session = Session::new("T");
        let (kept, mut answer) = oneshot::channel();
        let (given_up, _) = oneshot::channel();
        for caller in [given_up, kept] {
            session.send(Pending::Caller(caller), "transact", json!(["T"]));
        }
        let requests = sent(&mut session);
        assert_eq!((requests.len(), session.count_pending()), (2, 1));
        for id in [
            requests[0]["id"].clone(),
            json!(999),
            requests[1]["id"].clone(),
        ] {
            session
                .receive(Message::Reply {
                    id,
                    result: json!([]),
                    error: None,
                })
                .unwrap();
        }
        assert_eq!(answer.try_recv().unwrap(), Ok(json!([])));
    }

    #[test]
    fn a_canceled_monitor_and_foreign_requests() {
        let mut session = Session::new("T");
        let request = Message::Request {
            id: json!(3),
            method: "steal".to_owned(),
            params: Value::Null,
        };
        session.receive(request).unwrap();
        assert_eq!(sent(&mut session)[0]["error"], "unknown method");
        let canceled = Message::Request {
            id: Value::Null,
            method: "monitor_canceled".to_owned(),
            params: json!([0]),
        };
        assert!(matches!(
            session.receive(canceled),
            Err(Fault::MonitorCanceled)
        ));
    }
}
