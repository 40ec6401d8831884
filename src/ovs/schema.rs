//! The database file of `ovsdb-server`: made when missing, converted when the image brings a newer schema, always
//! under a backup.
//!
//! Both steps write a new file next to the old one and rename it, so that a container killed in the middle leaves
//! either the old database or the new one.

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

use super::run::{RunError, run};

/// Conversion reads and writes a few kilobytes; minutes mean a broken disk.
const TOOL_DEADLINE: Duration = Duration::from_secs(30);
/// The database of `ovs-vswitchd` (ovs-vswitchd.conf.db(5)).
const DATABASE: &str = "Open_vSwitch";
/// Most unreadable files that are kept.
const MOST_BROKEN: usize = 9;

/// Makes the database at `path` usable for the `ovsdb-server` of this image. `schema` names another schema file than
/// the image's default.
///
/// The caller holds the lock of the daemon. Run twice, the second run does nothing.
pub async fn prepare_database(path: &Path, schema: Option<&Path>) -> anyhow::Result<()> {
    let file = path.display();
    if !path.exists() {
        create(path, schema).await?;
        tracing::info!("created {file}");
        return Ok(());
    }
    if let Some(fault) = find_damage(path).await? {
        let aside = move_aside(path)?;
        create(path, schema).await?;
        tracing::error!(
            "{file} cannot be read ({fault}): kept as {}, a new one is made",
            aside.display()
        );
        return Ok(());
    }
    let what = || format!("cannot compare the image's schema with the database {file}");
    if ovsdb_tool("needs-conversion", once(path).chain(schema))
        .await
        .with_context(what)?
        != "yes"
    {
        return Ok(());
    }
    let from = ovsdb_tool("db-version", [path]).await.with_context(what)?;
    let to = ovsdb_tool("schema-version", schema)
        .await
        .with_context(what)?;
    if is_newer_but_compatible(&from, &to) {
        // A conversion back would drop columns that the next image wants.
        tracing::warn!(
            "{file} has schema {from}, this image brings {to}: left as it is, the daemons read the part that they know"
        );
        return Ok(());
    }
    match convert(path, schema, &from, &to).await {
        Ok(backup) => {
            tracing::info!(
                "converted {file} from schema {from} to {to}; the old one is {}",
                backup.display()
            )
        }
        // As on a full disk: the daemons read what is there.
        Err(error) if is_newer_but_compatible(&to, &from) => tracing::error!(
            "the database keeps schema {from} although the image has {to}: {error:#}. The next start of ovsdb-server tries again"
        ),
        Err(error) => return Err(error),
    }
    Ok(())
}

/// The names in the `Interface` table of a database file; `None` if it is missing or damaged.
pub async fn read_interface_names(path: &Path) -> anyhow::Result<Option<BTreeSet<String>>> {
    if !path.exists() || find_damage(path).await?.is_some() {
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

/// Brings the file to the image's schema. Returns the path of its backup.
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
    let fresh = path.with_added_extension("converting");
    // What the tool leaves when it is killed; it would make every later conversion fail.
    remove_leftover(&fresh.with_added_extension("tmp"))?;
    let converted = async {
        fs::copy(path, &fresh)?;
        ovsdb_tool("convert", once(&*fresh).chain(schema)).await?;
        replace(&fresh, path)
    };
    converted.await.inspect_err(|_| drop(remove_leftover(&fresh))).with_context(|| {
        let (file, copy) = (path.display(), backup.display());
        format!("cannot convert {file} from schema {from} to the image's {to} (it is unchanged, its copy is {copy})")
    })?;
    Ok(backup)
}

async fn create(path: &Path, schema: Option<&Path>) -> anyhow::Result<()> {
    let fresh = path.with_added_extension("creating");
    remove_leftover(&fresh)?;
    let created = ovsdb_tool("create", once(&*fresh).chain(schema)).await;
    created.with_context(cannot("create the database", path))?;
    replace(&fresh, path)
}

/// Why the file holds no database for `ovs-vswitchd`. A file that merely ends too early is fine: `ovsdb-server` takes what is
/// whole. A disk that cannot be read is an error, and nothing is moved.
async fn find_damage(path: &Path) -> anyhow::Result<Option<String>> {
    let read = File::open(path).and_then(|mut file| io::copy(&mut file, &mut io::sink()));
    read.with_context(cannot("read", path))?;
    match ovsdb_tool("db-name", [path]).await {
        Ok(name) if name == DATABASE => Ok(None),
        Ok(name) => Ok(Some(format!("it holds the database {name}"))),
        // Its own "no". A tool that was killed says nothing about the file.
        Err(RunError::Failed { status, stderr, .. }) if status.code() == Some(1) => {
            Ok(Some(stderr.into()))
        }
        Err(error) => Err(error).with_context(cannot("read the name of the database", path)),
    }
}

/// Renames the file to the first free `conf.db.broken-N`; the last of these names is used again and again.
fn move_aside(path: &Path) -> anyhow::Result<PathBuf> {
    let name = |number: usize| path.with_added_extension(format!("broken-{number}"));
    let aside = (1..MOST_BROKEN)
        .map(name)
        .find(|name| !name.exists())
        .unwrap_or_else(|| name(MOST_BROKEN));
    replace(path, &aside)?;
    Ok(aside)
}

/// Runs one command of the tool on these files, and returns its answer.
async fn ovsdb_tool(
    command: &str,
    files: impl IntoIterator<Item = &Path>,
) -> Result<String, RunError> {
    let answer = run(
        Command::new("ovsdb-tool").arg(command).args(files),
        TOOL_DEADLINE,
    )
    .await?;
    Ok(answer.trim().to_owned())
}

/// True when the first version is newer and has the same major version: old daemons then read the part that they know.
fn is_newer_but_compatible(version: &str, other: &str) -> bool {
    let parse = |text: &str| {
        text.split('.')
            .map(|part| part.parse().ok())
            .collect::<Option<Vec<u64>>>()
    };
    let (Some(version), Some(other)) = (parse(version), parse(other)) else {
        return false;
    };
    version.first() == other.first() && version > other
}

/// Names what failed on which file.
fn cannot(action: &str, path: &Path) -> impl FnOnce() -> String {
    move || format!("cannot {action} {}", path.display())
}

fn remove_leftover(path: &Path) -> anyhow::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(cannot("remove", path)),
    }
}

fn replace(fresh: &Path, path: &Path) -> anyhow::Result<()> {
    let synced = File::open(fresh).and_then(|file| file.sync_all());
    synced
        .and_then(|()| fs::rename(fresh, path))
        .with_context(cannot("put in place", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A database, and two schemas of which the second one is newer.
    struct Stage {
        folder: tempfile::TempDir,
        db: PathBuf,
        old: PathBuf,
        new: PathBuf,
    }

    impl Stage {
        fn new() -> Self {
            let folder = tempfile::tempdir().unwrap();
            let old = schema(folder.path(), "1.0.0", r#""a":{"type":"string"}"#);
            let new = schema(
                folder.path(),
                "1.1.0",
                r#""a":{"type":"string"},"b":{"type":"string"}"#,
            );
            Self {
                db: folder.path().join("conf.db"),
                old,
                new,
                folder,
            }
        }

        async fn version(&self) -> String {
            ovsdb_tool("db-version", [&*self.db]).await.unwrap()
        }

        /// The files of the database with their content.
        fn files(&self) -> BTreeMap<String, Vec<u8>> {
            let names = fs::read_dir(self.folder.path())
                .unwrap()
                .map(|entry| entry.unwrap().path());
            let files =
                names.filter(|path| path.is_file() && !path.to_string_lossy().contains("~lock~"));
            files
                .map(|path| (path.display().to_string(), fs::read(path).unwrap()))
                .collect()
        }
    }

    fn schema(folder: &Path, version: &str, columns: &str) -> PathBuf {
        let path = folder.join(format!("{version}.ovsschema"));
        let text = format!(
            r#"{{"name":"Open_vSwitch","version":"{version}","tables":{{"Open_vSwitch":{{"isRoot":true,"columns":{{{columns}}}}}}}}}"#
        );
        fs::write(&path, text).unwrap();
        path
    }

    #[tokio::test]
    async fn created_then_kept_then_converted_with_a_backup_then_kept_whatever_a_killed_container_left()
     {
        let stage = Stage::new();
        let (db, old, new) = (&*stage.db, Some(&*stage.old), Some(&*stage.new));
        fs::write(db.with_added_extension("creating"), "half").unwrap();
        prepare_database(db, old).await.unwrap();
        assert_eq!(stage.version().await, "1.0.0");
        let created = stage.files();
        prepare_database(db, old).await.unwrap();
        assert_eq!(stage.files(), created);

        for left in ["converting", "converting.tmp"] {
            fs::write(db.with_added_extension(left), "half").unwrap();
        }
        prepare_database(db, new).await.unwrap();
        assert_eq!(stage.version().await, "1.1.0");
        let converted = stage.files();
        let backup = converted
            .iter()
            .find(|(name, _)| name.contains("conf.db.backup1.0.0-"))
            .unwrap();
        assert_eq!(backup.1, &created[&db.display().to_string()]);
        assert_eq!(converted.len(), created.len() + 1);
        prepare_database(db, new).await.unwrap();
        assert_eq!(stage.files(), converted);
    }

    #[tokio::test]
    async fn field31_a_database_newer_than_the_image_is_left_alone() {
        let stage = Stage::new();
        prepare_database(&stage.db, Some(&stage.new)).await.unwrap();
        let before = stage.files();
        prepare_database(&stage.db, Some(&stage.old)).await.unwrap();
        assert_eq!(stage.files(), before);
    }

    #[tokio::test]
    async fn a_failed_conversion_leaves_the_database_as_it_was_and_within_a_major_version_it_is_used()
     {
        let stage = Stage::new();
        prepare_database(&stage.db, Some(&stage.old)).await.unwrap();
        let row = r#"["Open_vSwitch",{"op":"insert","table":"Open_vSwitch","row":{"a":"text"}}]"#;
        ovsdb_tool("transact", [&*stage.db, Path::new(row)])
            .await
            .unwrap();
        let before = fs::read(&stage.db).unwrap();
        // A text that is to become a number.
        let other = schema(stage.folder.path(), "2.0.0", r#""a":{"type":"integer"}"#);
        let error = prepare_database(&stage.db, Some(&other))
            .await
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("from schema 1.0.0 to the image's 2.0.0"),
            "{error}"
        );
        assert_eq!(fs::read(&stage.db).unwrap(), before);

        // Nothing can be written there, as on a full disk.
        fs::create_dir(stage.db.with_added_extension("converting")).unwrap();
        prepare_database(&stage.db, Some(&stage.new)).await.unwrap();
        assert_eq!(fs::read(&stage.db).unwrap(), before);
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
}
