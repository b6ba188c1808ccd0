//! The property table: rows of `table/*.txt`, read once. A row that does not parse is our bug and fails the tests.

use std::collections::HashMap;
use std::sync::LazyLock;

use super::value::{PropertyType, Range, Value};

/// The kind of resource that a property configures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Scope {
    /// The property configures a broker, in `server.properties` or as a dynamic config.
    Broker,
    /// The property configures a topic.
    Topic,
    /// The property configures a group.
    Group,
    /// The property configures a client-metrics subscription.
    ClientMetrics,
}

/// Whether a property can be changed while the server runs, and for which brokers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// Changing the property requires a restart.
    ReadOnly,
    /// The property is dynamic for a single broker.
    PerBroker,
    /// The property is dynamic for a single broker or for all brokers.
    ClusterWide,
    /// The property can change at any time, as topic, group and client-metrics configs can.
    Any,
}

/// Kafka's importance of a property.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Importance {
    High,
    Medium,
    Low,
}

/// What weir does with a property.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Handling {
    /// The property is supported, with Kafka's meaning.
    Served,
    /// The property is accepted, but weir serves its purpose by another mechanism, which the property's description names.
    Replaced,
    /// The property is accepted, but its feature is not supported yet.
    Later,
    /// The property is accepted and has no effect.
    Nothing,
}

/// The only case in which a property has an effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Restriction {
    /// A value in the properties file has no effect, as for Kafka's replication throttles.
    Dynamic,
    /// A standalone server does not read the property.
    Members,
    /// Kafka's brokers do not read the property either.
    Controllers,
}

/// The definition of one property in the property table.
#[derive(Debug)]
pub struct Property {
    /// The property's name.
    pub name: &'static str,
    /// The kind of resource that the property configures.
    pub scope: Scope,
    /// The type of the property's value.
    pub kind: PropertyType,
    /// The default as text; `None` if there is no default.
    pub default: Option<&'static str>,
    /// The values that the property accepts.
    pub range: Range,
    /// How the property may change while the server runs.
    pub change: Change,
    /// The importance that Kafka's documentation gives the property.
    pub importance: Importance,
    /// Whether DescribeConfigs omits the property unless it is set.
    pub internal: bool,
    /// Whether the property exists in Kafka 3.9 and was removed in 4.0.
    pub only_before_4: bool,
    /// Whether the property was added after Kafka 3.9.
    pub since_4: bool,
    /// Whether the property is dynamic in Kafka but requires a restart in weir.
    pub by_restart: bool,
    /// Whether the property is weir's own, unknown to Kafka.
    pub own: bool,
    /// How weir handles the property.
    pub handling: Handling,
    /// For a topic config: the broker properties that give its default, in order of precedence.
    pub broker_names: Vec<&'static str>,
    /// The meaning of a supported property, or how weir handles any other.
    pub text: &'static str,
    /// The property's effect on memory use, if any.
    pub memory: Option<&'static str>,
    restriction: Option<Restriction>,
}

impl Property {
    /// Parses and checks a value of this property.
    ///
    /// # Errors
    /// [`MetadataError::InvalidValue`](crate::MetadataError::InvalidValue).
    pub fn parse(&self, text: &str) -> Result<Value, crate::MetadataError> {
        Value::parse_as(self.name, self.kind, &self.range, text, self.own)
    }

    /// Parses a property value that is already in effect, by Kafka 3.9's rules. It may predate Kafka 4.0, which raised the
    /// smallest segment size from 14 bytes to 1 MiB (KIP-1030).
    pub(super) fn parse_stored(&self, text: &str) -> Result<Value, crate::MetadataError> {
        super::Release::Kafka3_9.parse(self, text)
    }

    /// Whether changing the property requires a restart of weir.
    pub fn is_read_only(&self) -> bool {
        self.change == Change::ReadOnly || self.by_restart
    }

    pub(super) fn is_restricted_to(&self, restriction: Restriction) -> bool {
        self.restriction == Some(restriction)
    }

    /// The property's default, parsed as a value of its type.
    pub fn default_value(&self) -> Option<Value> {
        // Parse a default without checking its range, because some of Kafka's defaults lie outside their own range. The
        // tests parse every default.
        self.default.and_then(|text| Value::parse(self.name, self.kind, &Range::Any, text).ok())
    }
}

struct Table {
    rows: Vec<Property>,
    by_name: HashMap<(Scope, &'static str), usize>,
}

const FILES: [(Scope, bool, &str); 5] = [
    (Scope::Broker, false, include_str!("table/broker.txt")),
    (Scope::Broker, true, include_str!("table/weir.txt")),
    (Scope::Topic, false, include_str!("table/topic.txt")),
    (Scope::Group, false, include_str!("table/group.txt")),
    (Scope::ClientMetrics, false, include_str!("table/client_metrics.txt")),
];

static TABLE: LazyLock<Table> = LazyLock::new(|| {
    let mut rows = Vec::new();
    for (scope, own, text) in FILES {
        for line in text.lines().filter(|line| !line.starts_with('#') && !line.trim().is_empty()) {
            rows.push(row(scope, own, line).unwrap_or_else(|| panic!("property table row: {line}")));
        }
    }
    let by_name = rows.iter().enumerate().map(|(index, row)| ((row.scope, row.name), index)).collect();
    Table { rows, by_name }
});

/// All properties that weir knows, in the order of the property table.
pub fn properties() -> &'static [Property] {
    &TABLE.rows
}

/// Looks up a property by scope and name.
pub fn lookup(scope: Scope, name: &str) -> Option<&'static Property> {
    index_of(scope, name).and_then(|index| TABLE.rows.get(index))
}

/// The index of a property's row in [`properties`].
pub(super) fn index_of(scope: Scope, name: &str) -> Option<usize> {
    TABLE.by_name.get(&(scope, name)).copied()
}

pub(super) fn is_dynamic_only(name: &str) -> bool {
    lookup(Scope::Broker, name).is_some_and(|row| row.is_restricted_to(Restriction::Dynamic))
}

fn row(scope: Scope, own: bool, line: &'static str) -> Option<Property> {
    let mut columns = line.split(" | ").map(str::trim);
    let name = columns.next()?;
    let kind = match columns.next()? {
        "boolean" => PropertyType::Boolean,
        "int" => PropertyType::Int,
        "long" => PropertyType::Long,
        "short" => PropertyType::Short,
        "double" => PropertyType::Double,
        "string" => PropertyType::String,
        "list" => PropertyType::List,
        "class" => PropertyType::Class,
        "password" => PropertyType::Password,
        _ => return None,
    };
    let default = match columns.next()? {
        "-" => None,
        "\"\"" => Some(""),
        text => Some(text),
    };
    let range = Range::parse(columns.next()?)?;
    let mut flags = columns.next()?.split(' ');
    let change = match flags.next()? {
        "ro" => Change::ReadOnly,
        "broker" => Change::PerBroker,
        "cluster" => Change::ClusterWide,
        "any" => Change::Any,
        _ => return None,
    };
    let importance = match flags.next()? {
        "high" | "h" => Importance::High,
        "medium" | "m" => Importance::Medium,
        "low" | "l" => Importance::Low,
        _ => return None,
    };
    let marks: Vec<_> = flags.collect();
    let mut restriction = None;
    for mark in &marks {
        match *mark {
            "dynamic-only" => restriction = Some(Restriction::Dynamic),
            "members-only" => restriction = Some(Restriction::Members),
            "controllers-only" => restriction = Some(Restriction::Controllers),
            "internal" | "3.9" | "4.x" | "restart" => {}
            _ => return None,
        }
    }
    let handling = match columns.next()? {
        "served" => Handling::Served,
        "replaced" => Handling::Replaced,
        "later" => Handling::Later,
        "nothing" => Handling::Nothing,
        _ => return None,
    };
    let broker_names = match scope {
        Scope::Topic => columns.next()?.split(' ').filter(|name| *name != "-").collect(),
        _ => Vec::new(),
    };
    let text = columns.next()?;
    let memory = columns.next();
    Some(Property {
        name,
        scope,
        kind,
        default,
        range,
        change,
        importance,
        internal: marks.contains(&"internal"),
        only_before_4: marks.contains(&"3.9"),
        since_4: marks.contains(&"4.x"),
        by_restart: marks.contains(&"restart"),
        own,
        handling,
        broker_names,
        text,
        memory,
        restriction,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_parses_and_names_are_unique() {
        assert_eq!(TABLE.rows.len(), TABLE.by_name.len());
        let count = |scope, own| TABLE.rows.iter().filter(|row| row.scope == scope && row.own == own).count();
        assert_eq!(count(Scope::Broker, false), 428);
        assert_eq!(count(Scope::Topic, false), 41);
        assert_eq!(count(Scope::Group, false), 27);
        assert_eq!(count(Scope::ClientMetrics, false), 3);
        assert!(count(Scope::Broker, true) > 5);
    }

    #[test]
    fn a_description_states_the_restriction_of_its_property() {
        for (restriction, words) in [
            (Restriction::Dynamic, "Dynamic only"),
            (Restriction::Members, "In a cluster:"),
            (Restriction::Controllers, "read by Kafka's controllers only"),
        ] {
            for row in properties() {
                assert_eq!(row.is_restricted_to(restriction), row.text.starts_with(words), "{}", row.name);
            }
        }
    }

    #[test]
    fn every_default_has_the_type_of_its_property() {
        for row in properties() {
            assert_eq!(row.default.is_some(), row.default_value().is_some(), "{}", row.name);
            assert!(!row.text.is_empty(), "{}", row.name);
            assert!(row.text.len() < 160, "{} is one line", row.name);
        }
    }

    #[test]
    fn defaults_lie_in_their_ranges() {
        for row in properties() {
            if let Some(default) = row.default {
                assert!(row.parse(default).is_ok(), "{} = {default}", row.name);
            }
        }
    }

    #[test]
    fn topic_configs_name_broker_properties_that_exist() {
        for row in properties() {
            for name in &row.broker_names {
                assert!(lookup(Scope::Broker, name).is_some(), "{} <- {name}", row.name);
            }
        }
    }
}
