//! Checks the `group.consumer.*` properties against each other, and the assignors of all group types.

use super::broker_config::BrokerConfig;
use super::keys;
use super::note::{Note, NoteLevel, note};
use crate::MetadataError;

/// The built-in assignor that an entry of `group.consumer.assignors` stands for: a name, or Kafka's class.
pub fn assignor_name(entry: &str) -> Option<&'static str> {
    match entry {
        "uniform" | "org.apache.kafka.coordinator.group.assignor.UniformAssignor" => Some("uniform"),
        "range" | "org.apache.kafka.coordinator.group.assignor.RangeAssignor" => Some("range"),
        _ => None,
    }
}

pub(super) fn check(config: &BrokerConfig, notes: &mut Vec<Note>, errors: &mut Vec<MetadataError>) {
    let ascending = [
        [
            keys::GROUP_CONSUMER_MIN_SESSION_TIMEOUT_MS,
            keys::GROUP_CONSUMER_SESSION_TIMEOUT_MS,
            keys::GROUP_CONSUMER_MAX_SESSION_TIMEOUT_MS,
        ],
        [
            keys::GROUP_CONSUMER_MIN_HEARTBEAT_INTERVAL_MS,
            keys::GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS,
            keys::GROUP_CONSUMER_MAX_HEARTBEAT_INTERVAL_MS,
        ],
        [
            keys::GROUP_CONSUMER_MIN_ASSIGNMENT_INTERVAL_MS,
            keys::GROUP_CONSUMER_ASSIGNMENT_INTERVAL_MS,
            keys::GROUP_CONSUMER_MAX_ASSIGNMENT_INTERVAL_MS,
        ],
    ];
    let shown = |key: keys::Key<i32>| format!("{}={}", key.name, config.get(key));
    for pair in ascending.iter().flat_map(|keys| keys.windows(2)) {
        if config.get(pair[0]) > config.get(pair[1]) {
            errors.push(MetadataError::Conflict(format!(
                "{} is more than {}",
                shown(pair[0]),
                shown(pair[1])
            )));
        }
    }
    let (heartbeat, session) =
        (keys::GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS, keys::GROUP_CONSUMER_SESSION_TIMEOUT_MS);
    if config.get(heartbeat) >= config.get(session) {
        errors.push(MetadataError::Conflict(format!(
            "{} must be less than {}",
            shown(heartbeat),
            shown(session)
        )));
    }
    let built_in = [
        (keys::GROUP_SHARE_ASSIGNORS, "simple", "assignor.SimpleAssignor"),
        (keys::GROUP_STREAMS_ASSIGNORS, "sticky", "streams.assignor.StickyTaskAssignor"),
    ];
    for (key, name, class) in built_in {
        let is_other = |entry: &String| {
            entry != name && entry.strip_prefix("org.apache.kafka.coordinator.group.") != Some(class)
        };
        // Earlier versions ignored these properties, so they do not stop a startup.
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
