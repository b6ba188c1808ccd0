//! Parses `jcmd GC.class_histogram`, keeping the largest classes and those related to direct memory.

use std::collections::BTreeMap;

use super::Parser;
use super::lines::{Line, Problems, excerpt};
use crate::language::text;

/// Number of leading rows, the largest classes, that are always kept.
const LARGEST: u64 = 20;
const MAX_CLASSES: usize = 1024;

/// The histogram's row for one class.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClassRow {
    /// Number of instances.
    pub instances: u64,
    /// Shallow size of all instances, in bytes.
    pub bytes: u64,
    /// The line number in the evidence file.
    pub line: u64,
}

/// A parsed class histogram: the rows of the classes that matter for the diagnosis, and the total.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClassHistogram {
    /// Rows by class name as Java writes it (`[B` for byte arrays).
    pub classes: BTreeMap<String, ClassRow>,
    /// The row with the total of all classes.
    pub total: Option<ClassRow>,
    /// The version of the JDK that the rows name, such as `17.0.15`.
    pub(crate) java_version: Option<(String, u64)>,
}

impl ClassHistogram {
    /// Returns the number of instances of `class`, or 0 if the histogram does not list it.
    pub fn instances(&self, class: &str) -> u64 {
        self.classes.get(class).map_or(0, |row| row.instances)
    }
}

#[derive(Debug, Default)]
pub(crate) struct ClassHistogramParser {
    found: ClassHistogram,
    rows: u64,
    /// Whether the histogram's header was seen. Without it, the text is an excerpt and no total row is expected.
    has_header: bool,
}

impl Parser for ClassHistogramParser {
    type Output = ClassHistogram;

    fn line(&mut self, line: Line<'_>, problems: &mut Problems) {
        let text = line.text.replace(',', "");
        let Some(first) = text.split_whitespace().next() else { return };
        let mut words = text.split_whitespace().skip_while(|word| word.ends_with(':') || *word == "Total");
        let mut row = || {
            Some(ClassRow {
                instances: words.next()?.parse().ok()?,
                bytes: words.next()?.parse().ok()?,
                line: line.number,
            })
        };
        if first == "Total" {
            match row() {
                Some(row) => self.found.total = Some(row),
                None => problems.add(line.number, text!("no total in this line", "这一行中没有合计")),
            }
            return;
        }
        if first == "num" || first.starts_with("---") {
            self.has_header = true;
            return;
        }
        let Some(row) = row() else {
            problems.add(line.number, text!("invalid class histogram row", "不是类直方图的行"));
            return;
        };
        let Some(class) = words.next() else {
            problems.add(line.number, text!("the row has no class name", "该行没有类名"));
            return;
        };
        self.rows += 1;
        if self.found.java_version.is_none() {
            let module =
                words.next().and_then(|module| module.strip_prefix("(java.base@")?.strip_suffix(')'));
            self.found.java_version = module.map(|version| (version.to_owned(), line.number));
        }
        if (self.rows <= LARGEST || is_of_interest(class)) && self.found.classes.len() < MAX_CLASSES {
            self.found.classes.insert(excerpt(class), row);
        }
    }

    fn finish(self, problems: &mut Problems) -> ClassHistogram {
        if self.has_header && self.found.total.is_none() {
            problems.add(
                0,
                text!(
                    "the class histogram is truncated: the total is missing",
                    "类直方图：缺少合计行，内容不完整"
                ),
            );
        }
        self.found
    }
}

fn is_of_interest(class: &str) -> bool {
    [
        "java.nio.",
        "[Ljava.nio.",
        "sun.nio.ch.",
        "jdk.internal.ref.Cleaner",
        "sun.misc.Cleaner",
        "org.apache.kafka.common.network.",
    ]
    .iter()
    .any(|start| class.starts_with(start))
        || class.contains("io.netty.buffer.Pool")
        || class.contains("AdaptivePoolingAllocator$Chunk")
        || crate::catalog::counted_as(class).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::evidence::parse_text;

    #[test]
    fn rows_of_jdk_8_and_later_are_read() {
        let text = " num     #instances         #bytes  class name (module)\n----------------------\n\
                    \x20  1:         13227       21682448  [B (java.base@17.0.15)\n\
                    \x20 40:            52           3744  java.nio.DirectByteBuffer (java.base@17.0.15)\n\
                    \x20 41:            23            552  sun.nio.ch.Util$BufferCache\nTotal         50621       23319432\n";
        let (found, problems) = parse_text::<ClassHistogramParser>(text.as_bytes());
        assert_eq!(problems, []);
        assert_eq!(found.instances("java.nio.DirectByteBuffer"), 52);
        assert_eq!(found.instances("sun.nio.ch.Util$BufferCache"), 23);
        assert_eq!(found.instances("absent"), 0);
        assert_eq!(found.total.unwrap().bytes, 23_319_432);
        assert_eq!(found.java_version, Some(("17.0.15".to_owned(), 3)));
    }

    #[test]
    fn a_histogram_that_breaks_off_says_so() {
        let text = " num     #instances         #bytes  class name\n   1:  1 16 a.B\n   2:  x\n";
        let (found, problems) = parse_text::<ClassHistogramParser>(text.as_bytes());
        assert_eq!(found.instances("a.B"), 1);
        assert_eq!(problems.len(), 2);
        assert_eq!(problems[0].line, 3);
    }
}
