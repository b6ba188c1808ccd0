//! Keeps a node on the directories that weir 0.2.0 and older created for a path outside ASCII.
//!
//! Those versions read a properties file as Windows-1252, or as UTF-8 after a byte order mark. Read as ISO 8859-1, the same
//! file names another directory, and the node would start empty.

use std::path::Path;

use weir_metadata::properties::older_reading::{in_1252, in_utf_8};
use weir_metadata::properties::{Note, NoteLevel, Origin, PropertySet, keys};

/// Replaces each unformatted directory named in the properties file by the path that weir 0.2.0 would have decoded, if that
/// directory is formatted.
pub(super) fn keep(properties: &mut PropertySet) -> Vec<Note> {
    let mut notes = Vec::new();
    for name in [keys::LOG_DIRS.name, keys::LOG_DIR.name, keys::METADATA_LOG_DIR.name] {
        let setting = properties.get(name).filter(|it| matches!(it.origin, Origin::File(_)));
        let Some(setting) = setting.filter(|it| !it.value.is_ascii()).cloned() else { continue };
        let dirs = setting.value.split(',').map(weir_protocol::java::trim).map(|dir| {
            let Some(older) = older_spelling(dir) else { return dir.to_owned() };
            let text = format!(
                "using {older:?}, which has the data; Kafka would read this path as {dir:?}. Write the path with \\uXXXX \
                 escapes, so that both use the same directory"
            );
            notes.push(Note { level: NoteLevel::Warning, property: name.to_owned(), text });
            older
        });
        properties.insert(name, &Vec::from_iter(dirs).join(","), setting.origin);
    }
    notes
}

fn older_spelling(dir: &str) -> Option<String> {
    let is_formatted = |dir: &str| Path::new(dir).join("meta.properties").exists();
    if is_formatted(dir) {
        return None;
    }
    let spellings = [Some(in_1252(dir)), in_utf_8(dir)];
    spellings.into_iter().flatten().map(|it| it.trim().to_owned()).find(|it| is_formatted(it))
}

/// Decodes the remote store's URL in `file` as the older versions did. Kafka has no such property, so there
/// is no Kafka behaviour to match.
pub(super) fn keep_store(properties: &mut PropertySet, file: &[u8]) {
    let name = keys::REMOTE_LOG_STORAGE_URL.name;
    let Some(setting) = properties.get(name).filter(|it| !it.value.is_ascii()).cloned() else { return };
    let has_mark = file.starts_with(b"\xef\xbb\xbf");
    let older = if has_mark { in_utf_8(&setting.value) } else { Some(in_1252(&setting.value)) };
    if let Some(older) = older {
        properties.insert(name, older.trim(), setting.origin);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remote_store_stays_where_it_was() {
        let name = keys::REMOTE_LOG_STORAGE_URL.name;
        for (mark, written, expected) in [
            ("", "s3://b/\u{dc}", "s3://b/\u{c3}\u{153}"),
            ("\u{feff}", "s3://b/\u{e9}", "s3://b/\u{e9}"),
            ("\u{feff}", "s3://b/\\u00e9", "s3://b/\u{e9}"),
        ] {
            let file = format!("{mark}{name}={written}");
            let mut properties = PropertySet::parse(file.as_bytes()).unwrap();
            keep_store(&mut properties, file.as_bytes());
            assert_eq!(properties.get(name).unwrap().value, expected);
        }
    }
}
