//! The protocol state of a database connection. It does no I/O.
//!
//! The session first monitors the `_Server` database to check that the server is usable. Then it
//! fetches the schema and starts or resumes the monitors. If the server becomes unusable, for
//! example by losing leadership, [`Session::receive`] returns an error.

use std::collections::{BTreeMap, VecDeque};

use serde_json::{Value, json};
use tokio::sync::oneshot;

use super::error::{ConnectionError, ServerError, UnusableReason};
use super::frame::{Message, request};
use super::replica::Monitor;
use super::value::{Row, Uuid, ValueError};

/// The `result` or `error` member of a JSON-RPC reply.
pub type Reply = Result<Value, ServerError>;

/// A request that awaits its reply.
pub enum PendingRequest {
    /// The `monitor` request for the `_Server` database.
    ServerStatus,
    /// The `get_schema` request for the monitor with this ID.
    Schema(usize),
    /// The `monitor_cond_since` request for the monitor with this ID.
    Monitor(usize),
    Echo,
    Transact(oneshot::Sender<Reply>),
}

/// The protocol state. Monitors and the Raft position persist across connections.
#[derive(Default)]
pub struct Session {
    database: String,
    /// The ID of the last cluster seen, or `None` for a standalone server.
    pub cluster_id: Option<Uuid>,
    /// The highest Raft index seen in that cluster. A server with a lower one is stale.
    raft_index: i64,
    /// The position of a monitor is its ID on the wire.
    monitors: Vec<Monitor>,
    last_id: u64,
    pending: BTreeMap<u64, PendingRequest>,
    /// Whether the server has passed [`Self::check_server`].
    pub is_usable: bool,
    /// Bytes waiting to be written to the socket.
    pub outgoing: VecDeque<u8>,
}

impl Session {
    pub fn new(database: &str) -> Self {
        Self {
            database: database.to_owned(),
            ..Self::default()
        }
    }

    /// Queues the first request of a new connection.
    pub fn start(&mut self) {
        // Plain `monitor` sends whole rows instead of differences, and this table is tiny.
        let columns = ["name", "model", "connected", "leader", "index", "cid"];
        let tables = json!({"Database": [{"columns": columns}]});
        self.send(
            PendingRequest::ServerStatus,
            "monitor",
            json!(["_Server", "_server", tables]),
        );
    }

    /// Clears the connection state and returns the pending requests. Dropping them wakes up their
    /// callers.
    pub fn reset(&mut self) -> BTreeMap<u64, PendingRequest> {
        self.is_usable = false;
        self.outgoing.clear();
        self.monitors.iter_mut().for_each(Monitor::mark_stale);
        std::mem::take(&mut self.pending)
    }

    /// Whether all monitors are up to date.
    pub fn is_synced(&self) -> bool {
        self.is_usable && self.monitors.iter().all(|monitor| monitor.is_synced)
    }

    /// Drops the requests whose callers have timed out, and counts the rest.
    pub fn count_pending(&mut self) -> usize {
        self.pending.retain(|_, request| match request {
            PendingRequest::Transact(sender) => !sender.is_closed(),
            _ => true,
        });
        self.pending.len()
    }

    /// Removes `length` written bytes from the outgoing queue.
    pub fn consume_outgoing(&mut self, length: usize) {
        self.outgoing.drain(..length);
        if self.outgoing.is_empty() {
            // Release the memory of a large request.
            self.outgoing.shrink_to_fit();
        }
    }

    /// Passes pending changes to the observer of each monitor.
    pub fn notify_observers(&mut self) {
        self.monitors.iter_mut().for_each(Monitor::notify_observer);
    }

    /// Adds a monitor, which starts as soon as the server is known to be usable.
    pub fn add_monitor(&mut self, monitor: Monitor) {
        self.monitors.push(monitor);
        if self.is_usable {
            self.request_schema(self.monitors.len() - 1);
        }
    }

    fn request_schema(&mut self, monitor_id: usize) {
        let params = json!([self.database]);
        self.send(PendingRequest::Schema(monitor_id), "get_schema", params);
    }

    /// Queues a request. `params` must format as JSON.
    pub fn send(&mut self, pending: PendingRequest, method: &str, params: impl std::fmt::Display) {
        self.last_id += 1;
        self.outgoing
            .extend(request(self.last_id, method, params).as_bytes());
        self.pending.insert(self.last_id, pending);
    }

    /// Handles a message from the server. After an error, the connection must be closed.
    pub fn receive(&mut self, message: Message) -> Result<(), ConnectionError> {
        match message {
            Message::Request {
                id: Value::Null,
                method,
                params,
            } => self.handle_notification(&method, params),
            Message::Request { id, method, params } => {
                let reply = match method.as_str() {
                    "echo" => json!({"id": id, "result": params, "error": null}),
                    _ => json!({"id": id, "result": null, "error": "unknown method"}),
                };
                self.outgoing.extend(reply.to_string().as_bytes());
                Ok(())
            }
            Message::Reply { id, result, error } => {
                let Some(request) = id.as_u64().and_then(|id| self.pending.remove(&id)) else {
                    // The caller has timed out.
                    return Ok(());
                };
                let reply = match error {
                    Some(error) => Err(ServerError::parse(&error)),
                    None => Ok(result),
                };
                self.handle_reply(request, reply)
            }
        }
    }

    fn handle_reply(
        &mut self,
        request: PendingRequest,
        reply: Reply,
    ) -> Result<(), ConnectionError> {
        match request {
            PendingRequest::Transact(sender) => {
                // This only fails if the caller has timed out.
                let _ = sender.send(reply);
            }
            PendingRequest::Echo => {}
            PendingRequest::ServerStatus => {
                self.handle_server_update(&reply?)?;
                if !self.is_usable {
                    return Err(ConnectionError::UnknownDatabase(self.database.clone()));
                }
                for id in 0..self.monitors.len() {
                    self.request_schema(id);
                }
            }
            PendingRequest::Schema(id) => {
                let monitor = self.monitors.get_mut(id).ok_or_else(unknown_monitor)?;
                monitor.load_schema(&reply?)?;
                let params = monitor.request_params(&self.database, id);
                self.send(PendingRequest::Monitor(id), "monitor_cond_since", params);
            }
            PendingRequest::Monitor(id) => {
                let monitor = self.monitors.get_mut(id).ok_or_else(unknown_monitor)?;
                monitor.handle_reply(reply?)?;
            }
        }
        Ok(())
    }

    fn handle_notification(
        &mut self,
        method: &str,
        mut params: Value,
    ) -> Result<(), ConnectionError> {
        match (method, params.as_array_mut().map(Vec::as_mut_slice)) {
            ("update", Some([_, updates])) => self.handle_server_update(updates),
            ("update3", Some([id, Value::String(transaction), updates])) => {
                let id = id
                    .as_u64()
                    .and_then(|id| usize::try_from(id).ok())
                    .ok_or_else(unknown_monitor)?;
                let monitor = self.monitors.get_mut(id).ok_or_else(unknown_monitor)?;
                monitor.handle_update(updates.take(), transaction)?;
                Ok(())
            }
            ("monitor_canceled", _) => Err(ConnectionError::MonitorCanceled),
            _ => Ok(()),
        }
    }

    /// Checks this session's database in a `_Server` update, if the update includes it.
    fn handle_server_update(&mut self, updates: &Value) -> Result<(), ConnectionError> {
        let Some(databases) = updates.get("Database").and_then(Value::as_object) else {
            return Ok(());
        };

        for row in databases.values().filter_map(|update| update.get("new")) {
            let row = Row::parse(row.clone())?;
            if row.text("name")? == self.database {
                self.check_server(&row)?;
                self.is_usable = true;
            }
        }
        Ok(())
    }

    /// Checks that a server is usable, given its `_Server.Database` row. Records its Raft index.
    ///
    /// Only the leader is usable. A follower, a partitioned member or a relay may have stale data.
    fn check_server(&mut self, row: &Row) -> Result<(), ConnectionError> {
        if row.text("model")? == "relay" {
            return Err(ConnectionError::Unusable(UnusableReason::Relay));
        }
        if !row.boolean("connected")? {
            return Err(ConnectionError::Unusable(UnusableReason::Partitioned));
        }
        // A standalone server reports itself as the leader.
        if !row.boolean("leader")? {
            return Err(ConnectionError::Unusable(UnusableReason::Follower));
        }

        // Raft indexes are only comparable within one cluster.
        let cluster_id = row.optional_uuid("cid")?;
        let index = row.optional_integer("index")?.unwrap_or(0);
        if cluster_id == self.cluster_id && index < self.raft_index {
            return Err(ConnectionError::Unusable(UnusableReason::Stale {
                index,
                highest_seen: self.raft_index,
            }));
        }

        self.cluster_id = cluster_id;
        self.raft_index = index;
        Ok(())
    }
}

fn unknown_monitor() -> ValueError {
    ValueError::new("update for an unknown monitor")
}

#[cfg(test)]
mod tests {
    use super::UnusableReason::{Follower, Partitioned, Relay};
    use super::*;

    fn take_sent(session: &mut Session) -> Vec<Value> {
        serde_json::Deserializer::from_reader(&mut session.outgoing)
            .into_iter()
            .map(Result::unwrap)
            .collect()
    }

    fn member(model: &str, connected: bool, leader: bool, cluster: u128, index: i64) -> Row {
        Row::new()
            .with("name", "T")
            .with("model", model)
            .with("connected", connected)
            .with("leader", leader)
            .with("cid", Uuid::from_u128(cluster))
            .with("index", index)
    }

    #[test]
    fn requires_up_to_date_leader() {
        let mut session = Session::new("T");
        for (row, expected) in [
            (member("clustered", true, true, 1, 100), None),
            (member("clustered", true, false, 1, 100), Some(Follower)),
            (member("clustered", false, true, 1, 100), Some(Partitioned)),
            (member("clustered", false, false, 1, 100), Some(Partitioned)),
            (member("relay", true, true, 1, 100), Some(Relay)),
            (member("clustered", true, true, 1, 99), Some(stale(99, 100))),
            (member("clustered", true, true, 1, 100), None),
            // A different cluster may have a lower index.
            (member("clustered", true, true, 7, 3), None),
            (member("clustered", true, true, 7, 2), Some(stale(2, 3))),
        ] {
            let reason = match session.check_server(&row) {
                Ok(()) => None,
                Err(ConnectionError::Unusable(reason)) => Some(reason),
                Err(error) => panic!("{row:?}: {error}"),
            };
            assert_eq!(reason, expected, "{row:?}");
        }
    }

    fn stale(index: i64, highest_seen: i64) -> UnusableReason {
        UnusableReason::Stale {
            index,
            highest_seen,
        }
    }

    #[test]
    fn checks_server_before_monitoring() {
        let mut session = Session::new("T");
        session.add_monitor(Monitor::new(BTreeMap::new(), Box::new(|_| {})));
        for (is_leader, expected_requests) in [(false, 0), (true, 1)] {
            session.start();
            let requests = take_sent(&mut session);
            assert_eq!(requests.len(), 1);
            assert_eq!(requests[0]["params"][0], "_Server");

            let row = member("clustered", true, is_leader, 1, 1);
            let reply = Message::Reply {
                id: requests[0]["id"].clone(),
                result: json!({"Database": {"x": {"new": row}}}),
                error: None,
            };
            assert_eq!(session.receive(reply).is_ok(), is_leader);
            assert_eq!(session.is_usable, is_leader);
            assert_eq!(take_sent(&mut session).len(), expected_requests);
        }
    }

    #[test]
    fn routes_replies_by_id() {
        let mut session = Session::new("T");
        let (waiting, mut reply) = oneshot::channel();
        let (abandoned, _) = oneshot::channel();
        for sender in [abandoned, waiting] {
            session.send(PendingRequest::Transact(sender), "transact", json!(["T"]));
        }
        let requests = take_sent(&mut session);
        assert_eq!(requests.len(), 2);
        assert_eq!(session.count_pending(), 1);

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
        assert_eq!(reply.try_recv().unwrap(), Ok(json!([])));
    }

    #[test]
    fn rejects_unknown_method() {
        let mut session = Session::new("T");
        let request = Message::Request {
            id: json!(3),
            method: "steal".to_owned(),
            params: Value::Null,
        };
        session.receive(request).unwrap();
        assert_eq!(take_sent(&mut session)[0]["error"], "unknown method");
    }

    #[test]
    fn canceled_monitor_is_an_error() {
        let mut session = Session::new("T");
        let canceled = Message::Request {
            id: Value::Null,
            method: "monitor_canceled".to_owned(),
            params: json!([0]),
        };
        assert!(matches!(
            session.receive(canceled),
            Err(ConnectionError::MonitorCanceled)
        ));
    }

    /// Each line is a message from the server: `_Server`, the schema, the rows and two updates.
    fn conversation() -> String {
        let id = Uuid::from_u128(1).to_string();
        let server = json!({"Database": {"x": {"new": member("clustered", true, true, 1, 5)}}});
        let columns = json!({
            "n": {"type": {"key": {"type": "integer"}}},
            "set": {"type": {"key": "uuid", "min": 0, "max": "unlimited"}},
            "map": {"type": {"key": "string", "value": "string", "min": 0, "max": 9}},
        });
        let row = json!({"n": 1, "set": ["set", [["uuid", id]]], "map": ["map", [["k", "v"]]]});
        let update = |change| json!({"method": "update3", "params": [0, id, {"T": {&id: change}}]});
        let messages = [
            json!({"id": 1, "result": server}),
            json!({"id": 2, "result": {"tables": {"T": {"columns": columns}}}}),
            json!({"id": 3, "result": [false, id, {"T": {&id: {"initial": row}}}]}),
            update(json!({"modify": row})),
            update(json!({"delete": null})),
        ];
        messages.map(|message| message.to_string()).join("\n")
    }

    #[test]
    fn fuzz_updates() {
        test_support::fuzz::fuzz_text(&[conversation()], |text| {
            let request = crate::replica::MonitorRequest::columns(&["n", "set", "map"]);
            let tables = BTreeMap::from([("T".to_owned(), request)]);
            let mut session = Session::new("T");
            session.add_monitor(Monitor::new(tables, Box::new(|_| {})));
            session.start();

            let is_valid = text.lines().all(|line| {
                let message = Message::parse(line.as_bytes());
                message.is_ok_and(|message| session.receive(message).is_ok())
            });
            session.notify_observers();
            is_valid && session.is_synced()
        });
    }
}
