//! The property table as a page of Markdown: `docs/reference/properties.md`, written by `cargo xtask docs`.
//!
//! Supported properties come first, each with its description. The others follow, each with the reason.

use std::fmt::Write;

use super::is_authentication_property;
use super::release::{Aspect, differences_of_3_9};
use super::table::{Change, Handling, Property, Scope, properties};
use super::value::{PropertyType, Range};

const HEAD: &str = "# Properties

Generated from the property table (`crates/metadata/src/properties/table`) by `cargo xtask docs`; a test keeps it up to date.

`weir server FILE` reads Kafka's `server.properties` unchanged. It knows every property of Kafka 3.9 and 4.x. Startup fails
if a value has the wrong type or is out of range, and the error names the value and the limit. It also fails if a property
requests an unsupported feature that cannot be ignored safely: a custom authorizer, a controller-only node,
a custom remote log metadata manager, or ZooKeeper on other hosts. (ZooKeeper on this host, as in Kafka 3.9's sample file, is
ignored with a warning.) All other properties are accepted, and the startup log reports those that have no effect. An
unknown name causes a warning that suggests the closest known one.

Sizes accept the units `KiB`, `MiB`, `GiB` and `TiB`; weir's own properties, its commands, its consumers and the agent also accept `K`, `M`, `G` and `T`,
which are binary too, and `KB`, `MB`, `GB` and `TB`, which count in powers of 1,000.
`--override name=value` takes precedence over the file. A standalone
server keeps one replica of each partition: replication factors above 1 in the file become 1, `min.insync.replicas` is
capped at 1, and the startup log reports both. \"In a cluster\" marks properties that only a
[cluster member](replication.md) reads.

**Change** says how a value can be updated while the server runs: `restart`: read-only; `broker`: per broker; `cluster`: per
broker or cluster-wide, with `kafka-configs --alter` or IncrementalAlterConfigs; `any`: on the resource where it is set. A
value that does not fit in the memory plan is rejected. `restart with SASL`: dynamic in Kafka, but weir reads it from the
file only, and a broker with a SASL listener refuses a dynamic change. A property with an empty default has no value until
it is set. [Limits](limits.md) lists the features that are not supported.
";

/// Renders the whole reference page of the properties.
pub fn to_markdown() -> String {
    let mut page = HEAD.to_owned();
    let broker = |own: bool| move |row: &&Property| row.scope == Scope::Broker && row.own == own;
    section(&mut page, "weir properties", &properties().iter().filter(broker(true)).collect::<Vec<_>>());
    let kafkas: Vec<&Property> = properties().iter().filter(broker(false)).collect();
    let of = |handling| kafkas.iter().copied().filter(|row| row.handling == handling).collect::<Vec<_>>();
    section(&mut page, "Broker: supported", &of(Handling::Served));
    section(&mut page, "Broker: replaced by another mechanism", &of(Handling::Replaced));
    for (scope, title) in [
        (Scope::Topic, "Topics"),
        (Scope::Group, "Groups"),
        (Scope::ClientMetrics, "Client metrics subscriptions"),
    ] {
        section(&mut page, title, &properties().iter().filter(|row| row.scope == scope).collect::<Vec<_>>());
    }
    without_effect(&mut page, "Broker: accepted, not supported yet", &of(Handling::Later));
    without_effect(&mut page, "Broker: accepted without effect", &of(Handling::Nothing));
    kafka_3_9(&mut page);
    page
}

fn kafka_3_9(page: &mut String) {
    page.push_str(
        "\n## Kafka 3.9\n\nThe tables above are Kafka 4's. A [node that follows Kafka 3.9](takeover.md#defaults-and-validation) \
         describes the properties\nmarked (3.9) instead of those marked (4.x), refuses topic configs marked (4.x), and \
         differs as listed here.\n\n| Property | Differs in | On such a node |\n|---|---|---|\n",
    );
    for difference in differences_of_3_9() {
        let aspect = match difference.aspect {
            Aspect::Default => "default",
            Aspect::Range => "range",
            Aspect::Change => "change",
            Aspect::Type => "type",
        };
        let text = match (difference.is_applied, difference.aspect, difference.text) {
            (false, _, text) => format!("*not as in 3.9:* {text}"),
            (true, Aspect::Default, "-") => "no value".to_owned(),
            (true, Aspect::Default, text) => format!("`{text}`"),
            (true, _, "-") => "any value".to_owned(),
            (true, _, text) => Range::parse(text).as_ref().map(range).unwrap_or_default(),
        };
        let _ = writeln!(page, "| `{}` | {aspect} | {text} |", difference.property.name);
    }
}

fn section(page: &mut String, title: &str, rows: &[&Property]) {
    let _ = writeln!(page, "\n## {title}\n");
    page.push_str(
        "| Property | Type | Default | Range | Change | Description | Memory \
         |\n|---|---|---|---|---|---|---|\n",
    );
    for row in rows {
        let memory = row.memory.unwrap_or_default();
        let meaning = match row.handling {
            Handling::Served | Handling::Replaced => row.text.to_owned(),
            Handling::Later | Handling::Nothing => format!("*no effect:* {}", row.text),
        };
        let _ = writeln!(page, "{} {} | {memory} |", cells(row), escaped(&meaning));
    }
}

fn without_effect(page: &mut String, title: &str, rows: &[&Property]) {
    let _ = writeln!(page, "\n## {title}\n");
    page.push_str("| Property | Type | Default | Range | Change | Reason |\n|---|---|---|---|---|---|\n");
    for row in rows {
        let _ = writeln!(page, "{} {} |", cells(row), escaped(row.text));
    }
}

/// The first five cells of a property's row in the Markdown table, with the closing bar.
fn cells(row: &Property) -> String {
    let release = match (row.only_before_4, row.since_4) {
        (true, _) => " (3.9)",
        (_, true) => " (4.x)",
        _ => "",
    };
    let default = match row.default {
        // Show the default of `log.dirs.auto.format` as unset: writing its default value into the properties file would skip
        // the check for a missing disk.
        _ if row.name == "log.dirs.auto.format" => "unset".to_owned(),
        None => String::new(),
        Some("") => "`\"\"`".to_owned(),
        Some(text) => format!("`{text}`"),
    };
    let change = match row.change {
        _ if row.is_read_only() => "restart",
        Change::ReadOnly => "restart",
        _ if is_authentication_property(row.name) => "restart with SASL",
        Change::PerBroker => "broker",
        Change::ClusterWide => "cluster",
        Change::Any => "any",
    };
    format!(
        "| `{}`{release} | {} | {} | {} | {change} |",
        row.name,
        type_name(row.kind),
        escaped(&default),
        escaped(&range(&row.range)),
    )
}

fn type_name(kind: PropertyType) -> String {
    kind.name().to_ascii_lowercase()
}

fn range(range: &Range) -> String {
    let number = |value: f64| if value.fract() == 0.0 { format!("{value:.0}") } else { value.to_string() };
    match range {
        Range::Any => String::new(),
        Range::NonEmpty => "not empty".to_owned(),
        Range::ThrottledReplicas => "`partition:broker,…` or `*`".to_owned(),
        Range::OneOf { words, ignore_case } => {
            let words: Vec<String> = words.iter().map(|word| format!("`{word}`")).collect();
            let case = if *ignore_case { " in any case" } else { "" };
            format!("{}{case}", words.join(", "))
        }
        Range::Number { min, max, or } => {
            let bounds = match max.is_finite() {
                true => format!("{} to {}", number(*min), number(*max)),
                false => format!("at least {}", number(*min)),
            };
            or.map(|or| format!("{bounds}, or {}", number(or))).unwrap_or(bounds)
        }
    }
}

fn escaped(text: &str) -> String {
    text.replace('|', "\\|")
}
