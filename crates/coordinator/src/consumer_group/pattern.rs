//! Regular expressions of subscriptions, compiled within a bound on memory.
//!
//! The syntax is RE2's. Topic names are ASCII, so Unicode classes, whose size the length of an expression does not bound, are
//! refused.

use regex::bytes::{Regex, RegexBuilder};
use weir_protocol::messages::ErrorCode;

use super::ConsumerError;
use super::member::TopicNames;
use super::outbox::record_charge_bytes;
use crate::charge;

/// The size limit of the regular expression matcher's cache, in bytes.
const CACHE_BYTES: usize = 32 * 1024;

/// The compiled regular expression of a consumer's subscription. It must match a whole topic name.
#[derive(Debug)]
pub struct TopicPattern(Regex);

impl TopicPattern {
    /// The most memory that compiling and using `regex` takes.
    pub fn memory_bytes(regex: &str) -> usize {
        8 * program_bytes(regex) + 768 * regex.len() + 4 * CACHE_BYTES
    }

    /// Compiles an expression. Input is untrusted.
    ///
    /// # Errors
    /// INVALID_REGULAR_EXPRESSION, for wrong syntax or a program above the limit.
    pub fn compile(regex: &str) -> Result<Self, ConsumerError> {
        let build = |text: &str| {
            let mut builder = RegexBuilder::new(text);
            builder
                .unicode(false)
                .octal(true)
                .size_limit(program_bytes(regex))
                .dfa_size_limit(CACHE_BYTES)
                .build()
        };
        let invalid = |reason: &str| {
            let shown = &regex[..regex.floor_char_boundary(256)];
            let message =
                format!("SubscribedTopicRegex `{shown}` is not a valid regular expression: {reason}.");
            ConsumerError::new(ErrorCode::INVALID_REGULAR_EXPRESSION, message)
        };
        let text = unquoted(regex);
        if enables_unicode(&text) {
            return Err(invalid("the flag `u` is not supported"));
        }
        // First compile the expression without anchors, because an invalid one such as `a)(b` would become valid inside the
        // anchoring group.
        let compiled = build(&text).map(drop).and_then(|()| build(&format!("^(?:{text})$")));
        compiled.map(TopicPattern).map_err(|error| {
            let text = error.to_string();
            invalid(
                text.lines().last().unwrap_or_default().trim_start_matches("error: ").trim_end_matches('.'),
            )
        })
    }

    /// Whether the regular expression matches the whole topic name.
    pub fn matches(&self, topic: &str) -> bool {
        self.0.is_match(topic.as_bytes())
    }
}

fn program_bytes(regex: &str) -> usize {
    48 * 1024 + 64 * regex.len()
}

/// Whether a group of flags, such as `(?iu)`, names `u`. RE2 has no such flag.
fn enables_unicode(regex: &str) -> bool {
    let names_it = |rest: &str| rest.bytes().take_while(u8::is_ascii_alphabetic).any(|flag| flag == b'u');
    regex.split("(?").skip(1).any(names_it)
}

/// Replaces `\Q..\E`, which Java's `Pattern.quote` writes, by escaped text.
fn unquoted(regex: &str) -> String {
    let mut text = String::with_capacity(regex.len());
    let mut chars = regex.chars();
    while let Some(next) = chars.next() {
        if next != '\\' {
            text.push(next);
        } else if let Some(quoted) = chars.as_str().strip_prefix('Q') {
            let (literal, rest) = quoted.split_once("\\E").unwrap_or((quoted, ""));
            text.push_str(&regex::escape(literal));
            chars = rest.chars();
        } else {
            text.push(next);
            text.extend(chars.next());
        }
    }
    text
}

/// The topics that an expression matched: ConsumerGroupRegularExpression.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResolvedRegex {
    pub(crate) topics: TopicNames,
    pub(crate) version: i64,
    /// When the regular expression was last matched against the topics, in milliseconds on the shard's clock.
    pub(crate) resolved_ms: i64,
}

impl ResolvedRegex {
    /// Creates the result of matching a subscribed regular expression: the matching topics that the member may describe.
    /// `version` is the [`super::TopicCatalog::version`] they came from.
    pub fn new(topics: Vec<String>, version: i64) -> Self {
        ResolvedRegex { topics: TopicNames::new(topics), version, resolved_ms: i64::MIN }
    }

    /// The bytes charged for the resolved expression, including its tombstone.
    pub(crate) fn charge_bytes(&self, group_id: &str, regex: &str) -> usize {
        charge::tree_node(size_of::<(&str, ResolvedRegex)>())
            + charge::shared(regex.len())
            + record_charge_bytes(6 + group_id.len() + regex.len())
            + self.topics.charge_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expression_matches_whole_names() {
        for (regex, topic, expected) in [
            ("orders-.*", "orders-eu", true),
            ("orders", "orders-eu", false),
            ("a|ab", "ab", true),
            ("(^a.*)|(^b.*)", "b1", true),
            (r"\Qa.b\E-\d+", "a.b-12", true),
            (r"\Qa.b\E-\d+", "axb-12", false),
            ("(?i)[^_]\\w{1,248}", "Orders", true),
        ] {
            assert_eq!(TopicPattern::compile(regex).unwrap().matches(topic), expected, "{regex} on {topic}");
        }
    }

    #[test]
    fn wrong_and_oversized_expressions_are_refused() {
        for regex in ["[", "a)(b", "(?=a)", "((a{100}){100}){100}", r"(?u)\pL", r"\pL"] {
            let error = TopicPattern::compile(regex).unwrap_err();
            let ConsumerError::Protocol { code, message } = error else { panic!("{regex}") };
            assert_eq!(code, ErrorCode::INVALID_REGULAR_EXPRESSION);
            assert!(message.contains(regex) && !message.contains('\n'), "{message}");
        }
    }
}
