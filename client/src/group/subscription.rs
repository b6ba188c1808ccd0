//! Which topics a consumer subscribes to.

use std::collections::BTreeSet;
use std::sync::Arc;

use regex::Regex;

use crate::{Error, Result};

/// Kafka's limit on the length of a topic name.
const MAX_TOPIC_NAME_BYTES: usize = 249;

pub(super) type Topics = BTreeSet<Arc<str>>;

#[derive(Debug, Clone)]
pub(crate) enum Subscription {
    Topics(BTreeSet<Arc<str>>),
    /// A regular expression that must match the whole name. Internal topics never match.
    Pattern(String),
    /// Topics whose names the client does not validate, leaving that to the brokers.
    Unchecked(BTreeSet<Arc<str>>),
    /// The consumer subscribes to the topics that the language binding's [`Host`](super::Host) selects.
    Matched,
}

/// A consumer's validated subscription: a list of topics, a pattern, or topics that a language binding selects.
#[derive(Debug, Clone)]
pub(super) enum Selector {
    Topics(Topics),
    Pattern(Regex),
    /// The language binding selects the subscribed topics. The `Arc` makes each such subscription distinct, because the
    /// client cannot tell whether two select the same topics.
    Matched(Arc<()>),
}

impl Selector {
    pub(super) fn new(subscription: Subscription) -> Result<Self> {
        match subscription {
            Subscription::Topics(topics) | Subscription::Unchecked(topics) if topics.is_empty() => {
                Err(Error::Usage("a subscription needs at least one topic".to_owned()))
            }
            Subscription::Topics(topics) => match topics.iter().find(|name| !is_topic_name(name)) {
                Some(name) => Err(Error::Usage(format!(
                    "{name:?} is not a topic name: it must have 1 to {MAX_TOPIC_NAME_BYTES} ASCII letters, digits, '.', '_' or '-'"
                ))),
                None => Ok(Self::Topics(topics)),
            },
            Subscription::Unchecked(topics) => Ok(Self::Topics(topics)),
            Subscription::Matched => Ok(Self::Matched(Arc::new(()))),
            // The pattern is compiled alone first: `a)|(b` is valid only inside the anchors' parentheses.
            Subscription::Pattern(pattern) => Regex::new(&pattern)
                .and_then(|_| Regex::new(&format!("^(?:{pattern})$")))
                .map(Self::Pattern)
                .map_err(|error| {
                    let text = error.to_string();
                    let reason = text.lines().last().unwrap_or_default().trim_start_matches("error: ");
                    Error::Usage(format!("{pattern:?} is not a regular expression: {reason}"))
                }),
        }
    }
}

impl PartialEq for Selector {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Topics(ours), Self::Topics(theirs)) => ours == theirs,
            (Self::Pattern(ours), Self::Pattern(theirs)) => ours.as_str() == theirs.as_str(),
            (Self::Matched(ours), Self::Matched(theirs)) => Arc::ptr_eq(ours, theirs),
            _ => false,
        }
    }
}

fn is_topic_name(name: &str) -> bool {
    (1..=MAX_TOPIC_NAME_BYTES).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_whole_names() {
        let Ok(Selector::Pattern(regex)) = Selector::new(Subscription::Pattern("a|b.".into())) else {
            panic!()
        };
        assert_eq!(
            ["a", "bc", "ax", "xbc", "bcd"].map(|name| regex.is_match(name)),
            [true, true, false, false, false]
        );
    }

    #[test]
    fn an_invalid_pattern_is_an_error_of_one_line() {
        for pattern in ["(", "a)|(b", "*", "a{99999}{99999}", "\n("] {
            let message = Selector::new(Subscription::Pattern(pattern.into())).unwrap_err().to_string();
            assert!(message.contains("is not a regular expression") && !message.contains('\n'), "{message}");
        }
    }

    #[test]
    fn topic_names_are_checked() {
        let new = |name: &str| Selector::new(Subscription::Topics([name.into()].into()));
        assert!(new(&"a".repeat(249)).is_ok() && new("A.b_c-9").is_ok());
        for name in ["", "a b", "^a.*", &"a".repeat(250)] {
            assert!(matches!(new(name), Err(Error::Usage(_))), "{name}");
        }
        assert!(Selector::new(Subscription::Topics(Topics::new())).is_err());
    }
}
