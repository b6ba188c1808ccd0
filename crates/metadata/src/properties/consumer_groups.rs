//! Checks the properties of consumer, share and streams groups against each other, and their assignors.

use super::broker_config::BrokerConfig;
use super::note::{Note, NoteLevel, note};
use super::{FromValue, keys};
use crate::MetadataError;

/// The built-in assignor that an entry of `group.consumer.assignors` stands for: a name, or Kafka's class.
pub fn assignor_name(entry: &str) -> Option<&'static str> {
    match entry {
        "uniform" | "org.apache.kafka.coordinator.group.assignor.UniformAssignor" => Some("uniform"),
        "range" | "org.apache.kafka.coordinator.group.assignor.RangeAssignor" => Some("range"),
        _ => None,
    }
}

/// Returns a message for each contradiction among the broker's `group.{kind}.*` properties.
pub(super) fn conflicts(config: &BrokerConfig, kind: &str) -> Vec<String> {
    const BOUNDED: [&str; 6] = [
        "session.timeout.ms",
        "heartbeat.interval.ms",
        "assignment.interval.ms",
        "record.lock.duration.ms",
        "delivery.count.limit",
        "partition.max.record.locks",
    ];
    let get = |name: &str| {
        let name = format!("group.{kind}.{name}");
        i32::from_value(config.value(&name)).map(|value| (value, format!("{name}={value}")))
    };
    let ascending = BOUNDED
        .iter()
        .flat_map(|name| {
            [get(&format!("min.{name}")).zip(get(name)), get(name).zip(get(&format!("max.{name}")))]
        })
        .chain([
            get("num.standby.replicas").zip(get("max.standby.replicas")),
            get("max.size").zip(get("max.share.sessions")),
        ]);
    let too_slow =
        get("heartbeat.interval.ms").zip(get("session.timeout.ms")).filter(|(low, high)| low.0 >= high.0);
    ascending
        .flatten()
        .filter(|(low, high)| low.0 > high.0)
        .map(|(low, high)| format!("{} is more than {}", low.1, high.1))
        .chain(too_slow.map(|(low, high)| format!("{} must be less than {}", low.1, high.1)))
        .collect()
}

pub(super) fn check(config: &BrokerConfig, notes: &mut Vec<Note>, errors: &mut Vec<MetadataError>) {
    errors.extend(conflicts(config, "consumer").into_iter().map(MetadataError::Conflict));
    // Conflicting properties of share and streams groups cause only a warning at startup, because earlier weir versions
    // ignored those properties.
    for conflict in ["share", "streams"].iter().flat_map(|kind| conflicts(config, kind)) {
        let name = conflict.split('=').next().unwrap_or_default();
        notes.push(note(NoteLevel::Warning, name, format!("{conflict}; Apache Kafka would not start")));
    }
    let built_in = [
        (keys::GROUP_SHARE_ASSIGNORS, "simple", "assignor.SimpleAssignor"),
        (keys::GROUP_STREAMS_ASSIGNORS, "sticky", "streams.assignor.StickyTaskAssignor"),
    ];
    for (key, name, class) in built_in {
        let is_other = |entry: &String| {
            entry != name && entry.strip_prefix("org.apache.kafka.coordinator.group.") != Some(class)
        };
        if let Some(other) = config.get(key).into_iter().find(is_other) {
            notes.push(note(
                NoteLevel::Warning,
                key.name,
                format!("the Java plug-in {other} is not loaded; using {name}"),
            ));
        }
    }
    let assignors = config.get(keys::GROUP_CONSUMER_ASSIGNORS);
    if assignors.is_empty() || assignors.iter().any(|entry| assignor_name(entry).is_none()) {
        errors.push(MetadataError::InvalidValue {
            name: keys::GROUP_CONSUMER_ASSIGNORS.name.to_owned(),
            value: assignors.join(","),
            reason: "expected uniform, range or both; Java plug-ins are not loaded".to_owned(),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::properties::PropertySet;

    #[test]
    fn contradictory_share_and_streams_properties_are_warnings() {
        for (text, warns) in [
            ("group.share.record.lock.duration.ms=60000", false),
            ("group.share.record.lock.duration.ms=60001", true),
            ("group.share.max.share.sessions=199", true),
            ("group.streams.heartbeat.interval.ms=4999", true),
            ("group.streams.num.standby.replicas=3", true),
        ] {
            let loaded =
                BrokerConfig::from_properties(&PropertySet::parse(text.as_bytes()).unwrap()).unwrap();
            assert_eq!(format!("{:?}", loaded.notes).contains("Kafka would not start"), warns, "{text}");
        }
    }

    #[test]
    fn contradictory_timeouts_and_unknown_assignors_are_refused() {
        for (text, part) in [
            ("group.consumer.session.timeout.ms=6000", "min.session.timeout.ms=45000 is more than"),
            ("group.consumer.heartbeat.interval.ms=20000", "is more than group.consumer.max.heartbeat"),
            (
                "group.consumer.min.session.timeout.ms=1\ngroup.consumer.session.timeout.ms=5000",
                "must be less than",
            ),
            ("group.consumer.assignors=uniform,com.example.Mine", "com.example.Mine"),
        ] {
            let refused = BrokerConfig::from_properties(&PropertySet::parse(text.as_bytes()).unwrap()).err();
            assert!(format!("{refused:?}").contains(part), "{text}: {refused:?}");
        }
    }
}
