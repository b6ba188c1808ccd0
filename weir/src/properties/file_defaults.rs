//! Keeps the address and the directory of a server without a file when a file does not set them.
//!
//! Kafka's defaults are all interfaces and a directory in `/tmp`. They still apply in the images, which have a network and a
//! `/tmp` of their own.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use weir_metadata::properties::{Note, NoteLevel, Origin, PropertySet, keys};
use weir_storage::log_dir::META_PROPERTIES;

use super::environment::{row, written_as};

const LISTENERS: &str = "listeners";

pub(super) fn kafkas_log_dir() -> &'static str {
    row(keys::LOG_DIR.name).and_then(|row| row.default).unwrap_or_default()
}

pub(super) fn own_log_dir() -> String {
    PropertySet::embedded().get(keys::LOG_DIRS.name).map(|it| it.value.clone()).unwrap_or_default()
}

/// Sets `listeners` and `log.dirs` if `properties` lack them, and returns what to say about that.
///
/// # Errors
/// Only the operator can tell whether the data in Kafka's default directory is this node's.
pub(super) fn add(properties: &mut PropertySet) -> Result<Vec<Note>, String> {
    let mut notes = Vec::new();
    if matches!(std::env::var("WEIR_DEPLOYMENT").as_deref(), Ok("image" | "chart" | "strimzi")) {
        return Ok(notes);
    }
    let mut note = |level, name: &str, text| notes.push(Note { level, property: name.to_owned(), text });
    if let Some(own) = PropertySet::embedded().get(LISTENERS).filter(|_| properties.get(LISTENERS).is_none())
    {
        properties.insert(LISTENERS, &own.value, Origin::Embedded);
        let level = if properties.get("advertised.listeners").is_some() {
            NoteLevel::Warning
        } else {
            NoteLevel::Info
        };
        note(level, LISTENERS, format!("not set, so only this machine can connect, at {}", own.value));
    }
    let name = keys::LOG_DIRS.name;
    if written_as(properties, name).is_none() {
        let (kafkas, own) = (kafkas_log_dir(), own_log_dir());
        if has_the_data(kafkas, &own)? {
            let text = format!(
                "not set, and {kafkas} has data, so it stays in use. A reboot may delete it: move it, and set {name}"
            );
            note(NoteLevel::Warning, name, text);
        } else {
            properties.insert(name, &own, Origin::Embedded);
            note(NoteLevel::Info, name, format!("not set, so the data is in {own}"));
        }
    }
    Ok(notes)
}

fn has_the_data(kafkas: &str, own: &str) -> Result<bool, String> {
    let formatted = |dir: &str| Path::new(dir).join(META_PROPERTIES).symlink_metadata();
    let doubt = match formatted(kafkas) {
        Err(error) if error.kind() != std::io::ErrorKind::PermissionDenied => return Ok(false),
        _ if formatted(own).is_ok() => format!("both {kafkas} and {own} have data"),
        Ok(file) if file.uid() == rustix::process::geteuid().as_raw() => return Ok(true),
        // Anybody can create that directory, and could then read what is written to it.
        _ => format!("{kafkas} belongs to another user"),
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
