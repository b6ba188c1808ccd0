//! Reads the names of threads and of their classes, and decodes Java's strings and class names.
//!
//! It does not use the object graph, so that threads have their names even if there is no space for that.

use std::collections::HashMap;
use std::io;

use super::classes::Classes;
use super::collect::Span;
use super::ids::IdMap;
use super::natives::ThreadObject;
use super::pass::Pass;
use crate::hprof::{FieldType, Part, Reading, Visitor};
use crate::secrets::readable_name;

/// The most bytes that are read of one name.
const MAX_NAME_BYTES: usize = 512;

/// Keeps the beginning of the wanted objects and symbols, by id.
struct Lookup<'a> {
    wanted: &'a IdMap,
    found: HashMap<u64, Found>,
    names: HashMap<u64, String>,
    array: u64,
}

enum Found {
    /// The id of the class, and the fields.
    Instance(u64, Vec<u8>),
    Array(FieldType, Vec<u8>),
}

impl Visitor for Lookup<'_> {
    fn utf8(&mut self, id: u64, bytes: &[u8]) {
        if self.wanted.get(id).is_some() {
            self.names
                .insert(id, printable(&String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_NAME_BYTES)])));
        }
    }

    #[inline(always)]
    fn instance(&mut self, _at: u64, id: u64, class: u64, fields: &[u8]) {
        if self.wanted.get(id).is_some() {
            self.found
                .insert(id, Found::Instance(class, fields[..fields.len().min(MAX_NAME_BYTES)].to_vec()));
        }
    }

    #[inline(always)]
    fn primitive_array(&mut self, _at: u64, id: u64, kind: FieldType, _count: u32) -> Reading {
        if self.wanted.get(id).is_none() {
            return Reading::Skip;
        }
        self.array = id;
        self.found.insert(id, Found::Array(kind, Vec::new()));
        Reading::Show
    }

    fn primitives(&mut self, bytes: &[u8]) {
        if let Some(Found::Array(_, kept)) = self.found.get_mut(&self.array) {
            kept.extend(bytes.iter().take(MAX_NAME_BYTES - kept.len()));
        }
    }
}

/// The name of each thread, unless the dump is redacted, and the name of its class. One pass reads the strings, and another
/// their characters. Both read only the parts that may have them.
pub(super) fn thread_names(
    pass: &Pass<'_>,
    parts: &[(Part, Span)],
    classes: &Classes,
    threads: &[ThreadObject],
) -> io::Result<Vec<(Option<String>, String)>> {
    let symbol = |thread: &ThreadObject| classes.list[thread.class as usize].name;
    let mut ids: Vec<_> = threads.iter().flat_map(|thread| [thread.name, symbol(thread)]).collect();
    let (mut found, mut names) = (HashMap::new(), HashMap::new());
    let value = |found: &Found, name| match found {
        Found::Instance(class, fields) => {
            classes.value(classes.index(*class)?, fields, "java/lang/String", name)
        }
        Found::Array(..) => None,
    };
    for _ in 0..2 {
        ids.sort_unstable();
        let mut wanted = IdMap::default();
        ids.iter().for_each(|id| wanted.insert(*id, 0));
        let parts: Vec<_> =
            parts.iter().filter(|(_, span)| span.has_any(&ids)).map(|(part, _)| *part).collect();
        let make = || Lookup { wanted: &wanted, found: HashMap::new(), names: HashMap::new(), array: 0 };
        for lookup in pass.run(&parts, make)?.0 {
            found.extend(lookup.found);
            names.extend(lookup.names);
        }
        ids = found.values().filter_map(|string| value(string, "value")).map(i64::cast_unsigned).collect();
    }
    let name = |thread: &ThreadObject| {
        let string = found.get(&thread.name)?;
        // Up to JDK 8, a name may be an array itself.
        match value(string, "value").map_or(Some(string), |array| found.get(&array.cast_unsigned()))? {
            Found::Array(kind, bytes) => readable_name(&decode(*kind, bytes, value(string, "coder"))),
            Found::Instance(..) => None,
        }
    };
    let class = |thread| java_name(names.get(&symbol(thread)).map_or("?", String::as_str));
    Ok(threads.iter().map(|thread| (name(thread), class(thread))).collect())
}

/// Replaces control characters, so that the text is safe for a terminal.
pub(crate) fn printable(text: &str) -> String {
    text.replace(char::is_control, "\u{fffd}")
}

/// Converts a JVM class name to source form: `[Ljava/lang/String;` becomes `java.lang.String[]`.
pub(crate) fn java_name(symbol: &str) -> String {
    let dimensions = symbol.bytes().take_while(|byte| *byte == b'[').count();
    let element = symbol.get(dimensions..).unwrap_or_default();
    let element = match (dimensions, element) {
        (0, name) => name,
        (_, "Z") => "boolean",
        (_, "B") => "byte",
        (_, "C") => "char",
        (_, "S") => "short",
        (_, "I") => "int",
        (_, "J") => "long",
        (_, "F") => "float",
        (_, "D") => "double",
        (_, name) => name.strip_prefix('L').and_then(|name| name.strip_suffix(';')).unwrap_or(name),
    };
    element.replace('/', ".") + &"[]".repeat(dimensions)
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
    fn names_of_classes_read_as_in_java() {
        let names = ["java/lang/Thread", "[[Ljava/lang/String;", "[B", "["].map(java_name);
        assert_eq!(names, ["java.lang.Thread", "java.lang.String[][]", "byte[]", "[]"]);
    }

    #[test]
    fn texts_of_every_jdk_are_decoded_and_cannot_command_a_terminal() {
        assert_eq!(decode(FieldType::Char, &[0, b'a', 0x4e, 0x2d], None), "a中");
        assert_eq!(decode(FieldType::Byte, &[b'a', 0xe9], Some(0)), "aé");
        assert_eq!(decode(FieldType::Byte, &[b'a', 0, 0x2d, 0x4e], Some(1)), "a中");
        assert_eq!(decode(FieldType::Byte, b"\x1b[2J", Some(0)), "\u{fffd}[2J");
        assert_eq!(decode(FieldType::Char, &[0xd8, 0, 0], None), "\u{fffd}");
    }
}
