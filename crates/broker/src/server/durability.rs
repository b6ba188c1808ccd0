//! Says what an acknowledgement promises under a broker's `log.flush.interval.messages`.

use weir_metadata::properties::BrokerConfig;

/// The rule for the topics that do not set `flush.messages`, as a sentence without a full stop.
pub fn durability(config: &BrokerConfig) -> String {
    match config.topic_defaults().flush_messages {
        None => "a write with acks=all survives the power failure of any one machine, because a partition without a second \
                 replica in sync is synced first [log.flush.interval.messages is not set]"
            .to_owned(),
        Some(1) => "every replica syncs each batch before it is acknowledged [log.flush.interval.messages=1]".to_owned(),
        Some(count) => format!(
            "as in Kafka, a power failure can lose acknowledged writes that have no second replica \
             [log.flush.interval.messages={count}]"
        ),
    }
}
