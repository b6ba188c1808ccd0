//! Whether a topic's retention would delete a record as soon as it is written, because the record keeps an old timestamp.

use jiff::Timestamp;
use weir_client::Configs;

/// The value of a topic's config, or an empty text if the broker has none.
pub(super) fn value<'a>(configs: &'a Configs, name: &str) -> &'a str {
    configs.get(name).and_then(|entry| entry.value.as_deref()).unwrap_or_default()
}

/// What a topic keeps. The default keeps everything.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Retention {
    ms: Option<i64>,
    pub(super) bytes: Option<u64>,
}

impl Retention {
    pub(crate) fn of(configs: &Configs) -> Self {
        if !value(configs, "cleanup.policy").contains("delete") {
            return Self::default();
        }
        let keeps_timestamps = value(configs, "message.timestamp.type") != "LogAppendTime";
        Self {
            ms: value(configs, "retention.ms").parse().ok().filter(|ms| *ms >= 0 && keeps_timestamps),
            bytes: value(configs, "retention.bytes").parse().ok(),
        }
    }

    /// Fails if a record with this timestamp has expired already. One without a timestamp ages from when it is written.
    pub(crate) fn check(self, topic: &str, timestamp_ms: i64) -> Result<(), String> {
        let Some(ms) = self.ms else { return Ok(()) };
        if !(0..Timestamp::now().as_millisecond().saturating_sub(ms)).contains(&timestamp_ms) {
            return Ok(());
        }
        let time = Timestamp::from_millisecond(timestamp_ms).unwrap_or_default();
        Err(format!(
            "topic {topic:?} would delete a record of {time} at once, because its retention.ms is {ms}; raise that, as in \
             `weir config alter {topic} --add-config retention.ms=-1`"
        ))
    }
}
