//! Dead-letter topics (KIP-1191): one record for each that a share group rejects or has delivered too often.
//!
//! As in Kafka, a dead letter may be written twice, and its record is archived also if it cannot be written.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use weir_budget::{Holder, Lease};
use weir_coordinator::share::{SharePartition, StateBatch};
use weir_metadata::properties::keys;
use weir_protocol::messages::{
    CreatableTopic, CreatableTopicConfig, ErrorCode, PartitionProduceData, ProduceRequest, TopicProduceData,
};
use weir_protocol::records::{BatchBuilder, Codec, HEADER_SIZE_BYTES, NewRecord};
use weir_tier::segment::read_ranges;

use crate::broker::Broker;
use crate::replica::replay::for_each_batch_in;
use crate::replica::share::ShareLeader;
use crate::replica::{COMMIT_TIMEOUT, RecordSource};
use crate::runtime::now_ms;
use crate::runtime::task::block_in_place;

const TOPIC_CONFIG: &str = "errors.deadletterqueue.group.enable";
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// After that, dead letters go without the copy of their records, and after twice that they are given up.
const COPY_TIMEOUT: Duration = Duration::from_secs(30);
/// A batch takes no further record at this size.
const BATCH_BYTES: usize = 64 * 1024;
/// The future of one attempt, with its request.
const ATTEMPT_BYTES: u64 = 16 * 1024;

enum Failure {
    Retriable(String),
    Misconfigured(String),
}

impl<E: std::fmt::Display> From<E> for Failure {
    fn from(error: E) -> Self {
        Failure::Retriable(error.to_string())
    }
}

/// Writes the dead letters of a share partition until it is closed.
pub(super) async fn run(broker: &Broker, leader: &ShareLeader) -> Result<Infallible, ErrorCode> {
    let (mut failing_since, mut is_retry) = (None, false);
    loop {
        let progress = leader.progress.notified();
        let Some(range) = leader.look(SharePartition::next_dead_letters)?.flatten() else {
            failing_since = None;
            progress.await;
            continue;
        };
        let elapsed = failing_since.get_or_insert_with(Instant::now).elapsed();
        let may_copy = !is_retry || elapsed < COPY_TIMEOUT;
        let result = match broker.budgets.receive.try_lease(ATTEMPT_BYTES, Holder::new("dead letters", 0)) {
            Ok(lease) => Box::pin(write(broker, leader, range, may_copy, lease)).await,
            Err(error) => Err(error.into()),
        };
        let (first, group_id) = (range.first_offset, &leader.key.group_id);
        // After one range is given up, those that have waited behind it get one attempt with a copy and one without.
        failing_since.take_if(|_| result.is_ok());
        let last = match result {
            Ok(last) => last,
            Err(Failure::Retriable(_)) if may_copy || elapsed < 2 * COPY_TIMEOUT => {
                is_retry = true;
                tokio::time::sleep(RETRY_AFTER.min((2 * COPY_TIMEOUT).saturating_sub(elapsed))).await;
                continue;
            }
            Err(Failure::Retriable(why) | Failure::Misconfigured(why)) => {
                if let Some(suppressed) = broker.telemetry.group_log.allow() {
                    let (group, partition, last) =
                        (format!("{group_id:.256}"), leader.partition.name(), range.last_offset);
                    tracing::warn!(
                        ?group,
                        suppressed,
                        "offsets {first} to {last} of {partition} get no dead letters: {why}"
                    );
                }
                range.last_offset
            }
        };
        is_retry = false;
        leader
            .change(&broker.groups.configs().delivery(group_id), |records, _| records.archive(first, last))?;
    }
}

/// Writes one batch for the first offsets of `range`, and returns the last of them.
async fn write(
    broker: &Broker,
    leader: &ShareLeader,
    range: StateBatch,
    may_copy: bool,
    lease: Lease,
) -> Result<i64, Failure> {
    let (configs, group_id) = (broker.groups.configs(), &leader.key.group_id);
    let name = destination(broker, group_id).await?;
    let topic = broker.topics.by_name(&name).ok_or("the topic is being created")?;
    let cause = match range.delivery_count >= configs.delivery(group_id).delivery_limit {
        true => "Offset delivery count exceeded the threshold.",
        false => "Offset rejected by client.",
    };
    let max_bytes = topic.settings.load().config.max_message_bytes.max(0) as usize;
    let mut letters = Letters {
        leader,
        rest: range,
        cause,
        batch: BatchBuilder::new(Codec::None),
        size_bytes: HEADER_SIZE_BYTES,
        max_bytes,
        lease,
    };
    if may_copy
        && configs.copies_dead_letters(group_id)
        && range.first_offset >= leader.partition.log_start_offset().get()
    {
        let records =
            leader.batch_at(broker.sources(), range.first_offset).await?.ok_or("the records are remote")?;
        leader.partition.disk.reads.run(|| block_in_place(|| letters.copy(&records))).await?;
    } else {
        while letters.add(None, None)? {}
    }
    produce(broker, name, leader.key.partition, letters.batch.build()?).await?;
    Ok(letters.rest.first_offset - 1)
}

/// The group's dead-letter topic, if the operator allows it. A missing one is created.
async fn destination(broker: &Broker, group_id: &str) -> Result<String, Failure> {
    let name = broker.groups.configs().dead_letter_topic(group_id);
    let name = name.ok_or_else(|| Failure::Misconfigured("the group has no dead-letter topic".to_owned()))?;
    let refuse =
        |why: String| Err(Failure::Misconfigured(format!("the topic {:?} {why}", format!("{name:.256}"))));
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

/// A batch of dead letters in the making.
struct Letters<'a> {
    leader: &'a ShareLeader,
    /// The offsets that have none yet.
    rest: StateBatch,
    cause: &'static str,
    batch: BatchBuilder,
    size_bytes: usize,
    max_bytes: usize,
    lease: Lease,
}

impl Letters<'_> {
    /// Adds the next offset's dead letter; false if there is none or it does not fit. A record that is too large for
    /// the topic is not copied.
    fn add(&mut self, key: Option<&[u8]>, value: Option<&[u8]>) -> Result<bool, Failure> {
        let (leader, rest) = (self.leader, self.rest);
        if rest.first_offset > rest.last_offset || self.size_bytes >= BATCH_BYTES {
            return Ok(false);
        }
        let [partition, offset, count] =
            [leader.key.partition.into(), rest.first_offset, rest.delivery_count.into()]
                .map(|it: i64| it.to_string());
        let headers = [
            ("__dlq.errors.topic", leader.partition.name().topic()),
            ("__dlq.errors.partition", &partition),
            ("__dlq.errors.offset", &offset),
            ("__dlq.errors.group", &leader.key.group_id),
            ("__dlq.errors.delivery.count", &count),
            ("__dlq.errors.message", self.cause),
        ];
        let headers = headers.map(|(name, value)| (name.as_bytes(), Some(value.as_bytes())));
        let bytes = NewRecord::new(key, value, &headers).max_size_bytes();
        if self.size_bytes + bytes > self.max_bytes && self.batch.record_count() > 0 {
            return Ok(false);
        } else if self.size_bytes + bytes > self.max_bytes && key.or(value).is_some() {
            return self.add(None, None);
        }
        // The builder's growing buffer, the batch and the request.
        self.lease.try_grow(4 * bytes as u64)?;
        self.batch.append(now_ms(), key, value, &headers)?;
        self.size_bytes += bytes;
        self.rest.first_offset += 1;
        Ok(true)
    }

    /// Adds the dead letters of a batch's records, with key and value.
    fn copy(&mut self, records: &RecordSource) -> Result<(), Failure> {
        let mut lease = self.lease.split(0);
        let source = |out: &mut [u8], position| read_ranges(records.ranges(), out, position);
        let what = self.leader.partition.name().to_string();
        for_each_batch_in(
            &source,
            records.size_bytes(),
            &what,
            |bytes| Ok::<_, Failure>(lease.try_cover(bytes)?),
            |batch| {
                batch.for_each_record(&what, |record| {
                    // Compaction may have removed records.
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
        if self.batch.record_count() == 0 { self.add(None, None).map(drop) } else { Ok(()) }
    }
}

/// Appends with `acks=all` to the partition that corresponds to the source partition.
async fn produce(broker: &Broker, name: String, source_index: i32, batch: Vec<u8>) -> Result<(), Failure> {
    let found = broker.image().topics().by_name(&name).and_then(|topic| {
        let index = source_index.checked_rem(topic.partitions().len() as i32)?;
        Some((index, topic.partition(index)?.leader))
    });
    let (index, node_id) = found.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    if let Some(peers) = broker.share_states.peers().filter(|_| node_id != broker.node_id) {
        let partition_data = vec![PartitionProduceData { index, records: Some(batch), ..Default::default() }];
        let topic_data = vec![TopicProduceData { name, partition_data, ..Default::default() }];
        let request = ProduceRequest {
            acks: -1,
            timeout_ms: COMMIT_TIMEOUT.as_millis() as i32,
            topic_data,
            ..Default::default()
        };
        let response = peers.call(node_id, &request, COMMIT_TIMEOUT).await?;
        let result = response
            .responses
            .first()
            .and_then(|it| it.partition_responses.first())
            .ok_or("the response has no partition")?;
        return if result.error_code.is_ok() { Ok(()) } else { Err(result.error_code.into()) };
    }
    let partition = broker.topics.led_partition(&name, index, -1)?;
    let epoch = partition.leading_epoch(-1)?;
    partition.check_min_isr(partition.replication_status().min_isr as i32)?;
    let appended = partition.disk.write(|| partition.append_built(Ok(batch), None, epoch, now_ms())).await?;
    partition.sync_if_needed(&appended, now_ms()).await?;
    Ok(partition.committed(appended.last_offset, epoch).await?)
}
