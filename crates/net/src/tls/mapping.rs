//! `ssl.principal.mapping.rules`: from a certificate's subject to a user name, as Kafka's `SslPrincipalMapper` does it.
//!
//! Startup is refused for a rule with any of these constructs:
//!
//! - look-around, back-references, atomic groups, possessive quantifiers, the flag `U`, `\R`, `\G`, `\X`, `\N` and
//!   `\c`;
//! - `\p` classes other than POSIX classes, categories and scripts, and `&&` except as in `[a-z&&[^x]]`;
//! - a repeated part that can match nothing, if the replacement uses a group in it (`$1` with `(a*)*`), if it has a
//!   lazy quantifier or an empty alternative before another (`(a*?)*`, `(|a)*`), or if it must repeat (`(a*){2}`);
//! - with the flag `x`: an octal escape, a backslash in a comment, and unescaped white space or `#` within a class, a
//!   count, an escape or `(?:`;
//! - a pattern that compiles to more than 1 MiB.
//!
//! A subject is refused where weir could match it differently from Java:
//!
//! | the pattern has | and the subject has |
//! |---|---|
//! | `$` | a final line break |
//! | `(?m)`, and `^` or `$` | any line break |
//! | `\b` | a character other than ASCII |
//! | `(?iu)` | a letter with irregular case, such as `İ` |

use crate::java::{Pattern, PatternError, Replacement};

/// Why the rules in `ssl.principal.mapping.rules` cannot be parsed.
#[derive(Debug, thiserror::Error)]
pub(super) enum RulesError {
    #[error("expected DEFAULT or RULE:pattern/replacement/[LU], separated by commas")]
    Syntax,
    #[error(transparent)]
    Pattern(#[from] PatternError),
}

#[derive(Debug)]
enum Rule {
    Default,
    /// A replacement rule. As in Kafka, an invalid replacement does not prevent startup, but the subjects
    /// that match its pattern are refused.
    Replace {
        pattern: Box<Pattern>,
        replacement: Result<Replacement, PatternError>,
        case: Option<char>,
    },
}

/// A list of principal mapping rules. The first rule that matches a certificate's whole subject gives the user name.
#[derive(Debug)]
pub(super) struct Rules(Vec<Rule>);

impl Rules {
    /// Parses the value of `ssl.principal.mapping.rules`. Input is untrusted.
    pub(super) fn parse(mut text: &str) -> Result<Self, RulesError> {
        let mut rules = Vec::new();
        loop {
            text = text.trim_start_matches(|c: char| c == ',' || c.is_whitespace());
            if text.is_empty() {
                return Ok(Rules(rules));
            }
            text = if let Some(rest) = text.strip_prefix("DEFAULT") {
                rules.push(Rule::Default);
                rest
            } else {
                let parts = text.strip_prefix("RULE:").and_then(until_slash);
                let (pattern, (replacement, rest)) = parts
                    .and_then(|(pattern, rest)| Some((pattern, until_slash(rest)?)))
                    .ok_or(RulesError::Syntax)?;
                let pattern = Box::new(Pattern::compile(pattern)?);
                let replacement = pattern.replacement(&escape_missing_groups(replacement, pattern.groups()));
                replacement.iter().try_for_each(|it| pattern.check_captures(it))?;
                let case = rest.chars().next().filter(|c| matches!(c, 'L' | 'U'));
                rules.push(Rule::Replace { pattern, replacement, case });
                // Skip any text between the end of a mapping rule and the next comma, as Kafka does.
                &rest[rest.find(',').unwrap_or(rest.len())..]
            };
            if text.trim_start().chars().next().is_some_and(|c| c != ',') {
                return Err(RulesError::Syntax);
            }
        }
    }

    /// Maps a subject to a user name; `None` if no rule matches. After an error no later rule is tried: it
    /// could give a name that Kafka does not.
    pub(super) fn apply(&self, subject: &str) -> Result<Option<String>, PatternError> {
        for rule in &self.0 {
            let Rule::Replace { pattern, replacement, case } = rule else {
                return Ok(Some(subject.to_owned()));
            };
            if pattern.matches(subject)? {
                let name = pattern.replace(subject, replacement.as_ref().map_err(Clone::clone)?, true)?;
                return Ok(Some(match case {
                    Some('L') => name.to_lowercase(),
                    Some(_) => name.to_uppercase(),
                    None => name,
                }));
            }
        }
        Ok(None)
    }

    /// The errors of the principal mapping rules whose replacement text is invalid.
    pub(super) fn warnings(&self) -> impl Iterator<Item = &PatternError> {
        self.0.iter().filter_map(|rule| match rule {
            Rule::Default => None,
            Rule::Replace { replacement, .. } => replacement.as_ref().err(),
        })
    }

    /// The bytes to reserve in the memory budget for the mapping rules' patterns and their caches.
    pub(super) fn heap_bytes(&self) -> u64 {
        let bytes = |rule: &Rule| match rule {
            Rule::Default => 0,
            Rule::Replace { pattern, .. } => pattern.heap_bytes() as u64,
        };
        self.0.iter().map(bytes).sum()
    }
}

/// Splits `text` at its first slash that is not escaped by a backslash.
fn until_slash(text: &str) -> Option<(&str, &str)> {
    let mut is_escaped = false;
    text.split_once(|c| {
        let ends = c == '/' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        ends
    })
}

/// Escapes each reference in a rule's replacement to a capturing group that does not exist, so that it is literal text.
/// Nothing is escaped if the pattern has no groups.
///
/// Like Kafka, it inserts each backslash at the reference's original position, which is too early for all but the first.
fn escape_missing_groups(replacement: &str, groups: usize) -> String {
    let original: Vec<char> = replacement.chars().collect();
    let mut escaped = original.clone();
    for (position, pair) in original.windows(2).enumerate() {
        // Only the first digit of a group reference decides whether the group exists, because Kafka drops digits from the
        // end while the number is too large.
        if pair[0] == '$' && groups > 0 && pair[1].to_digit(10).is_some_and(|digit| digit as usize > groups) {
            escaped.insert(position, '\\');
        }
    }
    escaped.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_rule_that_matches_the_whole_subject_gives_the_name() {
        let rules = "RULE:^CN=(.*?),OU=Services.*$/$1/L, RULE:CN=(\\w+),O=a\\/b/$1x\\/$7\\$/U,\n\
                     RULE:^CN=(?<user>[^,]*),OU=(\\d{1,3})$/${user}@$22/,RULE:CN=part/never/";
        let apply = |rules: &str, subject| Rules::parse(rules).unwrap().apply(subject).unwrap();
        assert_eq!(apply(rules, "CN=Billing,OU=Services,O=x").unwrap(), "billing");
        assert_eq!(apply(rules, "CN=bob,O=a/b").unwrap(), "BOBX/$7$");
        assert_eq!(apply(rules, "CN=eve,OU=10").unwrap(), "eve@102");
        assert_eq!(apply(rules, "CN=b\u{f6}b,O=a/b"), None);
        assert_eq!(apply(rules, "CN=part,O=x"), None);
        assert_eq!(apply(&format!("{rules} , DEFAULT"), "CN=part,O=x").unwrap(), "CN=part,O=x");
    }

    #[test]
    fn invalid_and_unsupported_rules_are_refused() {
        for text in
            ["default", "DEFAULTS", "RULE:a/b", "RULE:/", "DEFAULT RULE:a/b/", "RULE:(/x/", "RULE:a)(b/x/"]
        {
            assert!(Rules::parse(text).is_err(), "{text}");
        }
        assert!(Rules::parse("RULE:(?=a)/b/").unwrap_err().to_string().contains("look-around"));
        let deep = format!("RULE:{}a{}/b/", "(".repeat(33), ")".repeat(33));
        assert!(Rules::parse(&deep).unwrap_err().to_string().contains("32 levels"));
        assert!(
            Rules::parse(&format!("RULE:{}/b/", "(.)".repeat(100)))
                .unwrap_err()
                .to_string()
                .contains("size limit")
        );
        let long = Rules::parse("RULE:.*/$0$0$0/").unwrap().apply(&"a".repeat(22_000));
        assert!(long.unwrap_err().to_string().contains("64 KiB"));
        assert!(Rules::parse("RULE:(.{900}){900}/b/").unwrap_err().to_string().contains("size limit"));
    }
}
