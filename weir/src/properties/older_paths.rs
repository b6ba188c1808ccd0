//! Keeps a node on the directories that weir 0.2.0 and older created for a path outside ASCII.
//!
//! Those versions read a properties file as Windows-1252, or as UTF-8 after a byte order mark. Read as ISO 8859-1, the same
//! file names another directory, and the node would start empty.

use std::path::Path;

use weir_metadata::properties::{Note, NoteLevel, Origin, PropertySet, keys};

/// The bytes 0x80 to 0x9F in Windows-1252.
const WINDOWS_1252: &str = "€\u{81}‚ƒ„…†‡ˆ‰Š‹Œ\u{8d}Ž\u{8f}\u{90}‘’“”•–—˜™š›œ\u{9d}žŸ";

/// Replaces each directory of the file that is not formatted by its older spelling, if that one is.
pub(super) fn keep(properties: &mut PropertySet) -> Vec<Note> {
    let mut notes = Vec::new();
    for name in [keys::LOG_DIRS.name, keys::LOG_DIR.name, keys::METADATA_LOG_DIR.name] {
        let setting = properties.get(name).filter(|it| matches!(it.origin, Origin::File(_)));
        let Some(setting) = setting.filter(|it| !it.value.is_ascii()).cloned() else { continue };
        let dirs = setting.value.split(',').map(|dir| dir.trim_matches(|c| c <= ' ')).map(|dir| {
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
    let in_1252 =
        |c: char| (c as usize).checked_sub(0x80).and_then(|it| WINDOWS_1252.chars().nth(it)).unwrap_or(c);
    let bytes: Option<Vec<u8>> = dir.chars().map(|c| u8::try_from(c).ok()).collect();
    let spellings =
        [Some(dir.chars().map(in_1252).collect()), bytes.and_then(|it| String::from_utf8(it).ok())];
    spellings.into_iter().flatten().map(|it| it.trim().to_owned()).find(|it| is_formatted(it))
}
