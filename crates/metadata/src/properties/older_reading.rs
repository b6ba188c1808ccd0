//! How weir 0.2.0 and older read the text of a properties file. Each function takes text that was read as ISO 8859-1.

/// The characters that Windows-1252 assigns to the bytes 0x80 to 0x9F.
const WINDOWS_1252: &str = "€\u{81}‚ƒ„…†‡ˆ‰Š‹Œ\u{8d}Ž\u{8f}\u{90}‘’“”•–—˜™š›œ\u{9d}žŸ";

/// Returns `text` as weir 0.2.0 and older read it from a properties file without a byte order mark.
pub fn in_1252(text: &str) -> String {
    let mapped = |c: char| (c as usize).checked_sub(0x80).and_then(|it| WINDOWS_1252.chars().nth(it));
    text.chars().map(|c| mapped(c).unwrap_or(c)).collect()
}

/// Returns `text` as weir 0.2.0 and older read it from a properties file with a byte order mark, or `None` if its bytes are
/// not UTF-8.
pub fn in_utf_8(text: &str) -> Option<String> {
    let bytes: Option<Vec<u8>> = text.chars().map(|c| u8::try_from(c).ok()).collect();
    String::from_utf8(bytes?).ok()
}
