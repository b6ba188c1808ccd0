//! `sasl.kerberos.principal.to.local.rules`: from a Kerberos principal to a user name.

use regex::{Captures, Regex, RegexBuilder};

const GRAMMAR: &str = r"^RULE:\[([0-9]):([^\]]*)\](?:\(([^)]*)\))?(?:s/([^/]*)/([^/]*)/(g)?)?/?([LU])?$";
/// What one compiled expression may take.
const REGEX_BYTES: usize = 256 << 10;

/// The rules, of which the first that applies counts.
#[derive(Debug)]
pub struct Rules(Vec<Option<Rule>>);

/// A rule other than `DEFAULT`.
#[derive(Debug)]
struct Rule {
    components: usize,
    format: String,
    filter: Option<Regex>,
    /// The pattern, the replacement, and how many matches are replaced (0 for all).
    substitution: Option<(Regex, String, usize)>,
    case: Option<fn(&str) -> String>,
}

impl Rules {
    /// Parses a comma-separated list of `DEFAULT` and `RULE:[n:format](regex)s/pattern/replacement/g/L`. Input is untrusted.
    pub fn parse(text: &str) -> Result<Self, String> {
        let grammar = Regex::new(GRAMMAR).map_err(|error| error.to_string())?;
        let parse = |rule: &str| {
            match rule {
            "DEFAULT" => Ok(None),
            _ => (grammar.captures(rule).and_then(|parts| Rule::of(&parts)).map(Some)).ok_or_else(|| {
                format!("{rule:?} is neither DEFAULT nor RULE:[n:format](regex)s/pattern/replacement/; look-around is not supported")
            }),
        }
        };
        text.split(',')
            .map(str::trim)
            .filter(|rule| !rule.is_empty())
            .map(parse)
            .collect::<Result<_, _>>()
            .map(Self)
    }

    /// The user name of `principal`. `None` if no rule applies or the result is not a simple name. Input is untrusted.
    pub fn apply(&self, principal: &str, default_realm: &str) -> Option<String> {
        let (name, realm) = principal.split_once('@')?;
        let parts: Vec<&str> = std::iter::once(realm).chain(name.split('/')).collect();
        // An escaped separator would let one principal pass for another.
        if parts.len() > 3 || realm.contains(['/', '@']) || principal.contains('\\') {
            return None;
        }
        let name = self.0.iter().find_map(|rule| match rule {
            None => (realm == default_realm).then(|| parts[1].to_owned()),
            Some(rule) => rule.apply(&parts),
        })?;
        (!name.is_empty() && !name.contains(['/', '@'])).then_some(name)
    }
}

impl Rule {
    fn of(parts: &Captures<'_>) -> Option<Self> {
        let part = |index| parts.get(index).map(|found| found.as_str());
        let compile = |pattern: &str| {
            RegexBuilder::new(pattern).size_limit(REGEX_BYTES).dfa_size_limit(REGEX_BYTES).build().ok()
        };
        let (components, format) = (part(1)?.parse().ok()?, part(2)?);
        expand(format, |index| (index <= components).then_some(""))?;
        let filter = match part(3) {
            Some(pattern) => Some(compile(&format!("^(?:{pattern})$"))?),
            None => None,
        };
        let substitution = match part(4).zip(part(5)) {
            Some((pattern, replacement)) => {
                let pattern = compile(pattern)?;
                expand(replacement, |index| (index < pattern.captures_len()).then_some(""))?;
                Some((pattern, replacement.to_owned(), usize::from(part(6).is_none())))
            }
            None => None,
        };
        let case = part(7).map(|case| {
            if case == "L" { str::to_lowercase as fn(&str) -> String } else { str::to_uppercase }
        });
        Some(Self { components, format: format.to_owned(), filter, substitution, case })
    }

    /// `parts` is the realm followed by the components.
    fn apply(&self, parts: &[&str]) -> Option<String> {
        let mut name = expand(&self.format, |index| parts.get(index).copied())?;
        if parts.len() != self.components + 1
            || self.filter.as_ref().is_some_and(|filter| !filter.is_match(&name))
        {
            return None;
        }
        if let Some((pattern, replacement, limit)) = &self.substitution {
            let replace = |found: &Captures<'_>| {
                expand(replacement, |index| Some(found.get(index).map_or("", |group| group.as_str())))
                    .unwrap_or_default()
            };
            name = pattern.replacen(&name, *limit, replace).into_owned();
        }
        Some(self.case.map(|convert| convert(&name)).unwrap_or(name))
    }
}

/// Replaces `$0` to `$9`. A backslash escapes the next character.
fn expand<'a>(template: &str, value: impl Fn(usize) -> Option<&'a str>) -> Option<String> {
    let (mut chars, mut text) = (template.chars(), String::new());
    while let Some(c) = chars.next() {
        match c {
            '$' => text.push_str(value(chars.next()?.to_digit(10)? as usize)?),
            '\\' => text.push(chars.next()?),
            c => text.push(c),
        }
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_rule_that_applies_gives_the_name() {
        let text = r"RULE:[1:$1@$0](.*@OTHER\.COM)s/@.*///L, RULE:[2:$1-$2](app-.*)s/(.)\./$1x/g/U,RULE:[2:$1/$2](bad.*),DEFAULT";
        let rules = Rules::parse(text).unwrap();
        for (principal, name) in [
            ("Al@OTHER.COM", Some("al")),
            ("app/a.b.c@ANY", Some("APP-AXBXC")),
            ("Al@HOME", Some("Al")),
            ("kafka/host@HOME", Some("kafka")),
            ("bad/host@HOME", None),
            ("al@FOREIGN", None),
            ("a/b/c@HOME", None),
            (r"admin\/x@HOME", None),
        ] {
            assert_eq!(rules.apply(principal, "HOME").as_deref(), name, "{principal}");
        }
    }

    #[test]
    fn malformed_rules_are_refused() {
        for text in ["default", "RULE:[1:$2]", "RULE:[1:$1](*)", "RULE:[1:$1]s/a/$1/", "RULE:[1:$1]x"] {
            assert!(Rules::parse(text).is_err(), "{text}");
        }
    }
}
