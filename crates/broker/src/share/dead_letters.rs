//! Dead-letter topics (KIP-1191): one dead letter for each record that a share group rejects or has delivered too
//! often.
//!
//! A dead letter may be written twice. Unlike in Kafka, its record is archived only once it is written, or once the group no
//! longer names a dead-letter topic.

use std::convert::Infallible;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::{Duration, Instant};

use weir_budget::{Holder, Lease};
use weir_coordinator::share::{SharePartition, StateBatch};
use weir_metadata::properties::keys;
use weir_protocol::messages::{CreatableTopic, CreatableTopicConfig, ErrorCode};
use weir_protocol::records::{BatchBuilder, BatchHeader, Codec, HEADER_SIZE_BYTES, NewRecord};
use weir_tier::segment::read_ranges;

use crate::broker::Broker;
use crate::net::peer::{Turn, produce};
use crate::replica::append::pause::Producing;
use crate::replica::append::{ACKS_ALL, PendingBatch, Uncommitted};
use crate::replica::replay::for_each_batch_in;
use crate::replica::share::ShareLeader;
use crate::replica::{COMMIT_TIMEOUT, Partition, RecordSource, Topic, Watch};
use crate::runtime::now_ms;
use crate::runtime::task::block_in_place;

const TOPIC_CONFIG: &str = "errors.deadletterqueue.group.enable";
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// Failures that last this long are logged and degrade `/health`, and the attempts become less frequent.
const STUCK_AFTER: Duration = Duration::from_secs(2);
/// `/health` reports the last failure for this long.
const REPORTED_FOR: Duration = Duration::from_secs(15);
/// A batch of dead letters takes no further record once it has this many bytes.
const BATCH_BYTES: usize = 64 * 1024;
/// The memory for one attempt to write dead letters while it waits for a connection or for replication. A slow dead-letter
/// topic can make one attempt wait for each share partition.
const WAITING_BYTES: u64 = 1536;
/// The memory for the future that builds and sends a batch, with its request.
const WRITING_BYTES: u64 = 16 * 1024;

/// Why dead letters were not written.
struct Failure(String);

impl<E: std::fmt::Display> From<E> for Failure {
    fn from(error: E) -> Self {
        Failure(error.to_string())
    }
}

/// Writes the dead letters of a share partition until it is closed.
pub(super) async fn run(broker: &Broker, leader: &ShareLeader) -> Result<Infallible, ErrorCode> {
    let (mut failing_since, group_id) = (None, &leader.key.group_id);
    loop {
        let progress = leader.progress.notified();
        let Some(range) = leader.inspect(SharePartition::next_dead_letters)?.flatten() else {
            failing_since = None;
            progress.await;
            continue;
        };
        let result = match broker
            .memory
            .budgets
            .receive
            .try_lease(WAITING_BYTES, Holder::new("dead letters", 0))
        {
            Ok(lease) => {
                let attempt = Box::pin(attempt(broker, leader, range, lease));
                debug_assert!(size_of_val(&*attempt) as u64 <= WAITING_BYTES, "{}", size_of_val(&*attempt));
                attempt.await
            }
            Err(error) => Err(error.into()),
        };
        match result {
            Ok(last) => {
                failing_since = None;
                leader.change(&broker.coordinators.groups.configs().delivery(group_id), |records, _| {
                    records.archive(range.first_offset, last)
                })?;
            }
            Err(Failure(why)) => {
                let is_stuck = failing_since.get_or_insert_with(Instant::now).elapsed() >= STUCK_AFTER;
                if is_stuck {
                    report(broker, leader, range.first_offset, &why);
                }
                drop(why);
                tokio::time::sleep(if is_stuck { STUCK_AFTER } else { RETRY_AFTER }).await;
            }
        }
    }
}

fn report(broker: &Broker, leader: &ShareLeader, offset: i64, why: &str) {
    let (group, partition) = (format!("{:.256}", leader.key.group_id), leader.partition());
    let reason = format!(
        "the dead letter of group {group:?} for offset {offset} of {} is pending: {why}. To drop it, delete the group's \
         errors.deadletterqueue.topic.name",
        partition.name()
    );
    if let Some(suppressed) = broker.telemetry.group_log.allow() {
        tracing::warn!(suppressed, "{reason}");
    }
    broker.telemetry.problems.set_for("dead_letters", reason, REPORTED_FOR);
}

/// Writes one batch of dead letters with `acks=all`, covering the first offsets of `range`. Returns the last offset that the
/// batch covers.
async fn attempt(
    broker: &Broker,
    leader: &ShareLeader,
    range: StateBatch,
    mut lease: Lease,
) -> Result<i64, Failure> {
    let Some(name) = broker.coordinators.groups.configs().dead_letter_topic(&leader.key.group_id) else {
        return Ok(range.last_offset);
    };
    lease.try_grow(WRITING_BYTES)?;
    let name = Box::pin(destination(broker, name)).await?;
    lease.shrink_to(WAITING_BYTES);
    let topic = broker.replicas.topics.by_name(&name).ok_or("the topic is being created")?;
    let index = leader.key.partition.checked_rem(topic.partition_count() as i32).unwrap_or_default();
    let node_id = broker.image().topics().partition(topic.id, index).map(|it| it.leader);
    let node_id = node_id.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    let turn =
        match broker.coordinators.share_states.dead_letter_peers().filter(|_| node_id != broker.node.id) {
            Some(peers) => {
                let lane = BuildHasherDefault::<DefaultHasher>::default().hash_one(&name);
                Some(peers.turn(node_id, lane, COMMIT_TIMEOUT).await?)
            }
            None => None,
        };
    lease.try_grow(WRITING_BYTES)?;
    let (target, writing) = ((&*topic, index, turn), lease.split(WRITING_BYTES));
    let (last, uncommitted) = Box::pin(write(broker, leader, range, target, writing)).await?;
    if let Some(uncommitted) = uncommitted {
        committed(&uncommitted).await?;
    }
    Ok(last)
}

async fn committed(uncommitted: &Uncommitted) -> Result<(), ErrorCode> {
    let (mut watch, deadline) = (Watch::default(), Instant::now() + COMMIT_TIMEOUT);
    watch.add(Arc::clone(&uncommitted.partition));
    loop {
        if let Some(code) = uncommitted.outcome() {
            return if code.is_ok() { Ok(()) } else { Err(code) };
        }
        let changed = tokio::time::timeout_at(deadline.into(), watch.changed()).await;
        changed.map_err(|_| ErrorCode::REQUEST_TIMED_OUT)?;
    }
}

/// Builds a batch for a share group's dead-letter topic, and sends it over the reserved connection `turn` or appends it on
/// this broker. Returns the last offset of the source partition that the batch covers.
async fn write(
    broker: &Broker,
    leader: &ShareLeader,
    range: StateBatch,
    (topic, index, turn): (&Topic, i32, Option<Turn<'_>>),
    lease: Lease,
) -> Result<(i64, Option<Uncommitted>), Failure> {
    let (configs, group_id, source) =
        (broker.coordinators.groups.configs(), &leader.key.group_id, leader.partition());
    let (delivery, settings) = (configs.delivery(group_id), topic.settings.load_full());
    let cause = match leader.inspect(|records| records.is_rejected(range.first_offset, &delivery))? {
        Some(true) => "Offset rejected by client.",
        _ => "Offset delivery count exceeded the threshold.",
    };
    let mut letters = DeadLetterBatch {
        leader,
        source: &source,
        rest: range,
        cause,
        batch: BatchBuilder::new(Codec::None),
        size_bytes: HEADER_SIZE_BYTES,
        max_bytes: settings.config.max_message_bytes.max(0) as usize,
        needs_keys: settings.config.compact,
        lease,
    };
    if configs.copies_dead_letters(group_id) && range.first_offset >= source.log_start_offset().get() {
        let records =
            leader.batch_at(broker.sources(), range.first_offset).await?.ok_or("the records are remote")?;
        source.disk.reads.run(|| block_in_place(|| letters.copy(&records))).await?;
    } else {
        while letters.add(None, None)? {}
    }
    let last = letters.rest.first_offset - 1;
    let batch = letters.batch.build()?;
    if batch.len() > letters.max_bytes {
        let (name, limit) = (&topic.name, letters.max_bytes);
        return Err(Failure(format!("its headers exceed max.message.bytes={limit} of {name:?}")));
    }
    match turn {
        Some(turn) => send(&turn, topic, index, batch).await.map(|()| (last, None)),
        None => Ok((last, append(broker, topic, index, &batch).await?)),
    }
}

/// Returns `name`, which is a share group's dead-letter topic, if the broker's configuration allows that topic. The topic is
/// created if it is missing.
async fn destination(broker: &Broker, name: String) -> Result<String, Failure> {
    let refuse = |why: String| Err(Failure(format!("the topic {:?} {why}", format!("{name:.256}"))));
    let config = broker.config.load_full();
    let prefix = config.get(keys::DEAD_LETTER_TOPIC_PREFIX);
    if name.starts_with("__") || !name.starts_with(&prefix) {
        let property = keys::DEAD_LETTER_TOPIC_PREFIX.name;
        let shown = config.dynamic_reference(property).unwrap_or(&prefix);
        return refuse(format!("does not begin with {property}={shown}"));
    } else if broker.image().topics().by_name(&name).is_some() {
        let is_enabled = broker
            .image()
            .configs()
            .topic(&name)
            .get(TOPIC_CONFIG)
            .is_some_and(|it| it.trim().eq_ignore_ascii_case("true"));
        return if is_enabled { Ok(name) } else { refuse(format!("needs {TOPIC_CONFIG}=true")) };
    } else if !config.get(keys::DEAD_LETTER_AUTO_CREATE) {
        return refuse(format!(
            "does not exist; create it, or set {}=true",
            keys::DEAD_LETTER_AUTO_CREATE.name
        ));
    }
    let setting = |(name, value): (&str, &str)| CreatableTopicConfig {
        name: name.to_owned(),
        value: Some(value.to_owned()),
        ..Default::default()
    };
    let configs = [(TOPIC_CONFIG, "true"), ("message.timestamp.type", "CreateTime")].map(setting).into();
    let topic =
        CreatableTopic { name, num_partitions: -1, replication_factor: -1, configs, ..Default::default() };
    broker.topic_creator().create_topics(vec![topic], ()).await;
    Err("the topic could not be created".into())
}

/// A batch of dead letters that is being built.
struct DeadLetterBatch<'a> {
    leader: &'a ShareLeader,
    source: &'a Partition,
    /// The offsets that have no dead letter yet.
    rest: StateBatch,
    cause: &'static str,
    batch: BatchBuilder,
    size_bytes: usize,
    max_bytes: usize,
    /// Whether dead letters need keys, because the dead-letter topic is compacted.
    needs_keys: bool,
    lease: Lease,
}

impl DeadLetterBatch<'_> {
    /// Adds the dead letter for the next offset to the batch. Returns false if no offset is left or the dead letter does not
    /// fit. A record that is too large for the dead-letter topic is not copied.
    fn add(&mut self, key: Option<&[u8]>, value: Option<&[u8]>) -> Result<bool, Failure> {
        let (leader, rest) = (self.leader, self.rest);
        if rest.first_offset > rest.last_offset || self.size_bytes >= BATCH_BYTES {
            return Ok(false);
        }
        let [partition, offset, count] =
            [leader.key.partition.into(), rest.first_offset, rest.delivery_count.into()]
                .map(|it: i64| it.to_string());
        let headers = [
            ("__dlq.errors.topic", self.source.name().topic()),
            ("__dlq.errors.partition", &partition),
            ("__dlq.errors.offset", &offset),
            ("__dlq.errors.group", &leader.key.group_id),
            ("__dlq.errors.delivery.count", &count),
            ("__dlq.errors.message", self.cause),
        ];
        let headers = headers.map(|(name, value)| (name.as_bytes(), Some(value.as_bytes())));
        let own_key = self.needs_keys.then(|| format!("{}-{offset}", self.source.name()));
        let (is_copy, key) = (key.or(value).is_some(), key.or(own_key.as_ref().map(String::as_bytes)));
        let bytes = NewRecord::new(key, value, &headers).max_size_bytes();
        if self.size_bytes + bytes > self.max_bytes && self.batch.record_count() > 0 {
            return Ok(false);
        } else if self.size_bytes + bytes > self.max_bytes && is_copy {
            return self.add(None, None);
        }
        // The memory covers the batch builder's growing buffer, the finished batch and the Produce request.
        self.lease.try_grow(4 * bytes as u64)?;
        self.batch.append(now_ms(), key, value, &headers)?;
        self.size_bytes += bytes;
        self.rest.first_offset += 1;
        Ok(true)
    }

    /// Adds dead letters for the records of a batch, copying each record's key and value.
    fn copy(&mut self, records: &RecordSource) -> Result<(), Failure> {
        let (mut lease, first_offset) = (self.lease.split(0), self.rest.first_offset);
        let source = |out: &mut [u8], position| read_ranges(records.ranges(), out, position);
        let what = self.source.name().to_string();
        for_each_batch_in(
            &source,
            records.size_bytes(),
            &what,
            |bytes| Ok::<_, Failure>(lease.try_cover(bytes)?),
            |batch| {
                batch.for_each_record(&what, |record| {
                    // Compaction may have removed records from the source batch, so its offsets can have gaps.
                    while self.rest.first_offset < record.offset && self.add(None, None)? {}
                    if self.rest.first_offset == record.offset
                        && !batch.header.is_control()
                        && !self.add(record.key, record.value)?
                    {
                        self.rest.last_offset = record.offset - 1;
                    }
                    Ok(())
                })
            },
        )?;
        if self.rest.first_offset == first_offset { self.add(None, None).map(drop) } else { Ok(()) }
    }
}

async fn send(turn: &Turn<'_>, topic: &Topic, index: i32, batch: Vec<u8>) -> Result<(), Failure> {
    let request = produce::request(&topic.name, topic.id, index, batch, COMMIT_TIMEOUT);
    let response = turn.call(&request, COMMIT_TIMEOUT).await?;
    let result = produce::partition_result(&response).ok_or("the response has no partition")?;
    if result.error_code.is_ok() { Ok(()) } else { Err(result.error_code.into()) }
}

/// Appends a batch of dead letters the way a producer's batch is appended, so that all configs of the topic apply.
async fn append(
    broker: &Broker,
    topic: &Topic,
    index: i32,
    batch: &[u8],
) -> Result<Option<Uncommitted>, Failure> {
    let partition = topic.served(index)?;
    partition.check_leader(-1)?;
    let settings = topic.settings.load_full();
    partition.check_min_isr(settings.config.min_insync_replicas)?;
    let (header, body) = batch.split_first_chunk::<HEADER_SIZE_BYTES>().expect("a built batch has a header");
    let header = BatchHeader::parse(header)?;
    let pending = PendingBatch::new(
        &broker.replicas.appender,
        settings,
        Producing::new(partition),
        header,
        None,
        ACKS_ALL,
    );
    let response = pending.append_own(body).await;
    match response.error_code {
        ErrorCode::NONE => Ok(response.uncommitted),
        code => Err(Failure(response.message.unwrap_or_else(|| code.to_string()))),
    }
}
