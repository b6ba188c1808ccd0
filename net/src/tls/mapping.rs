//! `ssl.principal.mapping.rules`: from a certificate's subject to a user name, as Kafka's `SslPrincipalMapper` does it.

use regex::{Regex, RegexBuilder};

/// The limit for a compiled pattern and for each of its caches.
const PATTERN_BYTES: usize = 64 * 1024;
const SYNTAX: &str = "expected DEFAULT or RULE:pattern/replacement/[LU], separated by commas";

#[derive(Debug)]
enum Rule {
    Default,
    Replace { whole: Regex, pattern: Regex, replacement: String, case: Option<char> },
}

/// The first rule that matches the whole subject gives the name.
#[derive(Debug)]
pub(super) struct Rules(Vec<Rule>);

impl Rules {
    /// Input is untrusted.
    pub(super) fn parse(mut text: &str) -> Result<Self, String> {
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
                let (pattern, (replacement, rest)) =
                    parts.and_then(|(pattern, rest)| Some((pattern, until_slash(rest)?))).ok_or(SYNTAX)?;
                let (whole, pattern) = (compile(pattern, "\\A(?:", ")\\z")?, compile(pattern, "", "")?);
                let replacement = translate_replacement(replacement, pattern.captures_len());
                let case = rest.chars().next().filter(|c| matches!(c, 'L' | 'U'));
                rules.push(Rule::Replace { whole, pattern, replacement, case });
                // Kafka ignores whatever else comes before the next comma.
                &rest[rest.find(',').unwrap_or(rest.len())..]
            };
            if text.trim_start().chars().next().is_some_and(|c| c != ',') {
                return Err(SYNTAX.to_owned());
            }
        }
    }

    /// `None` if no rule matches.
    pub(super) fn apply(&self, subject: &str) -> Option<String> {
        self.0.iter().find_map(|rule| match rule {
            Rule::Default => Some(subject.to_owned()),
            Rule::Replace { whole, pattern, replacement, case } => whole.is_match(subject).then(|| {
                let name = pattern.replace_all(subject, replacement);
                match case {
                    Some('L') => name.to_lowercase(),
                    Some(_) => name.to_uppercase(),
                    None => name.into_owned(),
                }
            }),
        })
    }

    /// The charge for the patterns and their caches.
    pub(super) fn heap_bytes(&self) -> u64 {
        (self.0.iter().filter(|rule| !matches!(rule, Rule::Default)).count() * 2 * PATTERN_BYTES) as u64
    }
}

/// Splits at the first slash that no backslash escapes.
fn until_slash(text: &str) -> Option<(&str, &str)> {
    let mut is_escaped = false;
    text.split_once(|c| {
        let ends = c == '/' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        ends
    })
}

/// Compiles a Java pattern, in which `\w`, `\d` and `\s` are ASCII and any other sign may be escaped.
fn compile(java: &str, before: &str, after: &str) -> Result<Regex, String> {
    let (mut pattern, mut chars) = (before.to_owned(), java.chars());
    while let Some(c) = chars.next() {
        match (c, if c == '\\' { chars.next() } else { None }) {
            (_, Some(class @ ('w' | 'W' | 'd' | 'D' | 's' | 'S'))) => {
                let name = match class.to_ascii_lowercase() {
                    'w' => "word",
                    'd' => "digit",
                    _ => "space",
                };
                pattern += &format!("[{}[:{name}:]]", if class.is_uppercase() { "^" } else { "" });
            }
            (_, Some(sign @ ('<' | '>'))) => pattern.push(sign),
            (_, escaped) => pattern.extend([Some(c), escaped].into_iter().flatten()),
        }
    }
    RegexBuilder::new(&(pattern + after))
        .size_limit(PATTERN_BYTES)
        .dfa_size_limit(PATTERN_BYTES / 4)
        .build()
        .map_err(|error| {
            let error = error.to_string();
            format!("the pattern {java:?} is not supported: {}", error.lines().last().unwrap_or_default())
        })
}

/// From Java's replacement syntax. As in Kafka, a reference to a group that does not exist stands for itself.
fn translate_replacement(java: &str, groups: usize) -> String {
    let (mut out, mut rest) = (String::new(), java);
    while let Some(c) = rest.chars().next() {
        rest = &rest[c.len_utf8()..];
        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
        let group =
            (1..=digits.min(3)).rev().find(|end| rest[..*end].parse().is_ok_and(|it: usize| it < groups));
        match (c, group) {
            ('$', Some(end)) => {
                out += &format!("${{{}}}", &rest[..end]);
                rest = &rest[end..];
            }
            ('$', None) if !rest.starts_with('{') => out += "$$",
            ('\\', _) => {
                let (escaped, after) = rest.split_at(rest.chars().next().map_or(0, char::len_utf8));
                out += if escaped == "$" { "$$" } else { escaped };
                rest = after;
            }
            _ => out.push(c),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_rule_that_matches_the_whole_subject_gives_the_name() {
        let rules = "RULE:^CN=(.*?),OU=Services.*$/$1/L, RULE:CN=(\\w+),O=a\\/b/$1x\\/$7\\$/U,\n\
                     RULE:^CN=(?<user>[^,]*),OU=(\\d{1,3})$/${user}@$22/,RULE:CN=part/never/";
        let apply = |rules: &str, subject| Rules::parse(rules).unwrap().apply(subject);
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
        assert!(Rules::parse("RULE:(?=a)/b/").unwrap_err().contains("look-around"));
        assert!(Rules::parse("RULE:(.{900}){900}/b/").unwrap_err().contains("size limit"));
    }
}
