//! A follower's Fetch request, encoded from a compact list: a full one may name tens of thousands of partitions.

use std::ops::RangeInclusive;
use std::time::Duration;

use weir_protocol::messages::{ApiKey, FetchPartition, FetchRequestReplicaState, FetchResponse};
use weir_protocol::wire::{
    DecodeError, EncodeError, KnownTag, Reader, Sink, UnknownTags, put_array_len, put_empty_tags, put_i8,
    put_i32, put_string, put_tags, put_uuid,
};
use weir_rpc::fetch::SessionEpoch;

use super::{Key, Settings};
use crate::net::peer::PeerRequest;

/// The feature level of metadata version 4.1-IV1, from which followers may send Fetch v18.
const FETCH_V18_METADATA_VERSION: i16 = 27;
const REPLICA_STATE_TAG: u32 = 1;

/// The position from which a follower's Fetch request reads one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) leader_epoch: i32,
    pub(super) offset: i64,
    /// The leader epoch of the last batch in the follower's log, or -1 if there is none.
    pub(super) last_epoch: i32,
    pub(super) log_start_offset: i64,
}

/// The changes that a follower's Fetch request makes to its fetch session.
#[derive(Debug)]
pub(super) struct Changes {
    pub(super) session: SessionEpoch,
    /// The partitions to fetch, in the order in which the leader should serve them.
    pub(super) wanted: Vec<(Key, Position)>,
    pub(super) forgotten: Vec<Key>,
}

pub(super) struct ReplicaFetch<'a> {
    pub(super) settings: &'a Settings,
    pub(super) broker_epoch: i64,
    pub(super) max_wait: Duration,
    pub(super) changes: Changes,
}

/// The Fetch version that every broker supports at `metadata_version`.
pub(super) fn version(metadata_version: i16) -> i16 {
    if metadata_version >= FETCH_V18_METADATA_VERSION { 18 } else { 17 }
}

impl PeerRequest for ReplicaFetch<'_> {
    type Response = FetchResponse;
    const KEY: ApiKey = ApiKey::Fetch;
    const BROKER_VERSIONS: RangeInclusive<i16> = 17..=18;

    fn write(&self, out: &mut dyn Sink, version: i16) -> Result<(), EncodeError> {
        let Self { settings, changes, .. } = self;
        put_i32(out, self.max_wait.as_millis() as i32);
        put_i32(out, settings.min_bytes);
        put_i32(out, settings.response_max_bytes);
        // A follower fetches with isolation level 0, read_uncommitted.
        put_i8(out, 0);
        put_i32(out, changes.session.id);
        put_i32(out, changes.session.epoch);
        put_topics(
            out,
            &changes.wanted,
            |(key, _)| *key,
            |out, ((_, index), position)| {
                let partition = FetchPartition {
                    partition: *index,
                    current_leader_epoch: position.leader_epoch,
                    fetch_offset: position.offset,
                    last_fetched_epoch: position.last_epoch,
                    log_start_offset: position.log_start_offset,
                    partition_max_bytes: settings.partition_max_bytes,
                    ..Default::default()
                };
                partition.encode(out, version)
            },
        )?;
        put_topics(
            out,
            &changes.forgotten,
            |key| *key,
            |out, (_, index)| {
                put_i32(out, *index);
                Ok(())
            },
        )?;
        // The rack id of the Fetch request is left empty.
        put_string(out, true, "")?;
        let state = FetchRequestReplicaState {
            replica_id: settings.node_id,
            replica_epoch: self.broker_epoch,
            ..Default::default()
        };
        let write = &|out: &mut dyn Sink| state.encode(out, version);
        put_tags(out, &UnknownTags::NONE, &[KnownTag { tag: REPLICA_STATE_TAG, present: true, write }])
    }

    fn read(reader: &mut Reader<'_>, version: i16) -> Result<FetchResponse, DecodeError> {
        FetchResponse::decode(reader, version)
    }
}

/// Encodes partitions grouped by topic. Only adjacent partitions share a topic entry, because their order matters.
fn put_topics<T>(
    out: &mut dyn Sink,
    partitions: &[T],
    key: impl Fn(&T) -> Key,
    put: impl Fn(&mut dyn Sink, &T) -> Result<(), EncodeError>,
) -> Result<(), EncodeError> {
    let topics = || partitions.chunk_by(|a, b| key(a).0 == key(b).0);
    put_array_len(out, true, Some(topics().count()))?;
    for topic in topics() {
        put_uuid(out, key(&topic[0]).0);
        put_array_len(out, true, Some(topic.len()))?;
        topic.iter().try_for_each(|partition| put(out, partition))?;
        put_empty_tags(out);
    }
    Ok(())
}
