//! Fuzz targets. Each takes untrusted bytes, and must neither panic nor allocate out of proportion to its
//! input.

use std::sync::Arc;

use weir_protocol::messages::ShareSnapshotKey;
use weir_protocol::wire::{Reader, Uuid};

use crate::config::{GroupConfig, Limits, Usage};
use crate::consumer_group::{ConsumerEnvironment, ConsumerSettings, TopicCatalog, TopicPattern};
use crate::estimate::StateEstimate;
use crate::shard::Shard;
use crate::share::{Acquisition, DeliverySettings, ShareKey, SharePartition, ShareShard, StateCommand};
use crate::subscription::visit_subscription_topics;
use crate::transaction::TransactionShard;

/// Parses `data` as records with length-prefixed keys and values, and replays them into a coordinator shard. It then uses
/// the shard and recounts its memory.
pub fn fuzz_replay(data: &[u8]) {
    let limits = Limits { state_bytes: 4 << 20, ..Limits::default() };
    let mut shard =
        Shard::new(Arc::new(GroupConfig::default()), Arc::new(limits), Arc::new(Usage::default()))
            .with_consumer_groups(Arc::new(NoTopics));
    let mut estimate = StateEstimate::new(4);
    let mut rest = data;
    while let Some((key, after)) = take_prefixed(rest) {
        let (value, after) = match take_prefixed(after) {
            Some((value, after)) => (Some(value), after),
            None => (None, &[][..]),
        };
        // In the fuzz input, an empty record value stands for a tombstone.
        let value = value.filter(|value| !value.is_empty());
        let _ = shard.replay(key, value);
        estimate.add_group_record(key, value);
        rest = after;
    }
    assert!(shard.is_consistent());
    drop(shard.loaded(1_000));
    drop(shard.tick(10_000_000_000));
    assert!(shard.is_consistent());
}

/// Replays untrusted records like [`fuzz_replay`], but for `__transaction_state`. Every prepared transaction must complete.
pub fn fuzz_transaction_replay(data: &[u8]) {
    let usage = Arc::new(Usage::default());
    let mut shard = TransactionShard::new(Arc::default(), Arc::clone(&usage));
    let mut estimate = StateEstimate::new(4);
    let mut rest = data;
    while let Some((key, (value, after))) =
        take_prefixed(rest).and_then(|it| Some((it.0, take_prefixed(it.1)?)))
    {
        let value = Some(value).filter(|value| !value.is_empty());
        let _ = shard.replay(key, value);
        estimate.add_transaction_record(key, value);
        rest = after;
    }
    drop(shard.loaded(1_000));
    for append in shard.tick(10_000_000_000).appends {
        drop(shard.append_done(10_000_000_000, append.id, Ok(0)));
    }
    while let Some(id) = shard.next_unfinished(None) {
        assert!(shard.take_markers(&id).is_some());
        for append in shard.markers_done(10_000_000_000, &id, Arc::default()).appends {
            drop(shard.append_done(10_000_000_000, append.id, Ok(0)));
        }
    }
    drop(shard);
    assert_eq!(usage.bytes(), 0);
}

/// Fuzzes the replay of `__share_group_state` from length-prefixed keys and values. For each replayed key, a share partition
/// then acquires and acknowledges records from the stored state.
pub fn fuzz_share_replay(data: &[u8]) {
    let usage = Arc::new(Usage::default());
    let mut shard = ShareShard::new(Arc::clone(&usage), 2, 1);
    let (mut estimate, mut keys, mut rest) = (StateEstimate::new(4), Vec::new(), data);
    while let Some((key, (value, after))) =
        take_prefixed(rest).and_then(|it| Some((it.0, take_prefixed(it.1)?)))
    {
        let value = Some(value).filter(|value| !value.is_empty());
        if shard.replay(0, key, value) == Ok(true) {
            keys.extend(ShareSnapshotKey::decode(&mut Reader::new(&key[2..], 1 << 20), 0));
        }
        estimate.add_share_record(key, value);
        rest = after;
    }
    shard.loaded(0);
    let settings = DeliverySettings::default();
    let fetch = Acquisition { max_records: 10, max_ranges: 10, ..Default::default() };
    for key in keys {
        let key = ShareKey::new(&key.group_id.into(), (key.topic_id, key.partition));
        let Some(append) = shard.handle(0, crate::Token(0), &key, &StateCommand::Read(-1)).appends.pop()
        else {
            continue;
        };
        let Some((_, Ok(stored))) = shard.append_done(append.id, Ok(0)).replies.pop() else { continue };
        let mut leader = SharePartition::new(&stored, stored.start_offset);
        if let Some((first, last)) = leader.wanted(fetch.max_records, &settings) {
            leader.acquire(
                0,
                first,
                [crate::share::FetchedBatch::new(first, last, false)],
                &fetch,
                &settings,
                &mut |_| true,
            );
        }
        let kinds: Vec<i8> = rest.iter().map(|byte| (byte % 6) as i8).collect();
        for batch in &stored.batches {
            let sent = std::iter::once((batch.first_offset, batch.last_offset, &kinds[..]));
            let _ = leader.acknowledge(0, 0, sent, &settings, &mut |_| true);
        }
        leader.expire(i64::MAX, &settings);
        assert!(leader.unwritten().is_some() || leader.next_dead_letters().is_some() || leader.is_idle());
    }
    drop(shard.tick(1, |_| true));
    drop(shard);
    assert_eq!(usage.bytes(), 0);
}

#[derive(Debug)]
struct NoTopics;

impl ConsumerEnvironment for NoTopics {
    fn settings(&self, _: &str) -> ConsumerSettings<'_> {
        ConsumerSettings::default()
    }

    fn topics(&self) -> Box<dyn TopicCatalog> {
        Box::new(NoTopics)
    }
}

impl TopicCatalog for NoTopics {
    fn version(&self) -> i64 {
        0
    }

    fn by_name(&self, _: &str) -> Option<(Uuid, i32)> {
        None
    }

    fn name_of(&self, _: Uuid) -> Option<&str> {
        None
    }
}

/// Compiles and matches the regular expression of a subscription.
pub fn fuzz_topic_pattern(data: &[u8]) {
    if let Ok(pattern) = TopicPattern::compile(&String::from_utf8_lossy(data)) {
        pattern.matches("orders-eu.2024_a");
    }
}

fn take_prefixed(data: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = data.split_first_chunk::<2>()?;
    rest.split_at_checked(usize::from(u16::from_be_bytes(*length)))
}

/// Parses the subscription metadata that a consumer joins with.
pub fn fuzz_subscription(data: &[u8]) {
    let mut bytes = 0;
    visit_subscription_topics(data, |topic| bytes += topic.len());
    assert!(bytes <= data.len());
}
