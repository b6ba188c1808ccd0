//! `--idle-for`: finds the groups that have been unused for a time.
//!
//! No request returns the time of a commit, so it is read from the records of `__consumer_offsets`. That works with Kafka too.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use weir_client::{Consumer, ConsumerConfig};

use crate::commands::admin::Outcome;
use crate::console::Ends;

const OFFSETS_TOPIC: &str = "__consumer_offsets";
const POLL_TIMEOUT: Duration = Duration::from_millis(100);

/// Removes from `groups` those that have committed, or gained or lost a member, at or after `since_ms`. A commit in an open
/// transaction counts too. It fails if the topic cannot be read to its end, or if reading it makes no progress for `timeout`.
pub(super) async fn retain_idle(
    groups: &mut BTreeSet<String>,
    since_ms: i64,
    config: ConsumerConfig,
    timeout: Duration,
) -> Outcome {
    if groups.is_empty() {
        return Ok(());
    }
    let read = remove_active(groups, since_ms, config, timeout).await;
    read.map_err(|error| format!("--idle-for cannot read {OFFSETS_TOPIC}: {error}").into())
}

async fn remove_active(
    groups: &mut BTreeSet<String>,
    since_ms: i64,
    config: ConsumerConfig,
    timeout: Duration,
) -> Outcome {
    let mut consumer = Consumer::connect(config).await?;
    let handle = consumer.handle();
    let partitions = handle.partitions_for(OFFSETS_TOPIC).await?;
    consumer.assign(partitions.iter().cloned())?;
    handle.seek_to_beginning(&partitions)?;
    let (mut ends, mut progressed) = (Ends::default(), Instant::now());
    while !ends.are_reached(&handle).await? {
        let records = consumer.poll(POLL_TIMEOUT).await?;
        if !records.is_empty() {
            progressed = Instant::now();
        } else if progressed.elapsed() > timeout {
            return Err(format!("no record has arrived for {} ms", timeout.as_millis()).into());
        }
        // A tombstone does not count as group activity, because the coordinator writes tombstones by itself, as when a topic
        // is deleted.
        for record in records.iter().filter(|it| it.value().is_some() && it.timestamp_ms() >= since_ms) {
            if let Some(group) = record.key().and_then(group_of) {
                groups.remove(group);
            }
        }
    }
    Ok(consumer.close().await?)
}

/// Reads the group id from a key of `__consumer_offsets`, which always begins with its type and the group id. Input is
/// untrusted.
fn group_of(key: &[u8]) -> Option<&str> {
    let ([_, _, high, low], rest) = key.split_first_chunk()?;
    std::str::from_utf8(rest.get(..usize::from(u16::from_be_bytes([*high, *low])))?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_names_its_group_unless_it_is_cut_short() {
        let key = b"\0\x01\0\x07billing\0\x06orders\0\0\0\0";
        for length in 0..=key.len() {
            assert_eq!(group_of(&key[..length]), (length >= 11).then_some("billing"));
        }
        assert_eq!(group_of(b"\0\x01\0\x01\xff"), None);
    }
}
