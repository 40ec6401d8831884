//! Records the changes to one column of an OVSDB table, using `ovsdb-client monitor`.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use serde_json::Value;

const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);

/// One line of monitor output.
#[derive(Clone, Debug)]
pub struct RowChange {
    /// When the update arrived.
    pub at: Instant,
    /// The UUID of the row.
    pub row: String,
    /// `initial`, `insert`, `delete`, `old` or `new`.
    pub action: String,
    /// The value of the monitored column.
    pub value: Value,
}

/// A running `ovsdb-client monitor`, which is killed on drop.
pub struct RowMonitor {
    changes: Arc<Mutex<Vec<RowChange>>>,
    child: Child,
}

impl RowMonitor {
    /// Starts the monitor and waits for its first update.
    pub fn start(socket: &Path, database: &str, table: &str, column: &str) -> Self {
        // Monitor all tables: an empty table alone would produce no initial update to wait for.
        let mut child = Command::new("setpriv")
            .args(["--pdeathsig", "KILL", "--"])
            .args(["ovsdb-client", "-f", "json", "monitor"])
            .arg(format!("unix:{}", socket.display()))
            .args([database, "ALL"])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("failed to start ovsdb-client");
        let stdout = BufReader::new(child.stdout.take().expect("stdout is piped"));
        let monitor = Self {
            changes: Arc::default(),
            child,
        };

        let changes = Arc::clone(&monitor.changes);
        let table = table.to_owned();
        let column = column.to_owned();
        let (notify, updates) = mpsc::channel();
        std::thread::spawn(move || {
            for line in stdout.lines().map_while(Result::ok) {
                let received_at = Instant::now();
                let Ok(update) = serde_json::from_str::<Value>(&line) else {
                    continue;
                };
                if update["caption"] == table {
                    let parsed = parse_changes(&update, &column, received_at);
                    changes.lock().unwrap().extend(parsed);
                }
                let _ = notify.send(());
            }
        });

        updates
            .recv_timeout(STARTUP_TIMEOUT)
            .expect("ovsdb-client sent no initial update");
        monitor
    }

    /// Returns all changes so far, oldest first.
    pub fn changes(&self) -> Vec<RowChange> {
        self.changes.lock().unwrap().clone()
    }

    /// Returns the column's value in every row that existed at `instant`.
    pub fn values_at(&self, instant: Instant) -> Vec<Value> {
        let mut rows = BTreeMap::new();
        for change in self.changes() {
            if change.at > instant {
                break;
            }
            if change.action == "delete" {
                rows.remove(&change.row);
            } else if change.action != "old" {
                rows.insert(change.row, change.value);
            }
        }
        rows.into_values().collect()
    }

    /// Returns how many rows with this value have been deleted.
    pub fn deletions(&self, value: &str) -> usize {
        self.changes()
            .iter()
            .filter(|change| change.action == "delete" && change.value == value)
            .count()
    }
}

impl Drop for RowMonitor {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Parses one table update. A modified row takes two lines: `old` with its UUID, `new` without.
fn parse_changes(update: &Value, column: &str, at: Instant) -> Vec<RowChange> {
    let mut headings = update["headings"].as_array().into_iter().flatten();
    let Some(column_index) = headings.position(|heading| heading == column) else {
        return Vec::new();
    };

    let mut changes = Vec::new();
    let mut row = "";
    for line in update["data"].as_array().into_iter().flatten() {
        if let Some(uuid) = line[0].as_str()
            && !uuid.is_empty()
        {
            row = uuid;
        }
        changes.push(RowChange {
            at,
            row: row.to_owned(),
            action: line[1].as_str().unwrap_or_default().to_owned(),
            value: line[column_index].clone(),
        });
    }
    changes
}
