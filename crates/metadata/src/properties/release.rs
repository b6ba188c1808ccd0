//! The Kafka release whose defaults and validation a node follows, and how 3.9 differs: the rows of `table/kafka_3_9.txt`.

use std::sync::LazyLock;

use super::table::{Property, Scope, lookup};
use super::value::{Range, Value};
use crate::MetadataError;

/// The Kafka release whose property table applies. [`crate::origin`] decides it for a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Release {
    /// Kafka 4, which the property table describes.
    #[default]
    Kafka4,
    /// Kafka 3.9. Every value that Kafka 4 accepts is accepted too, so following 3.9 makes no file invalid.
    Kafka3_9,
}

/// A way in which a property can differ between releases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Aspect {
    /// The property's default value differs in Kafka 3.9.
    Default,
    /// The property's valid values.
    Range,
    /// The property's type in DescribeConfigs.
    Type,
    /// Whether the property can be changed without a restart.
    Change,
}

/// A difference between Kafka 3.9 and the property table.
#[derive(Debug)]
pub struct Difference {
    /// The broker or topic property that Kafka 3.9 treats differently from later releases.
    pub property: &'static Property,
    /// What differs about the property in Kafka 3.9, such as its default or its valid range.
    pub aspect: Aspect,
    /// Whether weir applies this difference on a node that follows Kafka 3.9's behavior.
    pub is_applied: bool,
    /// If the difference is applied, 3.9's default or range in the table's notation. Otherwise a description
    /// of the difference.
    pub text: &'static str,
}

static DIFFERENCES: LazyLock<Vec<Difference>> = LazyLock::new(|| {
    let lines = include_str!("table/kafka_3_9.txt").lines().filter(|line| !line.starts_with('#'));
    lines.map(|line| difference(line).unwrap_or_else(|| panic!("row of kafka_3_9.txt: {line}"))).collect()
});

/// Returns how Kafka 3.9's definitions of properties differ from those in weir's property table, for the properties that
/// both have.
pub fn differences_of_3_9() -> &'static [Difference] {
    &DIFFERENCES
}

fn difference(line: &'static str) -> Option<Difference> {
    let mut columns = line.split(" | ");
    let scope = match columns.next()? {
        "broker" => Scope::Broker,
        "topic" => Scope::Topic,
        _ => return None,
    };
    let property = lookup(scope, columns.next()?)?;
    let (aspect, is_applied) = match columns.next()? {
        "default" => (Aspect::Default, true),
        "range" => (Aspect::Range, true),
        "other default" => (Aspect::Default, false),
        "other range" => (Aspect::Range, false),
        "other change" => (Aspect::Change, false),
        "other type" => (Aspect::Type, false),
        _ => return None,
    };
    Some(Difference { property, aspect, is_applied, text: columns.next()? })
}

impl Release {
    /// The default or valid range that this Kafka release has for a property, if it differs from the property table and weir
    /// applies the difference.
    fn applied(self, row: &Property, aspect: Aspect) -> Option<&'static str> {
        let rows = if self == Self::Kafka3_9 { differences_of_3_9() } else { &[] };
        let is_for_row = |it: &&Difference| it.property.scope == row.scope && it.property.name == row.name;
        rows.iter().filter(is_for_row).find(|it| it.is_applied && it.aspect == aspect).map(|it| it.text)
    }

    /// The default of `row` in this release.
    pub fn default_of(self, row: &Property) -> Option<Value> {
        match self.applied(row, Aspect::Default) {
            None => row.default_value(),
            Some("-") => None,
            Some(text) => Value::parse(row.name, row.kind, &Range::Any, text.trim_matches('"')).ok(),
        }
    }

    /// Parses and checks a value of `row` as this release does.
    ///
    /// # Errors
    /// [`MetadataError::InvalidValue`], with this release's limit.
    pub fn parse(self, row: &Property, text: &str) -> Result<Value, MetadataError> {
        row.parse(text).or_else(|error| match self.applied(row, Aspect::Range).and_then(Range::parse) {
            Some(range) => Value::parse(row.name, row.kind, &range, text),
            None => Err(error),
        })
    }

    /// Whether this release has the property. Every release has weir's own.
    pub fn has(self, row: &Property) -> bool {
        match self {
            Self::Kafka4 => !row.only_before_4,
            Self::Kafka3_9 => !row.since_4,
        }
    }
}
