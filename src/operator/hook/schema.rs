//! Creates the database file of `ovsdb-server` and converts it to newer schemas, with a backup.
//!
//! Both operations write a temporary file and rename it, so a container that is killed midway
//! leaves either the old database or the new one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io::{self, BufRead, ErrorKind};
use std::iter::once;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use serde_json::Value;
use tokio::process::Command;

use crate::ovs::run::{RunError, run};

/// A conversion handles a few kilobytes, so only a broken disk takes this long.
const TOOL_TIMEOUT: Duration = Duration::from_secs(30);
/// The database of `ovs-vswitchd` (ovs-vswitchd.conf.db(5)).
const DATABASE: &str = "Open_vSwitch";
/// The maximum number of corrupt database files to keep.
const MAX_CORRUPT_FILES: usize = 9;

/// Creates, replaces or converts the database at `path` as needed by this image's `ovsdb-server`.
/// `schema` overrides the image's default schema file.
///
/// Idempotent. The caller must hold the daemon's lock.
pub async fn prepare_database(path: &Path, schema: Option<&Path>) -> anyhow::Result<()> {
    let file = path.display();
    if !path.exists() {
        create(path, schema).await?;
        tracing::info!("created {file}");
        return Ok(());
    }

    // New connections wait during a pod replacement, so the usual case takes a single process.
    let schema_change = find_schema_change(path, schema).await;
    if matches!(schema_change, Ok(None)) {
        return check_readable(path);
    }

    if let Some(corruption) = detect_corruption(path).await? {
        let aside = move_aside(path)?;
        create(path, schema).await?;
        tracing::error!(
            "{file} is corrupt ({corruption}); moved it to {} and created a new database",
            aside.display()
        );
        return Ok(());
    }

    let Some(SchemaChange { from, to }) = schema_change
        .with_context(|| format!("cannot compare the image's schema with the database {file}"))?
    else {
        return Ok(());
    };

    if is_newer_but_compatible(&from, &to) {
        // A downgrade would drop columns that the next image needs.
        tracing::warn!(
            "{file} has schema {from}, which is newer than the image's {to} but compatible; \
                 skipping the conversion"
        );
        return Ok(());
    }

    match convert(path, schema, &from, &to).await {
        Ok(backup) => tracing::info!(
            "converted {file} from schema {from} to {to}; the backup is {}",
            backup.display()
        ),
        // The disk may be full, for example. The daemons can still use the old schema.
        Err(error) if is_newer_but_compatible(&to, &from) => tracing::error!(
            "the database keeps schema {from} although the image has {to}: {error:#}. \
                 The conversion is retried when ovsdb-server restarts"
        ),
        Err(error) => return Err(error),
    }
    Ok(())
}

/// The schema versions of the database file and of the image.
struct SchemaChange {
    from: String,
    to: String,
}

/// Returns `None` if the database already has the image's schema.
async fn find_schema_change(
    path: &Path,
    schema: Option<&Path>,
) -> Result<Option<SchemaChange>, RunError> {
    if ovsdb_tool("needs-conversion", once(path).chain(schema)).await? != "yes" {
        return Ok(None);
    }

    Ok(Some(SchemaChange {
        from: ovsdb_tool("db-version", [path]).await?,
        to: ovsdb_tool("schema-version", schema).await?,
    }))
}

/// The names in the `Interface` table of a database file; `None` if it is missing or damaged.
pub async fn read_interface_names(path: &Path) -> anyhow::Result<Option<BTreeSet<String>>> {
    if !path.exists() || detect_corruption(path).await?.is_some() {
        return Ok(None);
    }
    let log = fs::read(path).with_context(cannot("read", path))?;
    Ok(Some(parse_interface_names(&log)))
}

/// Replays the log up to its first incomplete record, as `ovsdb-server` does. `ovsdb-tool query`
/// fails on such a record, which a killed server or a full disk leaves behind.
fn parse_interface_names(mut log: &[u8]) -> BTreeSet<String> {
    let mut names = BTreeMap::new();
    while let Some((record, rest)) = parse_record(log) {
        let rows = record.get("Interface").and_then(Value::as_object);
        for (uuid, row) in rows.into_iter().flatten() {
            if row.is_null() {
                names.remove(uuid);
            } else if let Some(name) = row.get("name").and_then(Value::as_str) {
                names.insert(uuid.clone(), name.to_owned());
            }
        }
        log = rest;
    }
    names.into_values().collect()
}

/// Splits off one record: the line `OVSDB JSON LENGTH HASH`, then LENGTH bytes of JSON (ovsdb(5)).
fn parse_record(mut log: &[u8]) -> Option<(Value, &[u8])> {
    let mut header = String::new();
    log.read_line(&mut header).ok()?;
    let (length, _hash) = header.strip_prefix("OVSDB JSON ")?.split_once(' ')?;
    let (json, rest) = log.split_at_checked(length.parse().ok()?)?;
    Some((serde_json::from_slice(json).ok()?, rest))
}

/// Replaces `target` with a copy of `source`, atomically. The copy is writable by the group of this
/// process, because other installations run `ovsdb-server` as an unprivileged member of it.
///
/// `source` may be in use: `ovsdb-server` only appends to a database file (ovsdb(5)).
pub fn copy_database(source: &Path, target: &Path) -> anyhow::Result<()> {
    let partial = target.with_added_extension("partial");
    let copied = fs::copy(source, &partial)
        .and_then(|_| fs::set_permissions(&partial, Permissions::from_mode(0o660)));
    if copied.is_err() {
        // A partial copy would keep a full disk full.
        remove_leftover(&partial)?;
    }
    copied.with_context(|| format!("cannot copy {} to {}", source.display(), target.display()))?;
    replace(&partial, target)
}

/// Converts the file to the image's schema and returns the path of the backup.
async fn convert(
    path: &Path,
    schema: Option<&Path>,
    from: &str,
    to: &str,
) -> anyhow::Result<PathBuf> {
    let checksum = ovsdb_tool("db-cksum", [path])
        .await
        .with_context(cannot("read the checksum of", path))?;
    let backup = path.with_added_extension(format!("backup{from}-{}", checksum.replace(' ', "-")));
    copy_database(path, &backup)?;

    let temporary = path.with_added_extension("converting");
    // A killed ovsdb-tool leaves this file behind, which would make every later conversion fail.
    remove_leftover(&temporary.with_added_extension("tmp"))?;
    let converted = async {
        fs::copy(path, &temporary)?;
        ovsdb_tool("convert", once(&*temporary).chain(schema)).await?;
        replace(&temporary, path)
    };
    if let Err(error) = converted.await {
        let _ = remove_leftover(&temporary);
        return Err(error.context(format!(
            "cannot convert {} from schema {from} to the image's {to} \
                 (the file is unchanged; the backup is {})",
            path.display(),
            backup.display()
        )));
    }

    Ok(backup)
}

async fn create(path: &Path, schema: Option<&Path>) -> anyhow::Result<()> {
    let temporary = path.with_added_extension("creating");
    remove_leftover(&temporary)?;
    let created = ovsdb_tool("create", once(&*temporary).chain(schema)).await;
    created.with_context(cannot("create the database", path))?;
    replace(&temporary, path)
}

/// `ovsdb-server` would serve the records before an I/O error, and discard the rest.
fn check_readable(path: &Path) -> anyhow::Result<()> {
    let read = File::open(path).and_then(|mut file| io::copy(&mut file, &mut io::sink()));
    read.map(drop).with_context(cannot("read", path))
}

/// Describes why the file is not a valid `Open_vSwitch` database, or returns `None` if it is.
///
/// A truncated file is valid: `ovsdb-server` uses its complete records. An I/O error is returned as
/// an error, so that the caller does not replace the file.
async fn detect_corruption(path: &Path) -> anyhow::Result<Option<String>> {
    check_readable(path)?;
    match ovsdb_tool("db-name", [path]).await {
        Ok(name) if name == DATABASE => Ok(None),
        Ok(name) => Ok(Some(format!("it holds the database {name}"))),
        // Status 1 means that the tool rejected the file. Death by a signal implies nothing.
        Err(RunError::Failed { status, stderr, .. }) if status.code() == Some(1) => {
            Ok(Some(stderr.into()))
        }
        Err(error) => Err(error).with_context(cannot("read the name of the database", path)),
    }
}

/// Renames the file to the first free `conf.db.broken-N`. If none is free, overwrites the last.
fn move_aside(path: &Path) -> anyhow::Result<PathBuf> {
    let aside = (1..MAX_CORRUPT_FILES)
        .map(|number| broken_path(path, number))
        .find(|candidate| !candidate.exists())
        .unwrap_or_else(|| broken_path(path, MAX_CORRUPT_FILES));
    replace(path, &aside)?;
    Ok(aside)
}

fn broken_path(path: &Path, number: usize) -> PathBuf {
    path.with_added_extension(format!("broken-{number}"))
}

/// Runs an `ovsdb-tool` command and returns its trimmed output.
async fn ovsdb_tool(
    command: &str,
    files: impl IntoIterator<Item = &Path>,
) -> Result<String, RunError> {
    let output = run(
        Command::new("ovsdb-tool").arg(command).args(files),
        TOOL_TIMEOUT,
    )
    .await?;
    Ok(output.trim().to_owned())
}

fn parse_version(text: &str) -> Option<Vec<u64>> {
    text.split('.').map(|part| part.parse().ok()).collect()
}

/// Whether `version` is newer than `other` within the same major version, so that daemons built for
/// `other` can use it.
fn is_newer_but_compatible(version: &str, other: &str) -> bool {
    let (Some(version), Some(other)) = (parse_version(version), parse_version(other)) else {
        return false;
    };
    version.first() == other.first() && version > other
}

/// Builds the error context `cannot ACTION PATH`.
fn cannot(action: &str, path: &Path) -> impl FnOnce() -> String {
    move || format!("cannot {action} {}", path.display())
}

fn remove_leftover(path: &Path) -> anyhow::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(cannot("remove", path)),
    }
}

/// Syncs `temporary` to disk and renames it to `path`.
fn replace(temporary: &Path, path: &Path) -> anyhow::Result<()> {
    let synced = File::open(temporary).and_then(|file| file.sync_all());
    synced
        .and_then(|()| fs::rename(temporary, path))
        .with_context(cannot("replace", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A database path, with an old and a new schema.
    struct Fixture {
        directory: tempfile::TempDir,
        db: PathBuf,
        old: PathBuf,
        new: PathBuf,
    }

    impl Fixture {
        fn new() -> Self {
            let directory = tempfile::tempdir().unwrap();
            let old = schema(directory.path(), "1.0.0", r#""a":{"type":"string"}"#);
            let new = schema(
                directory.path(),
                "1.1.0",
                r#""a":{"type":"string"},"b":{"type":"string"}"#,
            );
            Self {
                db: directory.path().join("conf.db"),
                old,
                new,
                directory,
            }
        }

        async fn version(&self) -> String {
            ovsdb_tool("db-version", [&*self.db]).await.unwrap()
        }

        /// The contents of all files except lock files, by path.
        fn files(&self) -> BTreeMap<String, Vec<u8>> {
            let names = fs::read_dir(self.directory.path())
                .unwrap()
                .map(|entry| entry.unwrap().path());
            let files =
                names.filter(|path| path.is_file() && !path.to_string_lossy().contains("~lock~"));
            files
                .map(|path| (path.display().to_string(), fs::read(path).unwrap()))
                .collect()
        }
    }

    fn schema(directory: &Path, version: &str, columns: &str) -> PathBuf {
        let path = directory.join(format!("{version}.ovsschema"));
        let columns: Value = serde_json::from_str(&format!("{{{columns}}}")).unwrap();
        let schema = serde_json::json!({
            "name": "Open_vSwitch",
            "version": version,
            "tables": { "Open_vSwitch": { "isRoot": true, "columns": columns } },
        });
        fs::write(&path, schema.to_string()).unwrap();
        path
    }

    #[tokio::test]
    #[ignore = "needs ovsdb-tool: run `make test-integration`"]
    async fn creates_and_converts_idempotently() {
        let fixture = Fixture::new();
        let db = fixture.db.as_path();
        let old = Some(fixture.old.as_path());
        let new = Some(fixture.new.as_path());

        // Each step starts with the temporary files that a killed container would leave.
        fs::write(db.with_added_extension("creating"), "half").unwrap();
        prepare_database(db, old).await.unwrap();
        assert_eq!(fixture.version().await, "1.0.0");
        let created = fixture.files();
        prepare_database(db, old).await.unwrap();
        assert_eq!(fixture.files(), created);

        for left in ["converting", "converting.tmp"] {
            fs::write(db.with_added_extension(left), "half").unwrap();
        }
        prepare_database(db, new).await.unwrap();
        assert_eq!(fixture.version().await, "1.1.0");
        let converted = fixture.files();
        let backup = converted
            .iter()
            .find(|(name, _)| name.contains("conf.db.backup1.0.0-"))
            .unwrap();
        assert_eq!(backup.1, &created[&db.display().to_string()]);
        assert_eq!(converted.len(), created.len() + 1);
        prepare_database(db, new).await.unwrap();
        assert_eq!(fixture.files(), converted);
    }

    #[tokio::test]
    #[ignore = "needs ovsdb-tool: run `make test-integration`"]
    async fn keeps_newer_schema() {
        let fixture = Fixture::new();
        prepare_database(&fixture.db, Some(&fixture.new))
            .await
            .unwrap();
        let before = fixture.files();
        prepare_database(&fixture.db, Some(&fixture.old))
            .await
            .unwrap();
        assert_eq!(fixture.files(), before);
    }

    #[tokio::test]
    #[ignore = "needs ovsdb-tool: run `make test-integration`"]
    async fn failed_conversion_keeps_database() {
        let fixture = Fixture::new();
        prepare_database(&fixture.db, Some(&fixture.old))
            .await
            .unwrap();
        let row = r#"["Open_vSwitch",{"op":"insert","table":"Open_vSwitch","row":{"a":"text"}}]"#;
        ovsdb_tool("transact", [&*fixture.db, Path::new(row)])
            .await
            .unwrap();
        let before = fs::read(&fixture.db).unwrap();

        // The string in column `a` cannot be converted to an integer.
        let other = schema(
            fixture.directory.path(),
            "2.0.0",
            r#""a":{"type":"integer"}"#,
        );
        let error = prepare_database(&fixture.db, Some(&other))
            .await
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("from schema 1.0.0 to the image's 2.0.0"),
            "{error}"
        );
        assert_eq!(fs::read(&fixture.db).unwrap(), before);

        // Make the write fail, as on a full disk. Within a major version this is not fatal.
        fs::create_dir(fixture.db.with_added_extension("converting")).unwrap();
        prepare_database(&fixture.db, Some(&fixture.new))
            .await
            .unwrap();
        assert_eq!(fs::read(&fixture.db).unwrap(), before);
    }

    #[test]
    fn interface_names_follow_the_log() {
        let records = [
            r#"{"Interface":{"a":{"name":"tap1"},"b":{"name":"tap2"}}}"#,
            r#"{"Interface":{"a":{"ofport":1},"b":null},"Port":{"c":{"name":"bond0"}}}"#,
            r#"{"Interface":{"d":{"name":"tap3"}}}"#,
        ];
        let log = records
            .map(|json| format!("OVSDB JSON {} 0\n{json}\n", json.len() + 1))
            .concat();

        let names = parse_interface_names(log.as_bytes());
        assert_eq!(Vec::from_iter(names), ["tap1", "tap3"]);
        let names = parse_interface_names(log.trim_end().as_bytes());
        assert_eq!(Vec::from_iter(names), ["tap1"]);
    }

    #[test]
    fn versions_compare_by_number() {
        assert!(is_newer_but_compatible("8.10.0", "8.9.1"));
        assert!(!is_newer_but_compatible("8.9.1", "8.10.0"));
        assert!(!is_newer_but_compatible("9.0.0", "8.10.0"));
        assert!(!is_newer_but_compatible("nonsense", "8.10.0"));
    }

    #[test]
    fn fuzz_database_log() {
        let seeds =
            ["OVSDB JSON 35 0\n{\"Interface\":{\"1\":{\"name\":\"eth1\"}}}OVSDB JSON 2 0\n{}"];
        test_support::fuzz::fuzz(&seeds, |log| !parse_interface_names(log).is_empty());
    }
}
