//! Reconstructs the text of Java objects in a heap dump: `String` in every JDK's layout, `File`, `Path` and char arrays.

use std::collections::{HashMap, HashSet};

use crate::hprof::FieldType;

use super::classes::{Classes, Kind};
use super::search::Found;
use super::symbols::printable;

/// The result of looking up a Java string among the objects that were read so far.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TextLookup {
    Known(String),
    /// The string is incomplete until the object with this id has been read.
    Ask(u64),
    /// The dump does not contain the string.
    Missing,
}

/// The objects that make up Java strings: those read from the dump so far, and the ids that were requested.
#[derive(Debug, Default)]
pub(crate) struct Texts {
    pub(crate) found: HashMap<u64, Found>,
    pub(crate) asked: HashSet<u64>,
}

impl Texts {
    fn ask(&self, id: u64) -> TextLookup {
        if id == 0 || self.asked.contains(&id) { TextLookup::Missing } else { TextLookup::Ask(id) }
    }

    /// Returns the kind of the heap object with this id, or `None` if no such object was found in the dump.
    pub(crate) fn kind(&self, classes: &Classes, id: u64) -> Option<Kind> {
        match self.found.get(&id)? {
            Found::Object(class, _) => {
                classes.layout(classes.list.get(*class)?.id).map(|(_, layout)| layout.kind)
            }
            Found::Array(..) => Some(Kind::Other),
        }
    }

    /// Looks up the text that the Java object `id` holds, such as a string's characters or a file's path.
    pub(crate) fn text(&self, classes: &Classes, id: u64) -> TextLookup {
        self.text_within(classes, id, 3)
    }

    fn text_within(&self, classes: &Classes, id: u64, depth: u32) -> TextLookup {
        let Some(found) = self.found.get(&id) else { return self.ask(id) };
        let (class, fields) = match found {
            Found::Array(kind, bytes) => return TextLookup::Known(decode(*kind, bytes, None)),
            Found::Object(class, fields) => (*class, fields),
        };
        if depth == 0 {
            return TextLookup::Missing;
        }
        let value = |declared_by: &str, name: &str| classes.value(class, fields, declared_by, name);
        match self.kind(classes, id) {
            Some(Kind::String) => {
                let Some(array) = value("java/lang/String", "value") else { return TextLookup::Missing };
                let array = array.cast_unsigned();
                let Some(Found::Array(kind, bytes)) = self.found.get(&array) else { return self.ask(array) };
                let part = (value("java/lang/String", "offset"), value("java/lang/String", "count"));
                // In JDK 6 and earlier, several strings could share one character array, so take only the part that `offset`
                // and `count` select.
                let bytes = match part {
                    (Some(offset), Some(count)) => {
                        let chars = |number: i64| usize::try_from(number).unwrap_or(0).saturating_mul(2);
                        let rest = bytes.get(chars(offset)..).unwrap_or_default();
                        rest.get(..chars(count)).unwrap_or(rest)
                    }
                    _ => bytes,
                };
                TextLookup::Known(decode(*kind, bytes, value("java/lang/String", "coder")))
            }
            Some(Kind::File) => match value("java/io/File", "path") {
                Some(path) => self.text_within(classes, path.cast_unsigned(), depth - 1),
                None => TextLookup::Missing,
            },
            Some(Kind::Path) => match value("sun/nio/fs/UnixPath", "path") {
                Some(path) => match self.found.get(&path.cast_unsigned()) {
                    Some(Found::Array(_, bytes)) => {
                        TextLookup::Known(printable(&String::from_utf8_lossy(bytes)))
                    }
                    _ => self.ask(path.cast_unsigned()),
                },
                None => TextLookup::Missing,
            },
            _ => TextLookup::Missing,
        }
    }
}

/// Decodes the array of a Java string. `coder` is a compact string's encoding: 0 for Latin-1, 1 for UTF-16 in the host's
/// byte order.
pub(crate) fn decode(kind: FieldType, bytes: &[u8], coder: Option<i64>) -> String {
    let pairs = |little: bool| -> Vec<u16> {
        let pair = if little { u16::from_le_bytes } else { u16::from_be_bytes };
        bytes.as_chunks().0.iter().copied().map(pair).collect()
    };
    let text = match (kind, coder) {
        // The values of a char array are numbers, which a dump has in big-endian order.
        (FieldType::Char, _) => String::from_utf16_lossy(&pairs(false)),
        (_, Some(1)) => String::from_utf16_lossy(&pairs(true)),
        _ => bytes.iter().map(|byte| char::from(*byte)).collect(),
    };
    printable(&text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_of_every_jdk_are_decoded_and_cannot_command_a_terminal() {
        assert_eq!(decode(FieldType::Char, &[0, b'a', 0x4e, 0x2d], None), "a中");
        assert_eq!(decode(FieldType::Byte, &[b'a', 0xe9], Some(0)), "aé");
        assert_eq!(decode(FieldType::Byte, &[b'a', 0, 0x2d, 0x4e], Some(1)), "a中");
        assert_eq!(decode(FieldType::Byte, b"\x1b[2J", Some(0)), "\u{fffd}[2J");
        assert_eq!(decode(FieldType::Char, &[0xd8, 0, 0], None), "\u{fffd}");
    }
}
