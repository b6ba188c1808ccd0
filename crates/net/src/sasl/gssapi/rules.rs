//! `sasl.kerberos.principal.to.local.rules`: from a Kerberos principal to a user name.

use regex::{Captures, Regex};

use crate::java::{self, Pattern, PatternError, Replacement};

const GRAMMAR: &str = r"^RULE:\[([0-9]):([^\]]*)\](?:\(([^)]*)\))?(?:s/([^/]*)/([^/]*)/(g)?)?/?([LU])?$";

/// Why the rules in `sasl.kerberos.principal.to.local.rules` cannot be parsed.
#[derive(Debug, thiserror::Error)]
pub enum RulesError {
    #[error(transparent)]
    Grammar(#[from] regex::Error),
    #[error("{0:?} is neither DEFAULT nor RULE:[n:format](regex)s/pattern/replacement/")]
    Syntax(String),
    #[error("{rule:?}: its format has a $ that refers to no component")]
    Format { rule: String },
    #[error("{rule:?}: {error}")]
    Pattern { rule: String, error: PatternError },
}

/// A list of rules. The first one that applies gives the user name.
#[derive(Debug)]
pub struct Rules(Vec<Option<Rule>>);

/// A rule that maps a Kerberos principal to a user name, other than the rule `DEFAULT`.
#[derive(Debug)]
struct Rule {
    components: usize,
    format: String,
    filter: Option<Pattern>,
    substitution: Option<Substitution>,
    case: Option<fn(&str) -> String>,
}

/// The part `s/pattern/replacement/g` of a rule.
#[derive(Debug)]
struct Substitution {
    pattern: Pattern,
    replacement: Replacement,
    is_all: bool,
}

impl Rules {
    /// Parses a comma-separated list of `DEFAULT` and `RULE:[n:format](regex)s/pattern/replacement/g/L`. Input is untrusted.
    pub fn parse(text: &str) -> Result<Self, RulesError> {
        let grammar = Regex::new(GRAMMAR)?;
        let parse = |rule: &str| match grammar.captures(rule) {
            _ if rule == "DEFAULT" => Ok(None),
            Some(parts) => Rule::of(rule, &parts).map(Some),
            None => Err(RulesError::Syntax(rule.to_owned())),
        };
        text.split(',')
            .map(java::trim)
            .filter(|rule| !rule.is_empty())
            .map(parse)
            .collect::<Result<_, _>>()
            .map(Self)
    }

    /// The user name of `principal`. `None` if no rule applies or the result is not a simple name. Input is untrusted.
    pub fn apply(&self, principal: &str, default_realm: &str) -> Option<String> {
        let (name, realm) = principal.split_once('@')?;
        let parts: Vec<&str> = std::iter::once(realm).chain(name.split('/')).collect();
        // Refuse a Kerberos principal with a backslash, because an escaped separator would let one principal pass for
        // another.
        if parts.len() > 3 || realm.contains(['/', '@']) || principal.contains('\\') {
            return None;
        }
        // If a rule fails with an error, try no later rule, because that could give a user name that Kafka does not.
        let name = self.0.iter().find_map(|rule| match rule {
            None => (realm == default_realm).then(|| Ok(parts[1].to_owned())),
            Some(rule) => rule.apply(&parts).transpose(),
        });
        let name = name?.ok()?;
        (!name.is_empty() && !name.contains(['/', '@'])).then_some(name)
    }
}

impl Rule {
    fn of(rule: &str, parts: &Captures<'_>) -> Result<Self, RulesError> {
        let invalid = |error| RulesError::Pattern { rule: rule.to_owned(), error };
        let part = |index| parts.get(index).map(|found| found.as_str());
        let (components, format) =
            (part(1).and_then(|it| it.parse().ok()).unwrap_or(0), part(2).unwrap_or_default());
        expand(format, &vec![""; components + 1])
            .ok_or_else(|| RulesError::Format { rule: rule.to_owned() })?;
        let filter = part(3).map(Pattern::compile).transpose().map_err(invalid)?;
        let substitution = match part(4).zip(part(5)) {
            Some((pattern, replacement)) => {
                let pattern = Pattern::compile(pattern).map_err(invalid)?;
                let replacement = pattern.replacement(replacement).map_err(invalid)?;
                pattern.check_captures(&replacement).map_err(invalid)?;
                Some(Substitution { pattern, replacement, is_all: part(6).is_some() })
            }
            None => None,
        };
        let case = part(7).map(|case| {
            if case == "L" { str::to_lowercase as fn(&str) -> String } else { str::to_uppercase }
        });
        Ok(Self { components, format: format.to_owned(), filter, substitution, case })
    }

    /// Applies the rule to `parts`, the principal's realm followed by its components.
    fn apply(&self, parts: &[&str]) -> Result<Option<String>, PatternError> {
        let Some(mut name) = expand(&self.format, parts).filter(|_| parts.len() == self.components + 1)
        else {
            return Ok(None);
        };
        if !self.filter.as_ref().map_or(Ok(true), |filter| filter.matches(&name))? {
            return Ok(None);
        }
        if let Some(Substitution { pattern, replacement, is_all }) = &self.substitution {
            name = pattern.replace(&name, replacement, *is_all)?;
        }
        Ok(Some(self.case.map(|convert| convert(&name)).unwrap_or(name)))
    }
}

/// Replaces `$0`, `$1` and so on in `format` with the corresponding elements of `parts`. A `$` cannot be escaped.
fn expand(format: &str, parts: &[&str]) -> Option<String> {
    let mut pieces = format.split('$');
    let mut text = pieces.next()?.to_owned();
    for piece in pieces {
        let (number, rest) = piece.split_at(piece.bytes().take_while(u8::is_ascii_digit).count());
        text.extend([*parts.get(number.parse::<usize>().ok()?)?, rest]);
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
