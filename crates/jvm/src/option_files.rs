//! Reads and writes the files in which a JVM takes options, so that their options are filtered like all others.

use std::fs::File;
use std::io::Read;

const MAX_FILE_BYTES: u64 = 1 << 20;

/// The options in the file that `option` names as `@file` or `-XX:VMOptionsFile=file`. `None` for any other option, and for
/// a file that cannot be read, which is left to the JVM to report.
pub(crate) fn options_in(option: &str) -> Option<Vec<String>> {
    let Some(path) = option.strip_prefix('@') else { return vm_options_in(option) };
    let arguments = parse_arguments(&read(path)?);
    Some(arguments.into_iter().flat_map(|it| vm_options_in(&it).unwrap_or_else(|| vec![it])).collect())
}

fn vm_options_in(option: &str) -> Option<Vec<String>> {
    Some(words(&read(option.strip_prefix("-XX:VMOptionsFile=")?)?).map(unquote).collect())
}

fn read(path: &str) -> Option<String> {
    let mut bytes = Vec::new();
    File::open(path).ok()?.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes).ok()?;
    (bytes.len() as u64 <= MAX_FILE_BYTES).then(|| String::from_utf8_lossy(&bytes).into_owned())
}

/// Tracks the open quote, and returns whether `char` opens or closes it.
fn toggles(quote: &mut Option<char>, char: char) -> bool {
    match *quote {
        None if matches!(char, '"' | '\'') => *quote = Some(char),
        Some(open) if open == char => *quote = None,
        _ => return false,
    }
    true
}

/// The options of a variable such as `JAVA_TOOL_OPTIONS` or of a VM options file, with their quotes. White space between
/// quotes belongs to the option.
pub(crate) fn words(text: &str) -> impl Iterator<Item = &str> {
    let mut quote = None;
    text.split(move |char| !toggles(&mut quote, char) && quote.is_none() && char.is_ascii_whitespace())
        .filter(|word| !word.is_empty())
}

/// Converts one option from [`words`] to the text that the JVM sees, without its quotes.
pub(crate) fn unquote(word: &str) -> String {
    let mut quote = None;
    word.chars().filter(|char| !toggles(&mut quote, *char)).collect()
}

/// Quotes an option in the syntax that [`words`] parses, which has no escapes.
pub(crate) fn quote(option: &str) -> String {
    format!("'{}'", option.replace('\'', "'\"'\"'"))
}

/// Parses an argument file of the `java` launcher, which has comments, and escapes between quotes. Input is untrusted.
fn parse_arguments(text: &str) -> Vec<String> {
    let (mut arguments, mut argument, mut quote) = (Vec::new(), String::new(), None);
    let (mut chars, is_line_end) = (text.chars().peekable(), |char: char| matches!(char, '\n' | '\r'));
    while let Some(char) = chars.next() {
        if is_line_end(char) || (quote.is_none() && char.is_ascii_whitespace()) {
            arguments.push(std::mem::take(&mut argument));
            quote = None;
        } else if char == '#' && quote.is_none() {
            argument.clear();
            while chars.next_if(|it| !is_line_end(*it)).is_some() {}
        } else if char == '\\' && quote.is_some() {
            match chars.next() {
                Some('\n' | '\r') => while chars.next_if(char::is_ascii_whitespace).is_some() {},
                Some('n') => argument.push('\n'),
                Some('r') => argument.push('\r'),
                Some('t') => argument.push('\t'),
                Some('f') => argument.push('\x0c'),
                other => argument.extend(other),
            }
        } else if !toggles(&mut quote, char) {
            argument.push(char);
        }
    }
    arguments.push(argument);
    arguments.retain(|it| !it.is_empty());
    arguments
}

/// Formats `options` as the text of a JVM argument file, one quoted option per line.
pub(crate) fn format_arguments(options: &[String]) -> String {
    let escape =
        |it: &String| it.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n").replace('\r', "\\r");
    options.iter().flat_map(|it| ["\"".to_owned(), escape(it), "\"\n".to_owned()]).collect()
}

/// Fuzzes the parsers of both kinds of option files. Whatever they read must reach a child JVM unchanged.
pub fn fuzz_option_file(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let arguments = parse_arguments(&text);
    assert!(arguments.iter().all(|it| !it.is_empty()) && arguments.concat().len() <= text.len());
    assert_eq!(parse_arguments(&format_arguments(&arguments)), arguments);
    for options in [arguments, words(&text).map(unquote).collect()] {
        let variable = Vec::from_iter(options.iter().map(|it| quote(it))).join(" ");
        assert_eq!(Vec::from_iter(words(&variable).map(unquote)), options);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_argument_file_has_comments_escapes_and_continued_lines() {
        let text = "# -Xmx1g\r\n-Da=\"b #c\\t\\\"\" -Db=c:\\d # -ea\n'-Dc=one\\\n   two' \"-Dd=open\n-da";
        assert_eq!(parse_arguments(text), ["-Da=b #c\t\"", "-Db=c:\\d", "-Dc=onetwo", "-Dd=open", "-da"]);
    }

    #[test]
    fn the_options_of_any_file_are_passed_on_unchanged() {
        let (mut rng, alphabet) = (weir_testkit::rng(), b"anrtf #@'\"\\\n\r\t\x0c\0\xc3\xa9");
        for _ in 0..5_000 {
            let length = rng.usize(..24);
            fuzz_option_file(&Vec::from_iter((0..length).map(|_| alphabet[rng.usize(..alphabet.len())])));
        }
    }

    #[test]
    fn a_file_above_the_limit_is_left_to_the_jvm() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (length, expected) in [(MAX_FILE_BYTES, Some(vec![])), (MAX_FILE_BYTES + 1, None)] {
            std::fs::write(&file, " ".repeat(length as usize)).unwrap();
            assert_eq!(options_in(&format!("@{}", file.path().display())), expected);
        }
    }

    #[test]
    fn any_options_are_read_as_they_were_written() {
        let (mut rng, alphabet) = (weir_testkit::rng(), Vec::from_iter("an é#@'\"\\\n\r\t".chars()));
        for _ in 0..2_000 {
            let mut text = || -> String { (0..8).map(|_| alphabet[rng.usize(..alphabet.len())]).collect() };
            let options = [text(), text(), text()];
            assert_eq!(parse_arguments(&format_arguments(&options)), options);
            let variable = options.each_ref().map(|it| quote(it)).join(" ");
            assert_eq!(Vec::from_iter(words(&variable).map(unquote)), options);
            assert!(parse_arguments(&options.concat()).iter().all(|it| !it.is_empty()));
        }
    }
}
