//! Functions of Java and of Kafka's Java code whose results clients and brokers must reproduce exactly. Input is untrusted.

use std::time::Duration;

use encoding_rs::mem::decode_latin1;
use encoding_rs::{Encoding, UTF_8};
use jiff::SpanRelativeTo;
use jiff::fmt::temporal::SpanParser;

/// Parses an ISO 8601 duration that is not negative, such as `P1DT12H` or `PT0.5S`. Like `Duration.parse`, it refuses months and years.
pub fn parse_duration(text: &str) -> Option<Duration> {
    let span = SpanParser::new().parse_span(text).ok()?;
    span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?.try_into().ok()
}

/// Trims like Java's `String.trim`. Rust's `trim` also removes Unicode white space, and would give another name or path than
/// Kafka's.
pub fn trim(text: &str) -> &str {
    text.trim_matches(|c| c <= ' ')
}

/// MurmurHash2 with Kafka's seed, as `Utils.murmur2` computes it.
pub fn murmur2(bytes: &[u8]) -> u32 {
    const M: u32 = 0x5bd1_e995;
    let mut hash = 0x9747_b28c ^ bytes.len() as u32;
    let (words, tail) = bytes.as_chunks::<4>();
    for word in words {
        let word = u32::from_le_bytes(*word).wrapping_mul(M);
        hash = hash.wrapping_mul(M) ^ (word ^ word >> 24).wrapping_mul(M);
    }
    if !tail.is_empty() {
        let word = tail.iter().rev().fold(0, |word, byte| word << 8 | u32::from(*byte));
        hash = (hash ^ word).wrapping_mul(M);
    }
    hash = (hash ^ hash >> 13).wrapping_mul(M);
    hash ^ hash >> 15
}

/// Rewrites a properties file so that the `java-properties` crate reads it as `Properties.load` does, with the same line numbers.
///
/// The parser has no ISO 8859-1, so the result is UTF-8 with a byte order mark. The parser would also refuse surrogate
/// pairs and a `\u` in a comment, strip more from a continued line, and lose a last line that ends with a backslash.
pub fn rewrite_properties(bytes: &[u8]) -> String {
    // Java reads no byte order mark. After that of UTF-8, the bytes keep Java's meaning, so that a password stays the same.
    let text = match Encoding::for_bom(bytes).unwrap_or((UTF_8, 0)) {
        (encoding, mark_bytes) if encoding == UTF_8 => decode_latin1(&bytes[mark_bytes..]),
        (encoding, _) => encoding.decode(bytes).0,
    };
    let text = text.replace("\r\n", "\n");
    let (mut rewritten, mut is_continued) = (String::from('\u{feff}'), false);
    for line in text.split(['\r', '\n']) {
        let mut rest = line.trim_start_matches([' ', '\t', '\x0c']);
        if !is_continued && (rest.starts_with(['#', '!']) || rest == "\\") {
            rest = "";
        } else if rest.starts_with(char::is_whitespace) {
            rewritten.push('\\');
        }
        is_continued = false;
        while let Some((before, after)) = rest.split_once('\\') {
            rewritten.push_str(before);
            let mut following = after.chars();
            let escaped = following.next();
            is_continued = escaped.is_none();
            rest = following.as_str();
            match surrogate_pair(after) {
                Some((character, following)) => {
                    rewritten.push(character);
                    rest = following;
                }
                None => rewritten.extend(['\\'].into_iter().chain(escaped)),
            }
        }
        rewritten.extend([rest, "\n"]);
    }
    rewritten
}

/// Decodes an escaped surrogate pair such as `uD83D\uDE00` at the start of the text. Returns the character and the remaining
/// text.
fn surrogate_pair(text: &str) -> Option<(char, &str)> {
    let unit = |digits: &str| u16::from_str_radix(digits, 16).ok();
    let (high, rest) = text.strip_prefix('u')?.split_at_checked(4)?;
    let (low, rest) = rest.strip_prefix("\\u")?.split_at_checked(4)?;
    let character = char::decode_utf16([unit(high)?, unit(low)?]).next()?.ok()?;
    (character.len_utf16() == 2).then_some((character, rest))
}
