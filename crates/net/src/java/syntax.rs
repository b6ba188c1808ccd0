//! Translates a pattern of `java.util.regex` into the syntax of Rust's regex crates. Input is untrusted.
//!
//! Invariant: nothing is copied unread. A construct is given Java's meaning, or the pattern is refused, or [`Caveats`] refuse
//! the texts on which the two could differ.

use std::collections::BTreeSet;
use std::fmt::Write;

type Parsed<T> = Result<T, &'static str>;

const MAX_DEPTH: usize = 32;
const LINE_ENDS: [char; 5] = ['\n', '\r', '\u{85}', '\u{2028}', '\u{2029}'];
/// The names of the POSIX character classes, which in Java match only ASCII.
const POSIX_CLASSES: [&str; 13] = [
    "Lower", "Upper", "ASCII", "Alpha", "Digit", "Alnum", "Punct", "Graph", "Print", "Blank", "Cntrl",
    "XDigit", "Space",
];
const SPACES: [char; 6] = [' ', '\t', '\n', '\x0b', '\x0c', '\r'];
const BAD_ESCAPE: &str = "it has an escape sequence that is invalid or not implemented";
const BAD_CLASS: &str = "it has an invalid or unclosed character class";

/// The constructs of a pattern that mean the same as in Java only for some texts.
#[derive(Debug, Default)]
pub(super) struct Caveats {
    /// The pattern has `$` or `\Z`, which in Java also match before a final line terminator.
    has_end: bool,
    /// The pattern has `^` or `$` with the flag `m`.
    has_line_anchor: bool,
    /// The pattern has `\b` or `\B`, whose word characters depend on the JDK's version.
    has_word_boundary: bool,
    /// The pattern uses the flags `i` and `u` together.
    folds_unicode: bool,
    /// The capturing groups inside a repeated part of the pattern that can match the empty string. Java captures the last,
    /// empty repetition in them, and Rust does not.
    pub(super) uncertain_groups: BTreeSet<usize>,
}

impl Caveats {
    pub(super) fn check(&self, text: &str) -> Parsed<()> {
        let has_simple_case = |c: char| {
            let (mut upper, mut lower) = (c.to_uppercase(), c.to_lowercase());
            c == 'ß'
                || upper.len() == 1
                    && lower.len() == 1
                    && (upper.any(|it| it.to_lowercase().eq([c]))
                        || lower.any(|it| it.to_uppercase().eq([c])))
        };
        if self.has_end && text.ends_with(LINE_ENDS) || self.has_line_anchor && text.contains(LINE_ENDS) {
            Err("it has a line break where the pattern has ^ or $")
        } else if self.has_word_boundary && !text.is_ascii() {
            Err("it is not ASCII, and the pattern has \\b")
        } else if self.folds_unicode && !text.chars().all(has_simple_case) {
            Err("it has a letter with irregular case, and the pattern has the flags i and u")
        } else {
            Ok(())
        }
    }
}

#[derive(Debug, Default, Clone, Copy)]
struct Flags {
    ignores_case: bool,
    is_unicode_case: bool,
    is_dot_all: bool,
    is_multiline: bool,
    has_unix_lines: bool,
    has_comments: bool,
}

/// A parsed escape sequence, or a member of a character class.
enum Item {
    Char(char),
    /// A character class in Rust's syntax.
    Class(String),
}

struct Translator<'a> {
    rest: &'a str,
    out: String,
    flags: Flags,
    caveats: Caveats,
    /// The number of capturing groups translated so far.
    groups: usize,
    /// The number of constructs so far that first try to match nothing: lazy quantifiers, and alternatives as in `(|a)`.
    lazy_parts: usize,
}

pub(super) fn translate(java: &str) -> Parsed<(String, Caveats)> {
    let java = without_quotes(java);
    let mut it = Translator {
        rest: &java,
        out: String::new(),
        flags: Flags::default(),
        caveats: Caveats::default(),
        groups: 0,
        lazy_parts: 0,
    };
    it.alternatives(0)?;
    if it.rest.is_empty() { Ok((it.out, it.caveats)) } else { Err("it has an unmatched )") }
}

/// Replaces `\Q…\E` by escaped characters, as Java does before it parses.
fn without_quotes(mut java: &str) -> String {
    let mut out = String::new();
    while let Some((before, after)) = java.split_once('\\') {
        out += before;
        if let Some(after) = after.strip_prefix('Q') {
            let (quoted, rest) = after.split_once("\\E").unwrap_or((after, ""));
            out.extend(quoted.chars().map(hex));
            java = rest;
        } else {
            let (escaped, rest) = after.split_at(after.chars().next().map_or(0, char::len_utf8));
            out.extend(["\\", escaped]);
            java = rest;
        }
    }
    out + java
}

fn hex(c: char) -> String {
    format!("\\x{{{:x}}}", u32::from(c))
}

impl<'a> Translator<'a> {
    fn eat(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    fn next(&mut self) -> Option<char> {
        let c = self.rest.chars().next()?;
        self.rest = &self.rest[c.len_utf8()..];
        Some(c)
    }

    /// Consumes the pattern up to and including the character `end`, and returns the text before it.
    fn until(&mut self, end: char) -> Option<&'a str> {
        let (text, rest) = self.rest.split_once(end)?;
        self.rest = rest;
        Some(text)
    }

    fn take(&mut self, bytes: usize) -> Option<&'a str> {
        let (text, rest) = self.rest.split_at_checked(bytes)?;
        self.rest = rest;
        Some(text)
    }

    /// Skips white space and comments if the flag `x` is set.
    fn skip_comments(&mut self) -> Parsed<()> {
        while self.flags.has_comments {
            self.rest = self.rest.trim_start_matches(SPACES);
            if !self.eat("#") {
                break;
            }
            let comment = self.until('\n').unwrap_or_else(|| std::mem::take(&mut self.rest));
            // Refuse a pattern comment with a backslash or an unusual line end, because Java may end the comment there.
            if comment.contains(LINE_ENDS) || comment.contains(['\\', '\0']) {
                return Err("it has a comment with a backslash or an unusual line end");
            }
        }
        Ok(())
    }

    /// Translates the pattern up to a closing parenthesis, and returns whether that part can match the empty string.
    fn alternatives(&mut self, depth: usize) -> Parsed<bool> {
        let (mut any_is_empty, mut is_empty) = (false, true);
        self.skip_comments()?;
        while !self.rest.is_empty() && !self.rest.starts_with(')') {
            let before = (self.groups, self.lazy_parts);
            if self.eat("|") {
                self.out.push('|');
                self.lazy_parts += usize::from(is_empty);
                (any_is_empty, is_empty) = (any_is_empty || is_empty, true);
            } else if let Some(is_optional) = self.atom(depth)? {
                is_empty &= self.quantifier(is_optional, before)?;
            }
            self.skip_comments()?;
        }
        Ok(any_is_empty || is_empty)
    }

    /// Translates a quantifier. `groups` and `lazy_parts` are the numbers of capturing groups and of lazy constructs that
    /// precede the repeated part.
    fn quantifier(&mut self, is_optional: bool, (groups, lazy_parts): (usize, usize)) -> Parsed<bool> {
        const BAD_COUNT: &str = "it has an invalid repetition count";
        self.skip_comments()?;
        let number =
            |text: &str| text.parse::<u32>().ok().filter(|_| !text.starts_with('+')).ok_or(BAD_COUNT);
        let (least, most) = match () {
            () if self.eat("?") => (0, Some(1)),
            () if self.eat("*") => (0, None),
            () if self.eat("+") => (1, None),
            () if self.eat("{") => {
                let counts = self.until('}').ok_or(BAD_COUNT)?;
                let (least, most) = counts.split_once(',').unwrap_or((counts, counts));
                (number(least)?, (!most.is_empty()).then(|| number(most)).transpose()?)
            }
            () => return Ok(is_optional),
        };
        if is_optional && most != Some(1) {
            // Java ends a repetition at its first empty match. Rust does the same only if the empty match is the last
            // alternative tried.
            if self.lazy_parts > lazy_parts || least > 1 {
                return Err("it repeats a part that can match nothing, as in (a*?)*, (|a)* or (a*){2}");
            }
            self.caveats.uncertain_groups.extend(groups + 1..=self.groups);
        }
        self.skip_comments()?;
        if self.rest.starts_with('+') {
            return Err("possessive quantifiers are not implemented");
        }
        let (most, lazy) =
            (most.map(|it| it.to_string()).unwrap_or_default(), if self.eat("?") { "?" } else { "" });
        self.lazy_parts += usize::from(!lazy.is_empty());
        let _ = write!(self.out, "{{{least},{most}}}{lazy}");
        Ok(is_optional || least == 0)
    }

    /// Translates one atom, and returns whether it can match the empty string; `None` for flags, which cannot
    /// be repeated.
    fn atom(&mut self, depth: usize) -> Parsed<Option<bool>> {
        let anchors = [("^", "\\A"), ("$", "\\z"), ("\\A", "\\A"), ("\\z", "\\z"), ("\\Z", "\\z")];
        let boundaries = [("\\b", "(?-u:\\b)"), ("\\B", "(?-u:\\B)")];
        if let Some((java, own)) = anchors.into_iter().chain(boundaries).find(|(java, _)| self.eat(java)) {
            self.caveats.has_end |= matches!(java, "$" | "\\Z");
            self.caveats.has_line_anchor |= matches!(java, "^" | "$") && self.flags.is_multiline;
            self.caveats.has_word_boundary |= matches!(java, "\\b" | "\\B");
            self.out += own;
            return Ok(Some(true));
        }
        let class = match self.next().ok_or(BAD_ESCAPE)? {
            '(' => return self.group(depth + 1),
            '*' | '+' | '?' | '{' => return Err("it has a quantifier with nothing to repeat"),
            '[' => self.class(depth + 1)?,
            '.' if self.flags.is_dot_all => "(?s:.)".to_owned(),
            '.' if self.flags.has_unix_lines => "[^\\n]".to_owned(),
            '.' => format!("[^{}]", LINE_ENDS.map(hex).concat()),
            c => match self.item(c)? {
                Item::Char(c) => format!("[{}]", self.range(c, c)?),
                Item::Class(class) => class,
            },
        };
        self.out += &class;
        Ok(Some(false))
    }

    fn group(&mut self, depth: usize) -> Parsed<Option<bool>> {
        let outer = self.flags;
        if depth > MAX_DEPTH {
            return Err("it nests more than 32 levels");
        } else if ["?=", "?!", "?<=", "?<!", "?>"].iter().any(|start| self.rest.starts_with(start)) {
            return Err("look-around and atomic groups are not implemented");
        } else if self.eat("?<") {
            self.groups += 1;
            let name = self.until('>').filter(|name| name.chars().all(|c| c.is_ascii_alphanumeric()));
            let _ = write!(self.out, "(?<{}>", name.ok_or("it has an invalid group name")?);
        } else if self.eat("?") {
            let mut is_on = true;
            loop {
                match self.next() {
                    Some(')') => return Ok(None),
                    Some(':') => break,
                    Some('-') if is_on => is_on = false,
                    Some('i') => self.flags.ignores_case = is_on,
                    Some('u') => self.flags.is_unicode_case = is_on,
                    Some('s') => self.flags.is_dot_all = is_on,
                    Some('m') => self.flags.is_multiline = is_on,
                    Some('d') => self.flags.has_unix_lines = is_on,
                    Some('x') => self.flags.has_comments = is_on,
                    _ => return Err("only the flags i, u, s, m, d and x are implemented"),
                }
            }
            self.out += "(?:";
        } else {
            self.groups += 1;
            self.out.push('(');
        }
        let is_optional = self.alternatives(depth)?;
        self.flags = outer;
        self.out.push(')');
        if self.eat(")") { Ok(Some(is_optional)) } else { Err("it has an unclosed group") }
    }

    /// Translates a character class, starting after its opening `[`.
    fn class(&mut self, depth: usize) -> Parsed<String> {
        if depth > MAX_DEPTH {
            return Err("it nests more than 32 levels");
        }
        let mut class = String::from(if self.eat("^") { "[^" } else { "[" });
        let start = class.len();
        loop {
            match self.next().ok_or(BAD_CLASS)? {
                ']' if class.ends_with("&&") => return Err(BAD_CLASS),
                ']' if class.len() > start => return Ok(class + "]"),
                '[' => class += &self.class(depth + 1)?,
                '&' if self.eat("&") => {
                    // Accept `&&` only between members and a nested class, because Java's reading of other forms has changed
                    // between versions.
                    if class.len() == start || !self.eat("[") {
                        return Err("&& must be between members and a nested class, as in [a-z&&[^x]]");
                    }
                    class += &format!("&&{}", self.class(depth + 1)?);
                    if !self.rest.starts_with(']') {
                        return Err("&& and its nested class must end the class");
                    }
                }
                c => match self.item(c)? {
                    Item::Class(inner) => class += &inner,
                    Item::Char(first)
                        if !self.rest.starts_with("-]") && !self.rest.starts_with("-[") && self.eat("-") =>
                    {
                        let c = self.next().ok_or(BAD_CLASS)?;
                        let Item::Char(last) = self.item(c)? else { return Err(BAD_CLASS) };
                        class += &self.range(first, last)?;
                    }
                    Item::Char(c) => class += &self.range(c, c)?,
                },
            }
        }
    }

    /// Translates a range of characters into the members of a Rust character class. Without the flag `u`, Java ignores only
    /// the case of ASCII letters.
    fn range(&mut self, first: char, last: char) -> Parsed<String> {
        let mut members = format!("{}-{}", hex(first), hex(last));
        if self.flags.ignores_case {
            let is_unicode = self.flags.is_unicode_case;
            self.caveats.folds_unicode |= is_unicode;
            if is_unicode && u32::from(last).saturating_sub(first.into()) > 4096 {
                return Err("it has too wide a range for the flags i and u");
            }
            for c in (first..=last).take_while(|c| is_unicode || c.is_ascii()) {
                let cases = [c.to_uppercase().collect::<Vec<_>>(), c.to_lowercase().collect()];
                let others = cases.into_iter().filter(|it| it.len() == 1).flatten();
                members.extend(others.filter(|other| !(first..=last).contains(other)).map(hex));
            }
        }
        Ok(members)
    }

    /// Parses one member of a character class: the character `c`, or the escape sequence that `c` begins.
    fn item(&mut self, c: char) -> Parsed<Item> {
        if self.flags.has_comments && (c == '#' || SPACES.contains(&c)) {
            return Err("with the flag x, white space and # in a class must be escaped");
        } else if c != '\\' {
            return Ok(Item::Char(c));
        }
        let c = self.next().ok_or(BAD_ESCAPE)?;
        let code = |digits: Option<&str>, radix| {
            let digits = digits.filter(|it| !it.starts_with('+'));
            digits
                .and_then(|it| char::from_u32(u32::from_str_radix(it, radix).ok()?))
                .map(Item::Char)
                .ok_or(BAD_ESCAPE)
        };
        let members = match c {
            'd' | 'D' => "[:digit:]".to_owned(),
            's' | 'S' => "[:space:]".to_owned(),
            'w' | 'W' => "[:word:]".to_owned(),
            'h' | 'H' => r"\x20\t\xa0\u1680\u180e\u2000-\u200a\u202f\u205f\u3000".to_owned(),
            'v' | 'V' => r"\n-\r\x85\u2028\u2029".to_owned(),
            'p' | 'P' => {
                let name = if self.eat("{") { self.until('}') } else { self.take(1) };
                self.property(name.ok_or(BAD_ESCAPE)?)?
            }
            'x' => return code(if self.eat("{") { self.until('}') } else { self.take(2) }, 16),
            'u' => return code(self.take(4), 16),
            // Reject octal escapes under the regex flag `x`, because Java then skips white space between their digits.
            '0' if self.flags.has_comments => return Err(BAD_ESCAPE),
            '0' => {
                let most = if self.rest.starts_with(['0', '1', '2', '3']) { 3 } else { 2 };
                let digits = self.rest.bytes().take(most).take_while(|it| matches!(it, b'0'..=b'7')).count();
                return code(self.take(digits), 8);
            }
            '1'..='9' | 'k' => return Err("back-references are not implemented"),
            't' => return Ok(Item::Char('\t')),
            'n' => return Ok(Item::Char('\n')),
            'r' => return Ok(Item::Char('\r')),
            'f' => return Ok(Item::Char('\x0c')),
            'a' => return Ok(Item::Char('\x07')),
            'e' => return Ok(Item::Char('\x1b')),
            c if c.is_ascii_alphabetic() => return Err(BAD_ESCAPE),
            c => return Ok(Item::Char(c)),
        };
        Ok(Item::Class(format!("[{}{members}]", if c.is_uppercase() { "^" } else { "" })))
    }

    /// Translates Java's `\p{name}` into the members of a Rust character class.
    fn property(&self, name: &str) -> Parsed<String> {
        let ignores_case = self.flags.ignores_case;
        if POSIX_CLASSES.contains(&name) {
            let name = if ignores_case && matches!(name, "Lower" | "Upper") { "Alpha" } else { name };
            return Ok(format!("[:{}:]", name.to_ascii_lowercase()));
        }
        let bare = name.strip_prefix("Is").unwrap_or(name);
        let is_category = matches!(bare.as_bytes(), [b'A'..=b'Z'] | [b'A'..=b'Z', b'a'..=b'z']);
        match bare {
            "Lu" | "Ll" | "Lt" if ignores_case => Ok(r"\p{Lu}\p{Ll}\p{Lt}".to_owned()),
            "Alphabetic" => Ok(r"\p{Alphabetic}".to_owned()),
            "Letter" => Ok(r"\p{L}".to_owned()),
            "Digit" => Ok(r"\p{Nd}".to_owned()),
            _ if is_category => Ok(format!("\\p{{gc={bare}}}")),
            _ if bare != name && bare.chars().all(|c| c.is_ascii_alphabetic() || c == '_') => {
                Ok(format!("\\p{{sc={bare}}}"))
            }
            _ => {
                Err("of the \\p classes, only POSIX classes, Unicode categories and scripts are implemented")
            }
        }
    }
}
