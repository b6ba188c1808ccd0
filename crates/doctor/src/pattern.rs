//! Regular expressions that are compiled once, on first use.

use regex::Regex;

/// Compiles a pattern with ASCII meanings of `\b`, `\d` and `\w`: Chinese text puts no space around a setting or a number.
pub(crate) fn compile(source: &str) -> Regex {
    let source = source.replace(r"\b", r"(?-u:\b)").replace(r"\d", "[0-9]").replace(r"\w", "[0-9A-Za-z_]");
    Regex::new(&source).expect("patterns are literals of this crate")
}

/// Concatenates string literals into a regular expression that is compiled once, and yields it as a `&'static Regex`.
macro_rules! pattern {
    ($($part:literal),+ $(,)?) => {{
        static PATTERN: std::sync::LazyLock<regex::Regex> =
            std::sync::LazyLock::new(|| $crate::pattern::compile(concat!($($part),+)));
        &*PATTERN
    }};
}
pub(crate) use pattern;

/// The groups of the first match; a group that did not take part is empty.
pub(crate) fn groups<'t, const N: usize>(pattern: &Regex, text: &'t str) -> Option<[&'t str; N]> {
    // Most lines do not match, and `is_match` does not allocate.
    let found = pattern.is_match(text).then(|| pattern.captures(text))??;
    Some(std::array::from_fn(|index| found.get(index + 1).map_or("", |group| group.as_str())))
}
