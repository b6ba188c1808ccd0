//! Bounds what the entities of an XML file expand to, before it is parsed: the parser limits only their nesting.

use std::collections::BTreeMap;

const MAX_DECLARATIONS: usize = 256;
/// The XML parser's limit on nested entities.
const MAX_DEPTH: usize = 10;

/// The replacement texts of each XML entity name. A declaration in a comment counts too, so there can be several.
type Declared<'a> = BTreeMap<&'a str, Vec<&'a str>>;

/// Returns how much of `limit_bytes` remains after expanding all XML entity references in `text`, or `None` if they exceed
/// it. `external` has the texts of external entities by URI.
pub(super) fn left_after_expansion(
    text: &str,
    external: &BTreeMap<String, String>,
    limit_bytes: usize,
) -> Option<usize> {
    let mut declared = Declared::new();
    for (count, (at, keyword)) in text.match_indices("<!ENTITY").enumerate() {
        if count == MAX_DECLARATIONS {
            return None;
        }
        if let Some((name, value)) = declaration(&text[at + keyword.len()..], external) {
            declared.entry(name).or_default().push(value);
        }
    }
    expand(text, &declared, 0, limit_bytes)
}

/// Parses the rest of an XML entity declaration from `rest`, and returns the entity's name and replacement text.
fn declaration<'a>(rest: &'a str, external: &'a BTreeMap<String, String>) -> Option<(&'a str, &'a str)> {
    let (name, rest) = rest.trim_ascii_start().split_once(|c: char| c.is_ascii_whitespace())?;
    let rest = rest.trim_ascii_start();
    let uri = if let Some(rest) = rest.strip_prefix("SYSTEM") {
        literal(rest)?.0
    } else if let Some(rest) = rest.strip_prefix("PUBLIC") {
        literal(literal(rest)?.1)?.0
    } else {
        return Some((name, literal(rest)?.0));
    };
    Some((name, external.get(uri)?.as_str()))
}

/// Splits the input into the quoted string at its start and the text after that string.
fn literal(text: &str) -> Option<(&str, &str)> {
    ['"', '\''].into_iter().find_map(|quote| text.trim_ascii_start().strip_prefix(quote)?.split_once(quote))
}

fn expand(text: &str, declared: &Declared<'_>, depth: usize, mut left_bytes: usize) -> Option<usize> {
    let names = text.split('&').skip(1).filter_map(|rest| Some(rest.split_once(';')?.0));
    for value in names.filter_map(|name| declared.get(name)).flatten() {
        left_bytes = left_bytes.checked_sub(value.len() + 1).filter(|_| depth < MAX_DEPTH)?;
        left_bytes = expand(value, declared, depth + 1, left_bytes)?;
    }
    Some(left_bytes)
}
