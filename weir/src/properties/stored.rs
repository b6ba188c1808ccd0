//! Compares environment variables with the data on disk, so that none of them strands or deletes it unnoticed.
//!
//! The first release of weir ignored the variables. A server that it formatted may have run with any of them set.

use std::path::{Path, PathBuf};
use std::slice;

use weir_metadata::properties::{BrokerConfig, Note, NoteLevel, Value, keys};
use weir_storage::log_dir::META_PROPERTIES;
use weir_storage::{DirName, MetaProperties, parse_dir_name};

use super::environment::{Variable, row};
use crate::commands::connection::read_text;

/// The text with which weir's first release began `meta.properties`. Kafka and later releases of weir write two comment
/// lines.
const FIRST_RELEASE_HEADER: &[u8] = b"#\ncluster.id=";
/// Where the apache/kafka, Confluent and Bitnami images keep their data while nothing sets `log.dirs`.
pub(super) const IMAGE_DIRS: [&str; 4] =
    ["/tmp/kraft-combined-logs", "/tmp/kafka-logs", "/var/lib/kafka/data", "/bitnami/kafka/data"];
/// The properties that identify the data's owner and the location of its metadata. If one of them changed, startup would be
/// refused.
const IDENTITY: [&str; 7] = [
    keys::NODE_ID.name,
    keys::BROKER_ID.name,
    keys::PROCESS_ROLES.name,
    keys::CONTROLLER_QUORUM_VOTERS.name,
    keys::CONTROLLER_QUORUM_BOOTSTRAP_SERVERS.name,
    keys::ZOOKEEPER_CONNECT.name,
    keys::METADATA_LOG_DIR.name,
];

fn has_topics(dir: &Path) -> bool {
    let mut names = dir.read_dir().into_iter().flatten().flatten().map(|entry| entry.file_name());
    names.any(|name| {
        matches!(parse_dir_name(&name.to_string_lossy()), DirName::Partition(it) if it.topic() != "__cluster_metadata")
    })
}

fn real(dir: &str) -> PathBuf {
    Path::new(dir).canonicalize().unwrap_or_else(|_| PathBuf::from(dir))
}

fn meta_properties(dir: &str) -> Option<Vec<u8>> {
    read_text(&Path::new(dir).join(META_PROPERTIES), 1 << 20).ok().map(String::into_bytes)
}

fn not_applied(variable: &Variable, reason: &str) -> Note {
    let text = format!("the environment variable {} is NOT applied: {reason}", variable.name);
    Note { level: NoteLevel::Warning, property: variable.property.clone(), text }
}

fn is_of_first_release(dir: &str) -> bool {
    meta_properties(dir).is_some_and(|bytes| bytes.starts_with(FIRST_RELEASE_HEADER))
}

/// Removes the variables that name log directories if the first release stored topics in `default` instead.
///
/// # Errors
/// Both places hold topics, so only the operator can choose.
pub(super) fn stay_on_default(default: &str, variables: &mut Vec<Variable>) -> Result<Option<Note>, String> {
    // The variables are sorted by property, so searching from the end finds `log.dirs` if `log.dir` is set too.
    let Some(variable) = variables.iter().rfind(|variable| variable.sets_log_dirs()) else { return Ok(None) };
    let old = real(default);
    let wanted: Vec<PathBuf> = variable.value.split(',').map(|dir| real(dir.trim())).collect();
    if wanted.first() == Some(&old) || !is_of_first_release(default) || !has_topics(&old) {
        return Ok(None);
    }
    let (name, new, shown) = (&variable.name, &variable.value, old.display());
    if wanted.iter().any(|dir| *dir != old && has_topics(dir)) {
        return Err(format!(
            "{name} names {new}, but an earlier version of weir ignored that variable and stored topics in {shown}. Both \
             hold topics: move one away, or choose with --override log.dirs=DIR"
        ));
    }
    let reason = format!(
        "an earlier version of weir ignored it and stored topics in {shown}, so the server stays there. Stop it and move \
         the contents to {new}, or start empty with --override log.dirs={new}"
    );
    let note = not_applied(variable, &reason);
    variables.retain(|variable| !variable.sets_log_dirs());
    Ok(Some(note))
}

/// If weir's first release formatted the log directories, removes the environment variables that would make startup refuse
/// the stored data or delete some of it. `with` builds the configuration with only the given variables, if it is valid.
pub(super) fn protect_first_release(
    variables: &mut Vec<Variable>,
    with: impl Fn(&[Variable]) -> Option<BrokerConfig>,
) -> Vec<Note> {
    let mut notes = Vec::new();
    let dirs = variables.iter().rfind(|variable| variable.sets_log_dirs()).map_or(&[][..], slice::from_ref);
    let Some(before) = with(dirs).filter(|config| is_of_first_release(&config.metadata_log_dir())) else {
        return notes;
    };
    variables.retain(|variable| {
        let property = variable.property.as_str();
        let is_unchanged = || {
            let value = row(property).and_then(|row| row.parse(&variable.value).ok());
            value.is_some() && value.as_ref() == before.value(property)
        };
        let effect = if IDENTITY.contains(&property) && !is_unchanged() {
            "might not open with it"
        } else if with(slice::from_ref(variable)).is_some_and(|after| deletes_more(&before, &after)) {
            "would be deleted sooner"
        } else {
            return true;
        };
        let reason = format!(
            "an earlier version of weir ignored it, and the data it stored {effect}. To apply it, set {property} in the \
             file or with --override"
        );
        notes.push(not_applied(variable, &reason));
        false
    });
    notes
}

/// Whether retention or compaction removes records or offsets under `after` that it keeps under `before`.
fn deletes_more(before: &BrokerConfig, after: &BrokerConfig) -> bool {
    let limits = |config: &BrokerConfig| {
        let ms = (config.get(keys::LOG_RETENTION_MS))
            .or(config.get(keys::LOG_RETENTION_MINUTES).map(|minutes| i64::from(minutes) * 60_000))
            .unwrap_or(i64::from(config.get(keys::LOG_RETENTION_HOURS)) * 3_600_000);
        let bytes = match config.value("log.retention.bytes") {
            Some(Value::Long(bytes)) => *bytes,
            _ => -1,
        };
        // A negative retention limit means unlimited retention.
        [ms, bytes, config.get(keys::OFFSETS_RETENTION_MINUTES).into()]
            .map(|it| u64::try_from(it).unwrap_or(u64::MAX))
    };
    let policies = before.get(keys::LOG_CLEANUP_POLICY);
    limits(after).into_iter().zip(limits(before)).any(|(after, before)| after < before)
        || after.get(keys::LOG_CLEANUP_POLICY).iter().any(|policy| !policies.contains(policy))
}

/// Returns a warning if a standalone server ignores the cluster id in the environment variable `variable`, because its data
/// already has another id. That id may have been chosen at random.
pub(super) fn check_cluster_id(config: &BrokerConfig, variable: &Variable) -> Option<Note> {
    let bytes = meta_properties(&config.metadata_log_dir())?;
    let stored = MetaProperties::parse(&bytes, Path::new(META_PROPERTIES)).ok()?.cluster_id;
    let note = not_applied(variable, &format!("the data belongs to cluster {stored:?}, and keeps that id"));
    (!config.is_cluster_member() && config.get(keys::CLUSTER_ID) != Some(stored)).then_some(note)
}

/// Returns a warning for each directory in `candidates` that holds topics but is not a configured log directory. Each
/// candidate is a path and its description.
pub(super) fn warn_of_unused_directories(
    config: &BrokerConfig,
    candidates: &[(String, String)],
) -> Vec<Note> {
    let mut seen: Vec<PathBuf> = config.log_dirs().iter().map(|dir| real(dir)).collect();
    let mut notes = Vec::new();
    for (dir, what) in candidates {
        let dir = real(dir);
        if !seen.contains(&dir) && has_topics(&dir) {
            let text = format!(
                "{0} ({what}) holds topics that this server does NOT serve; to serve them, write --override log.dirs={0}",
                dir.display()
            );
            notes.push(Note { level: NoteLevel::Warning, property: keys::LOG_DIRS.name.to_owned(), text });
            seen.push(dir);
        }
    }
    notes
}
