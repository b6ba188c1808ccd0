//! Parses JAAS configuration: the value of `sasl.jaas.config`, and files of sections.
//!
//! An error gives the line and what was expected, never what was found: that may be part of a password.

use std::collections::BTreeMap;
use std::path::Path;

use super::error::{ConfigError, SyntaxError};
use super::{Mechanism, Secret};
use crate::file::read_file;
use crate::java::JvmOptions;

use zeroize::Zeroizing;

const MAX_FILE_BYTES: usize = 1 << 20;

/// One login module with its options.
#[derive(Clone, Debug)]
pub struct Module {
    class: String,
    options: BTreeMap<String, Secret>,
    /// Whether the module is from a file and has a `${...}`, which Java would expand.
    has_reference: bool,
}

impl Module {
    /// Whether this module configures `mechanism`.
    pub fn is_for(&self, mechanism: Mechanism) -> bool {
        self.class == mechanism.login_module()
    }

    /// Refuses a JAAS login module that does not belong to one of Kafka's built-in SASL mechanisms, or that Java would
    /// read differently. Only the modules that are used need this check.
    pub fn check(&self) -> Result<(), ConfigError> {
        if self.has_reference {
            return Err(ConfigError::JaasReference(self.class.clone()));
        }
        if Mechanism::ALL.into_iter().any(|mechanism| self.is_for(mechanism)) {
            return Ok(());
        }
        Err(ConfigError::UnsupportedModule(self.class.clone()))
    }

    /// The value of this JAAS module's option `name`, if it is set.
    pub(crate) fn option(&self, name: &str) -> Option<&str> {
        self.options.get(name).map(Secret::expose)
    }

    /// Whether an option is `true`.
    pub(crate) fn is_set(&self, name: &str) -> bool {
        self.option(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// The JAAS module's options whose names begin with `prefix`. The prefix is removed from the returned names.
    pub fn prefixed<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.options
            .iter()
            .filter_map(move |(name, value)| Some((name.strip_prefix(prefix)?, value.expose())))
    }
}

/// The login modules of a JAAS file, by the name of their section.
pub type Sections = BTreeMap<String, Vec<Module>>;

/// Parses the value of `sasl.jaas.config`: exactly one module. Input is untrusted.
pub fn parse_module(text: &str) -> Result<Module, SyntaxError> {
    let mut parser = Parser { text, rest: text };
    let module = parser.module()?;
    if !parser.is_at_end()? {
        return Err(parser.expected("the end after one login module"));
    }
    Ok(module)
}

/// Parses the text of a JAAS file. Input is untrusted.
pub(crate) fn parse_sections(text: &str) -> Result<Sections, SyntaxError> {
    let mut parser = Parser { text, rest: text };
    let mut sections = Sections::new();
    while !parser.is_at_end()? {
        let name = parser.value("a section name")?;
        parser.expect('{')?;
        let mut modules = Vec::new();
        while !parser.consume('}')? {
            let mut module = parser.module()?;
            module.has_reference = module.options.values().any(|value| value.expose().contains("${"));
            modules.push(module);
        }
        parser.expect(';')?;
        if sections.insert(name, modules).is_some() {
            return Err(parser.expected("each section only once"));
        }
    }
    Ok(sections)
}

/// Reads the file at `path` or, without one, the file that `-Djava.security.auth.login.config` names in `KAFKA_OPTS`
/// or another variable with JVM options.
pub fn load(path: Option<&str>) -> Result<Option<Sections>, ConfigError> {
    let options = JvmOptions::of_environment();
    // Java allows the JAAS file's option to have a second equals sign before the path, and a URL in place of the path.
    let named = options
        .property("java.security.auth.login.config")
        .map(|(_, path)| path.trim_start_matches('=').trim_start_matches("file:"));
    let Some(path) = path.or(named) else { return Ok(None) };
    let bytes = Zeroizing::new(read_file(Path::new(path), MAX_FILE_BYTES)?);
    let text = Secret::from(encoding_rs::UTF_8.decode(&bytes).0.into_owned());
    parse_sections(text.expose())
        .map(Some)
        .map_err(|error| ConfigError::JaasFile { path: path.to_owned(), error })
}

struct Parser<'a> {
    text: &'a str,
    rest: &'a str,
}

impl Parser<'_> {
    fn module(&mut self) -> Result<Module, SyntaxError> {
        let class = self.value("a login module's class")?;
        let flags = "required, requisite, sufficient or optional";
        let flag = self.value(flags)?.to_ascii_lowercase();
        if !["required", "requisite", "sufficient", "optional"].contains(&flag.as_str()) {
            return Err(self.expected(flags));
        }
        let mut options = BTreeMap::new();
        while !self.consume(';')? {
            let name = self.value("an option or ';'")?;
            self.expect('=')?;
            options.insert(name, self.value("a value in quotes")?.into());
        }
        Ok(Module { class, options, has_reference: false })
    }

    /// Parses a word or a quoted string, as `java.io.StreamTokenizer` reads them.
    fn value(&mut self, what: &str) -> Result<String, SyntaxError> {
        self.skip()?;
        if let Some(quote) = self.rest.chars().next().filter(|c| matches!(c, '"' | '\'')) {
            return self.quoted(quote);
        }
        let is_word = |c: char| c.is_ascii_alphanumeric() || c > '\u{9f}' || "._-$*".contains(c);
        let (word, rest) = self.rest.split_at(self.rest.find(|c| !is_word(c)).unwrap_or(self.rest.len()));
        if word.is_empty() {
            return Err(self.expected(what));
        }
        self.rest = rest;
        Ok(word.to_owned())
    }

    fn quoted(&mut self, quote: char) -> Result<String, SyntaxError> {
        let mut chars = self.rest[1..].chars();
        let mut value = String::new();
        loop {
            match chars.next() {
                Some(c) if c == quote => break,
                None | Some('\n' | '\r') => return Err(self.expected("a closing quote")),
                Some('\\') => value.extend(unescape(&mut chars)),
                Some(c) => value.push(c),
            }
        }
        self.rest = chars.as_str();
        Ok(value)
    }

    fn consume(&mut self, mark: char) -> Result<bool, SyntaxError> {
        self.skip()?;
        Ok(self.rest.strip_prefix(mark).map(|rest| self.rest = rest).is_some())
    }

    fn expect(&mut self, mark: char) -> Result<(), SyntaxError> {
        if self.consume(mark)? { Ok(()) } else { Err(self.expected(&format!("'{mark}'"))) }
    }

    fn is_at_end(&mut self) -> Result<bool, SyntaxError> {
        self.skip().map(|()| self.rest.is_empty())
    }

    /// Skips white space and comments.
    fn skip(&mut self) -> Result<(), SyntaxError> {
        loop {
            self.rest = self.rest.trim_start_matches(|c| c <= ' ');
            if let Some(comment) = self.rest.strip_prefix("/*") {
                self.rest = comment.split_once("*/").ok_or_else(|| self.expected("the end of a comment"))?.1;
            } else if self.rest.starts_with("//") {
                self.rest = self.rest.split_once('\n').map_or("", |(_, rest)| rest);
            } else {
                return Ok(());
            }
        }
    }

    fn expected(&self, what: &str) -> SyntaxError {
        let line = 1 + self.text[..self.text.len() - self.rest.len()].matches('\n').count();
        SyntaxError { line, expected: what.to_owned() }
    }
}

/// Reads the escape sequence after a backslash in a quoted string, and returns the character that it stands for.
fn unescape(chars: &mut std::str::Chars<'_>) -> Option<char> {
    Some(match chars.next()? {
        first @ '0'..='7' => {
            let mut code = first.to_digit(8)?;
            for _ in 0..if first <= '3' { 2 } else { 1 } {
                let Some(digit) = chars.clone().next().and_then(|c| c.to_digit(8)) else { break };
                chars.next();
                code = code * 8 + digit;
            }
            char::from_u32(code)?
        }
        'a' => '\x07',
        'b' => '\x08',
        'f' => '\x0c',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'v' => '\x0b',
        other => other,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_may_be_quoted_escaped_or_bare() {
        let module =
            parse_module(r#"a.B Required /* x */ a="1;\"\\\101\n" b = 'x"y' c=true d=""; // end"#).unwrap();
        let values = ["a", "b", "c", "d"].map(|name| module.option(name).unwrap());
        assert_eq!(values, ["1;\"\\A\n", "x\"y", "true", ""]);
        assert!(module.check().unwrap_err().to_string().contains("a.B"));
    }

    #[test]
    fn a_file_has_parse_sections_several_modules() {
        let sections =
            parse_sections("KafkaServer {\n A required x=y;\n B optional;\n};\nssl.KafkaServer { };")
                .unwrap();
        assert_eq!((sections["KafkaServer"].len(), sections["ssl.KafkaServer"].len()), (2, 0));
        assert!(parse_sections("A {};\nA {};").unwrap_err().to_string().starts_with("line 2"));
        let module = Mechanism::Plain.login_module();
        let file =
            format!("Used {{ {module} required; }}; Other {{ {module} required p=\"${{canary}}\"; }};");
        let sections = parse_sections(&file).unwrap();
        sections["Used"][0].check().unwrap();
        let error = sections["Other"][0].check().unwrap_err().to_string();
        assert!(error.contains("not expanded") && !error.contains("canary"), "{error}");
    }

    #[test]
    fn neither_errors_nor_debug_output_repeat_a_value() {
        for text in [
            "A required p=\"canary\"",
            "A required p=\"canary",
            "A required p=\"a\"canary\";",
            "A canary;",
            "A required p=a;canary",
        ] {
            assert!(!parse_module(text).unwrap_err().to_string().contains("canary"), "{text}");
        }
        assert!(!format!("{:?}", parse_module("A required p=canary;").unwrap()).contains("canary"));
    }
}
