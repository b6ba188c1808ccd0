//! Parses property text as Java does, where Rust or the properties parser would differ. Input is untrusted.

pub(super) use weir_protocol::java::trim;

/// The code point of the digit zero in each script whose decimal digits Java's `Character.digit(char, 10)` accepts.
const ZEROS: [u32; 37] = [
    0x30, 0x660, 0x6f0, 0x7c0, 0x966, 0x9e6, 0xa66, 0xae6, 0xb66, 0xbe6, 0xc66, 0xce6, 0xd66, 0xde6, 0xe50,
    0xed0, 0xf20, 0x1040, 0x1090, 0x17e0, 0x1810, 0x1946, 0x19d0, 0x1a80, 0x1a90, 0x1b50, 0x1bb0, 0x1c40,
    0x1c50, 0xa620, 0xa8d0, 0xa900, 0xa9d0, 0xa9f0, 0xaa50, 0xabf0, 0xff10,
];

/// The elements of a list, split at `\s*,\s*`.
pub(super) fn split_list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(|element| element.trim_matches(|c| matches!(c, ' ' | '\t'..='\r')))
}

/// `Long.parseLong`, which also takes the digits of other scripts, such as full-width ones. Kafka's controller stores
/// such a config as it was typed, and a broker must apply the same value.
pub(super) fn parse_long(text: &str) -> Option<i64> {
    let in_ascii = |c: char| {
        ZEROS.iter().find_map(|zero| char::from_digit(u32::from(c).checked_sub(*zero)?, 10)).unwrap_or(c)
    };
    text.parse().or_else(|_| String::from_iter(text.chars().map(in_ascii)).parse()).ok()
}

/// `Double.parseDouble` for decimal numbers. An infinite value becomes the largest finite one, and NaN is refused.
pub(super) fn parse_double(text: &str) -> Option<f64> {
    let is_numeric = |it: &&str| it.ends_with(|c: char| c.is_ascii_digit() || c == '.');
    let number = match text {
        "Infinity" | "+Infinity" | "-Infinity" => text,
        _ => Some(text.strip_suffix(['d', 'D', 'f', 'F']).unwrap_or(text)).filter(is_numeric)?,
    };
    number.parse::<f64>().ok().map(|number| number.clamp(f64::MIN, f64::MAX))
}
