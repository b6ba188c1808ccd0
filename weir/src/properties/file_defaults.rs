//! Keeps the address and the directory of a server without a file when a file does not set them.
//!
//! Kafka's defaults are all interfaces and a directory in `/tmp`. An image has a network of its own, so it keeps the first.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use weir_metadata::properties::{Note, NoteLevel, Origin, PropertySet, keys};
use weir_storage::log_dir::META_PROPERTIES;

use super::environment::{row, written_as};

const LISTENERS: &str = "listeners";
/// The properties that show whether other machines need this broker.
const REMOTE_NAMING: [&str; 3] = [
    "advertised.listeners",
    keys::CONTROLLER_QUORUM_VOTERS.name,
    keys::CONTROLLER_QUORUM_BOOTSTRAP_SERVERS.name,
];

fn names_another_host(properties: &PropertySet, name: &str) -> bool {
    let addresses = properties.get(name).into_iter().flat_map(|it| it.value.split(','));
    addresses.filter_map(|it| it.trim().rsplit_once(':')?.0.rsplit(['/', '@']).next()).any(|host| {
        let address = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
        !host.eq_ignore_ascii_case("localhost") && !address.is_ok_and(|it| it.is_loopback())
    })
}

pub(super) fn kafkas_log_dir() -> &'static str {
    row(keys::LOG_DIR.name).and_then(|row| row.default).unwrap_or_default()
}

pub(super) fn own_log_dir() -> String {
    PropertySet::embedded().get(keys::LOG_DIRS.name).map(|it| it.value.clone()).unwrap_or_default()
}

/// Sets `listeners` and `log.dirs` if `properties` lack them, and returns what to say about that.
///
/// # Errors
/// Other machines need the broker, or only the operator can tell whether the data in Kafka's default directory is this node's.
pub(super) fn add(properties: &mut PropertySet, file: &Path) -> Result<Vec<Note>, String> {
    let mut notes = Vec::new();
    if matches!(std::env::var("WEIR_DEPLOYMENT").as_deref(), Ok("image" | "chart" | "strimzi")) {
        // The working directory is the image's volume. Kafka's directory exists only if it is mounted, or has been in use.
        if written_as(properties, keys::LOG_DIRS.name).is_none() && !Path::new(kafkas_log_dir()).exists() {
            properties.insert(keys::LOG_DIRS.name, &own_log_dir(), Origin::Embedded);
        }
        return Ok(notes);
    }
    let mut note = |level, name: &str, text| notes.push(Note { level, property: name.to_owned(), text });
    if let Some(own) = PropertySet::embedded().get(LISTENERS).filter(|_| properties.get(LISTENERS).is_none())
    {
        if let Some(name) = REMOTE_NAMING.into_iter().find(|name| names_another_host(properties, name)) {
            return Err(format!(
                "listeners is not set, so only this machine could connect, but {name} names another address; write the line \
                 `listeners=PLAINTEXT://:9092` for all interfaces, or `listeners={}`",
                own.value
            ));
        }
        properties.insert(LISTENERS, &own.value, Origin::Embedded);
        note(
            NoteLevel::Info,
            LISTENERS,
            format!("not set, so only this machine can connect, at {}", own.value),
        );
    }
    let name = keys::LOG_DIRS.name;
    if written_as(properties, name).is_none() {
        // Beside the file, so that a server that is started from another working directory finds its data.
        let own: PathBuf = file.parent().unwrap_or(Path::new("")).join(own_log_dir()).components().collect();
        let shown = std::path::absolute(&own).unwrap_or_else(|_| own.clone());
        let (kafkas, own) = (kafkas_log_dir(), own.display().to_string());
        if has_the_data(kafkas, &own)? {
            let text = format!(
                "not set, and {kafkas} has data, so it stays in use. A reboot may delete it: move it, and set {name}"
            );
            note(NoteLevel::Warning, name, text);
        } else {
            properties.insert(name, &own, Origin::Embedded);
            note(NoteLevel::Info, name, format!("not set, so the data is in {}", shown.display()));
        }
    }
    Ok(notes)
}

fn has_the_data(kafkas: &str, own: &str) -> Result<bool, String> {
    // A cleaner of `/tmp` removes the files that never change first.
    let data = |dir: &str| {
        let of = |name| Path::new(dir).join(name).symlink_metadata();
        of(META_PROPERTIES).or_else(|_| of("__cluster_metadata-0"))
    };
    let is_ours = |it: &std::fs::Metadata| it.uid() == rustix::process::geteuid().as_raw();
    let doubt = match (data(kafkas), data(own).is_ok()) {
        (Err(error), _) if error.kind() != std::io::ErrorKind::PermissionDenied => return Ok(false),
        (Ok(it), false) if is_ours(&it) => return Ok(true),
        (Ok(it), true) if is_ours(&it) => format!("both {kafkas} and {own} have data"),
        (_, true) => return Ok(false),
        // Anybody can create that directory, and could then read what is written to it.
        (_, false) => format!("{kafkas} belongs to another user"),
    };
    Err(format!("log.dirs is not set, and {doubt}; write the line `log.dirs={kafkas}` or `log.dirs={own}`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kafkas_directory_is_used_only_if_it_alone_has_data() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [kafkas, own] = dirs.each_ref().map(|it| it.path().to_str().unwrap());
        assert_eq!(has_the_data(kafkas, own), Ok(false));
        std::fs::write(dirs[0].path().join(META_PROPERTIES), "").unwrap();
        assert_eq!(has_the_data(kafkas, own), Ok(true));
        std::fs::write(dirs[1].path().join(META_PROPERTIES), "").unwrap();
        assert!(has_the_data(kafkas, own).unwrap_err().contains(&format!("`log.dirs={kafkas}`")));
    }
}
