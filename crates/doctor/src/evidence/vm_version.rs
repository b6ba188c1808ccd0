//! `jcmd VM.version`: which JVM it is.

use super::Parser;
use super::lines::{Line, Problems, excerpt};
use crate::language::text;
use crate::pattern::{groups, pattern};

/// The JVM's version.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VmVersion {
    /// The JVM's description, such as `OpenJDK 64-Bit Server VM version 17.0.15+6`, and the number of the line on which it
    /// was found.
    pub vm: Option<(String, u64)>,
    /// The Java version, such as `17.0.15`, and its line.
    pub(crate) java_version: Option<(String, u64)>,
}

/// Whether a line is the first of `VM.version`.
pub(crate) fn is_head(text: &str) -> bool {
    stated(text).is_some()
        || text
            .split_once(" VM version ")
            .is_some_and(|(_, version)| version.starts_with(|c: char| c.is_ascii_digit()))
}

/// The version in the output of `java -version`, in a crash log or `VM.info`, or on a line such as `JDK: 17.0.7`.
fn stated(text: &str) -> Option<&str> {
    let forms = pattern!(
        r#"^(?:(?:openjdk|java) version "|# JRE version: [^\d]*|(?:JDK|Java)(?: version| ?版本)?\s*[:=]\s*(?:[A-Za-z]+ )?)(\d[\w.+-]*)(?:[")].*)?$"#
    );
    groups(forms, text).map(|[version]| version)
}

#[derive(Debug, Default)]
pub(crate) struct VmVersionParser {
    found: VmVersion,
}

impl Parser for VmVersionParser {
    type Output = VmVersion;

    fn line(&mut self, line: Line<'_>, problems: &mut Problems) {
        let text = line.text.trim();
        if let Some((_, version)) = text.split_once(" VM version ") {
            self.found.vm = Some((excerpt(text), line.number));
            // Take the Java version from the first line too, because some builds of JDK 8 print no second line.
            self.found.java_version.get_or_insert_with(|| (excerpt(version), line.number));
        } else if let Some(version) = stated(text).or_else(|| text.strip_prefix("JDK ")) {
            self.found.java_version = Some((excerpt(version), line.number));
        } else if !text.is_empty() {
            problems.add(
                line.number,
                text!("this line is not part of VM.version", "这一行不属于 VM.version 的输出"),
            );
        }
    }

    fn finish(self, _: &mut Problems) -> VmVersion {
        self.found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::evidence::parse_text;

    #[test]
    fn both_lines_are_read() {
        let text = "OpenJDK 64-Bit Server VM version 17.0.15+6-Debian-1deb12u1\nJDK 17.0.15\n?\n";
        let (found, problems) = parse_text::<VmVersionParser>(text.as_bytes());
        assert_eq!(found.java_version, Some(("17.0.15".to_owned(), 2)));
        assert!(found.vm.unwrap().0.starts_with("OpenJDK"));
        assert_eq!(problems.len(), 1);
        let (old, _) =
            parse_text::<VmVersionParser>(b"OpenJDK 64-Bit Server VM version 25.292-b10\nJDK 8.0_292\n");
        assert_eq!(old.java_version.unwrap().0, "8.0_292");
    }
}
