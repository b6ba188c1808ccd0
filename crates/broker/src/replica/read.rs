//! Plans a fetch: decides for each partition which records the response will carry, without reading them.
//!
//! A plan is made under its session's lock, so it never waits for a disk. A lookup that misses the page cache is deferred, and
//! counts as the most that it could return until [`FetchPlan::read_deferred`] has run.

use std::sync::Arc;
use std::time::Instant;

use weir_budget::{Budget, Lease};
use weir_protocol::messages::ErrorCode;
use weir_replication::EpochEnd;
use weir_replication::leader::divergence;
use weir_storage::transaction_index::AbortedTxn;
use weir_storage::{FileHandles, Isolation, StorageError};

use super::errors::storage_code;
use super::fetch_sessions::{Cached, Context, TopicKey, Wanted};
use super::partition::PartitionRead;
use super::remote::{RemoteFetch, RemoteReads};
use super::subscription::Changes;
use super::{Partition, RecordSource, Topic, Topics};
use crate::telemetry::Telemetry;
use crate::telemetry::metrics::{Metrics, Traffic};

/// Memory of an aborted transaction in a response: as it was read, and encoded.
pub(super) const ABORTED_BYTES: usize = 64;
/// A partition's records end after this many aborted transactions. A fetch of 1 MiB cannot hold as many.
const MAX_ABORTED: usize = 8192;

/// The maximum number of partitions in one response of an incremental session. The others follow in later responses.
pub(crate) const MAX_INCREMENTAL_RESULTS: usize = 1000;

/// The number of partitions in an incremental response whose memory is leased up front.
pub(crate) const FEW_RESULTS: usize = 16;

/// A response keeps its files open until it is sent, also after the cache has evicted them. Once such files reach the cache's
/// size divided by this number, a response carries the records of one partition only.
pub(crate) const EVICTED_FILES_DIVISOR: usize = 8;

/// The parameters of a Fetch request that apply to all of its partitions.
pub(crate) struct FetchParams {
    pub(crate) connection: u64,
    pub(crate) version: i16,
    pub(crate) read_committed: bool,
    pub(crate) min_bytes: u64,
    pub(crate) max_bytes: u64,
    pub(crate) deadline: Instant,
    /// Whether a follower may serve this fetch (KIP-392).
    pub(crate) reads_followers: bool,
}

/// The parts of the broker that a fetch uses to read local and remote records.
#[derive(Clone, Copy)]
pub(crate) struct Sources<'a> {
    pub(crate) topics: &'a Topics,
    pub(crate) telemetry: &'a Telemetry,
    pub(crate) files: &'a FileHandles,
    /// The memory for a lookup while it runs.
    pub(crate) memory: &'a Budget,
    /// The reader of remote segments, or `None` while tiered storage is disabled.
    pub(crate) remote: Option<&'a Arc<RemoteReads>>,
}

impl Sources<'_> {
    pub(crate) fn lacks_descriptors(&self) -> bool {
        self.files.open_count() >= self.files.limit() + self.files.limit() / EVICTED_FILES_DIVISOR
    }

    pub(super) fn find(&self, wanted: &Wanted) -> Result<Arc<Partition>, ErrorCode> {
        self.topic(&wanted.topic)?.served(wanted.partition)
    }

    fn topic(&self, key: &TopicKey) -> Result<Arc<Topic>, ErrorCode> {
        match key {
            TopicKey::Id(id) => self.topics.by_id(*id).ok_or(ErrorCode::UNKNOWN_TOPIC_ID),
            TopicKey::Name(name) => self.topics.by_name(name).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        }
    }
}

/// The offset, size limit and other arguments of one [`Partition::read`].
#[derive(Clone, Copy)]
struct Lookup {
    offset: i64,
    max_bytes: u32,
    min_one_batch: bool,
    isolation: Isolation,
    max_aborted: usize,
}

impl Lookup {
    fn run(self, partition: &Partition, memory: &Budget) -> Result<PartitionRead, StorageError> {
        partition.read(
            self.offset,
            self.max_bytes,
            self.min_one_batch,
            self.isolation,
            self.max_aborted,
            memory,
        )
    }
}

/// The result for one partition in a Fetch response.
pub(crate) struct PartitionFetch {
    pub(crate) topic: TopicKey,
    pub(crate) partition: i32,
    pub(crate) error_code: ErrorCode,
    pub(crate) high_watermark: i64,
    pub(crate) last_stable_offset: i64,
    pub(crate) log_start_offset: i64,
    /// Where the client's log diverges from this log, if the client's last fetched epoch shows a divergence (KIP-595).
    pub(crate) diverging: Option<EpochEnd>,
    /// The follower that the client should fetch from instead, or -1.
    pub(crate) preferred_replica: i32,
    pub(crate) records: Option<RecordSource>,
    /// The partition's leader epoch after its records were looked up.
    pub(crate) leader_epoch: i32,
    /// A record lookup that was deferred because it needs the disk, with the leader epoch under which the fetch was checked.
    deferred: Option<(Arc<Partition>, Lookup, i32)>,
    /// Whether the records fetched from this partition count against the leader's replication throttle.
    pub(super) is_throttled: bool,
    /// The topic's traffic counters, if the topic exists.
    pub(super) traffic: Option<Arc<Traffic>>,
    /// The aborted transactions among the records. The list is usually empty.
    pub(crate) aborted: Vec<AbortedTxn>,
}

impl PartitionFetch {
    pub(super) fn error(wanted: &Wanted, error_code: ErrorCode) -> Self {
        PartitionFetch {
            topic: wanted.topic.clone(),
            partition: wanted.partition,
            error_code,
            high_watermark: -1,
            last_stable_offset: -1,
            log_start_offset: -1,
            diverging: None,
            preferred_replica: -1,
            records: None,
            leader_epoch: -1,
            deferred: None,
            is_throttled: false,
            traffic: None,
            aborted: Vec::new(),
        }
    }

    pub(crate) fn record_bytes(&self) -> u64 {
        match &self.deferred {
            Some((_, lookup, _)) => lookup.max_bytes.max(1).into(),
            None => self.records.as_ref().map_or(0, RecordSource::size_bytes),
        }
    }

    pub(super) fn has_records(&self) -> bool {
        self.records.is_some() || self.deferred.is_some()
    }

    /// A result that tells the client where its log diverges from this log.
    pub(super) fn diverged(wanted: &Wanted, partition: &Partition, end: EpochEnd) -> Self {
        PartitionFetch { diverging: Some(end), ..PartitionFetch::of(wanted, partition) }
    }

    fn fail(&mut self, error_code: ErrorCode) {
        (self.error_code, self.traffic) = (error_code, None);
        (self.high_watermark, self.last_stable_offset, self.log_start_offset) = (-1, -1, -1);
    }

    /// A result with the partition's current offsets and no records.
    pub(super) fn of(wanted: &Wanted, partition: &Partition) -> Self {
        PartitionFetch {
            high_watermark: partition.high_watermark().get(),
            last_stable_offset: partition.last_stable_offset().get(),
            log_start_offset: partition.log_start_offset().get(),
            traffic: Some(Arc::clone(&partition.traffic)),
            ..PartitionFetch::error(wanted, ErrorCode::NONE)
        }
    }

    /// Directs a follower to rebuild its state from the remote store, and to continue at the leader's local log start.
    pub(super) fn moved_to_tiered_storage(wanted: &Wanted, partition: &Partition) -> Self {
        let error_code = ErrorCode::OFFSET_MOVED_TO_TIERED_STORAGE;
        PartitionFetch { error_code, ..PartitionFetch::of(wanted, partition) }
    }

    /// Whether the client must act on this partition's result at once: it has an error, a diverging epoch or a preferred
    /// replica.
    fn is_urgent(&self) -> bool {
        self.error_code != ErrorCode::NONE || self.diverging.is_some() || self.preferred_replica >= 0
    }

    /// Whether an incremental response must include this partition.
    pub(super) fn differs_from_sent(&self, cached: &Cached) -> bool {
        self.is_urgent()
            || self.has_records()
            || cached.sent_offsets != Some((self.high_watermark, self.log_start_offset))
    }
}

/// Finds where the client's log diverges from this log, using the epoch of the last record that the client read.
pub(super) fn diverging(wanted: &Wanted, partition: &Partition) -> Result<Option<EpochEnd>, ErrorCode> {
    let epoch = wanted.last_fetched_epoch;
    if epoch < 0 {
        return Ok(None);
    }
    let end = partition.end_offset_for_epoch(epoch).map(|(epoch, end_offset)| EpochEnd { epoch, end_offset });
    divergence(epoch, wanted.fetch_offset, partition.log_start_offset().get(), end)
}

/// Checks that a consumer may read this replica.
fn check_readable(wanted: &Wanted, partition: &Partition, params: &FetchParams) -> Result<(), ErrorCode> {
    if partition.role(wanted.current_leader_epoch.max(-1))?.is_leader {
        Ok(())
    } else if !params.reads_followers || !partition.is_replicated() {
        Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)
    } else if wanted.fetch_offset >= partition.high_watermark().get() && !partition.is_in_isr() {
        // This follower is out of sync, and the leader may well have the offset. Return a retriable error, so that the
        // consumer neither waits here nor resets its position.
        Err(ErrorCode::OFFSET_NOT_AVAILABLE)
    } else {
        Ok(())
    }
}

/// The plan of a fetch response: what the response would hold if it were sent now.
pub(crate) struct FetchPlan {
    pub(crate) results: Vec<PartitionFetch>,
    pub(crate) record_bytes: u64,
    /// Bytes of partial batches that are not sent. They count towards the client's minimum and maximum as if they were sent.
    /// Otherwise a fetch whose minimum is near its maximum would wait although the log has enough data.
    withheld_bytes: u64,
    /// Whether the response must be sent immediately, for example because of an error or because no partition is requested.
    pub(super) is_urgent: bool,
    /// Whether some lookups need the disk, so that [`FetchPlan::read_deferred`] must run before the planned response is
    /// used.
    pub(crate) has_deferred: bool,
    /// The memory lease for the fetch plan, and for the response that is made from it.
    pub(crate) lease: Lease,
}

impl FetchPlan {
    /// Creates an empty plan for a Fetch response, with space for `capacity` partitions.
    pub(super) fn new(capacity: usize, lease: Lease) -> FetchPlan {
        let results = Vec::with_capacity(capacity);
        FetchPlan {
            results,
            record_bytes: 0,
            withheld_bytes: 0,
            is_urgent: false,
            has_deferred: false,
            lease,
        }
    }

    pub(super) fn push(&mut self, result: PartitionFetch) {
        self.is_urgent |= result.is_urgent();
        self.record_bytes += result.record_bytes();
        self.results.push(result);
    }

    /// Plans the response to a consumer's fetch, and returns what to wait for if it is not due yet. `is_near` tells whether
    /// a broker is in the consumer's rack; it is given only if this broker is in another rack.
    pub(crate) fn make(
        sources: Sources<'_>,
        is_near: Option<&dyn Fn(i32) -> bool>,
        context: &Context,
        params: &FetchParams,
        lease: Lease,
        metadata_offset: i64,
        may_read: impl Fn(&TopicKey) -> Result<(), ErrorCode>,
    ) -> (FetchPlan, Arc<Changes>) {
        let incremental = matches!(context, Context::Incremental(_));
        let mut session = context.session().lock();
        let most = if incremental { session.len().min(MAX_INCREMENTAL_RESULTS) } else { session.len() };
        let first = if incremental { most.min(FEW_RESULTS) } else { most };
        let mut plan = FetchPlan::new(first, lease);
        plan.is_urgent = session.len() == 0;
        let (mut last, mut last_included, mut is_first_deferred) = (None, 0, false);
        let ((partitions, [mut ahead, mut behind], subscription), now) = (session.visit(), Instant::now());
        subscription.begin(!incremental || now >= params.deadline, now, metadata_offset);
        let (changes, mut found) = (Arc::clone(&subscription.changes), None);
        while let Some(position) = subscription.take(&mut ahead).or_else(|| subscription.take(&mut behind)) {
            if plan.results.len() >= most {
                // The response is full. Start the next one after the last included partition, even if none had data, so that
                // the remaining partitions are served too.
                last = last.or(Some(last_included));
                subscription.mark(position);
                break;
            }
            let cached @ Cached { wanted, .. } = &partitions[position];
            found.take_if(|(key, _)| *key != &wanted.topic);
            let find = || may_read(&wanted.topic).and_then(|()| sources.topic(&wanted.topic));
            let (_, topic) = found.get_or_insert_with(|| (&wanted.topic, find()));
            let result = match topic.as_ref().map_err(|code| *code).and_then(|it| it.served(wanted.partition))
            {
                Ok(partition) => {
                    let may_wait = incremental || plan.has_deferred || !plan.is_due(params);
                    // A full fetch that any record satisfies needs no subscription if it finds one.
                    let expects_records = !incremental
                        && params.min_bytes <= 1
                        && (partition.local_start_offset()..partition.last_stable_offset().get())
                            .contains(&wanted.fetch_offset);
                    if may_wait && !expects_records {
                        subscription.follow(position, partition.watchers.subscribers());
                    }
                    let result = plan.ask(sources, is_near, wanted, &partition, params);
                    if may_wait && expects_records && result.records.is_none() {
                        subscription.follow_late(position, partition.watchers.subscribers());
                    }
                    result
                }
                Err(code) => PartitionFetch::error(wanted, code),
            };
            let is_included = !incremental || result.differs_from_sent(cached);
            // Mark the partition to be checked again: this planned response may never be sent, and a size limit or an open
            // transaction may have kept records out of it.
            if is_included || wanted.fetch_offset != result.high_watermark {
                subscription.mark(position);
            }
            // If the lookup of the response's first batch is deferred because it needs the disk, that batch may leave no
            // room for later partitions. So those partitions must come first in the next Fetch response.
            if result.has_records() && !is_first_deferred {
                is_first_deferred = last.is_none() && result.deferred.is_some();
                last = Some(position);
            }
            if !is_included {
                continue;
            }
            if plan.results.len() == plan.results.capacity() {
                plan.results.reserve_exact(most - plan.results.len());
            }
            plan.push(result);
            last_included = position;
        }
        if let Some(position) = last {
            session.rotate_after(position);
        }
        (plan, changes)
    }

    fn ask(
        &mut self,
        sources: Sources<'_>,
        is_near: Option<&dyn Fn(i32) -> bool>,
        wanted: &Wanted,
        partition: &Arc<Partition>,
        params: &FetchParams,
    ) -> PartitionFetch {
        if let Err(code) = check_readable(wanted, partition, params) {
            return PartitionFetch::error(wanted, code);
        }
        match diverging(wanted, partition) {
            Ok(None) => {}
            Ok(Some(end)) => return PartitionFetch::diverged(wanted, partition, end),
            Err(code) => return PartitionFetch::error(wanted, code),
        }
        if let Some(preferred_replica) =
            is_near.and_then(|it| partition.read_replica(wanted.fetch_offset, it))
        {
            return PartitionFetch { preferred_replica, ..PartitionFetch::of(wanted, partition) };
        }
        if params.read_committed {
            partition.wake_when_stable();
        }
        let isolation = if params.read_committed { Isolation::Committed } else { Isolation::HighWatermark };
        self.read(sources, wanted, partition, params, isolation)
    }

    /// Locates as many of a partition's records as still fit within the byte limits of the fetch.
    pub(super) fn read(
        &mut self,
        sources: Sources<'_>,
        wanted: &Wanted,
        partition: &Arc<Partition>,
        params: &FetchParams,
        isolation: Isolation,
    ) -> PartitionFetch {
        let left = params.max_bytes.saturating_sub(self.record_bytes + self.withheld_bytes);
        let first = self.record_bytes == 0;
        if left == 0 && !first {
            return PartitionFetch::of(wanted, partition);
        }
        if !first && sources.lacks_descriptors() {
            // File descriptors are short, so this partition's records are left for the client's next fetch. If it has any,
            // respond at once, because waiting for `min_bytes` would not add them.
            self.is_urgent |= wanted.fetch_offset < partition.high_watermark().get();
            return PartitionFetch::of(wanted, partition);
        }
        let max_bytes = (wanted.max_bytes.max(0) as u64).min(left) as u32;
        let max_aborted = match isolation {
            // Half of the free memory is left to other fetches, and to the transactions that overlap the end of the records.
            Isolation::Committed => {
                MAX_ABORTED.min(self.lease.budget().available() as usize / ABORTED_BYTES / 2)
            }
            _ => 0,
        };
        let lookup =
            Lookup { offset: wanted.fetch_offset, max_bytes, min_one_batch: first, isolation, max_aborted };
        let (mut result, epoch) = (PartitionFetch::of(wanted, partition), partition.leader_epoch());
        match partition.log().if_cached(|| lookup.run(partition, sources.memory)) {
            Some(local) => self.complete(&mut result, sources, params, (partition, lookup), local),
            None => {
                (result.deferred, self.has_deferred) = (Some((Arc::clone(partition), lookup, epoch)), true)
            }
        }
        result
    }

    /// Runs the lookups that need the disk, each through its directory's disk queue.
    pub(crate) async fn read_deferred(
        &mut self,
        sources: Sources<'_>,
        params: &FetchParams,
        is_follower: bool,
    ) {
        // The assumed size of the deferred lookups may have excluded other partitions, and the client must not wait for those.
        self.is_urgent |= self.record_bytes + self.withheld_bytes >= params.max_bytes;
        (self.record_bytes, self.has_deferred) = (0, false);
        let mut results = std::mem::take(&mut self.results);
        for result in &mut results {
            let is_first = self.record_bytes == 0;
            match result.deferred.take() {
                Some(_) if !is_first && sources.lacks_descriptors() => self.is_urgent = true,
                Some((partition, lookup, epoch)) => {
                    let lookup = Lookup { min_one_batch: is_first, ..lookup };
                    let local = partition
                        .disk
                        .reads_up_to(lookup.isolation)
                        .run(|| lookup.run(&partition, sources.memory))
                        .await;
                    // Check the leader epoch again after the disk lookup, because the log may have been truncated under
                    // another leader meanwhile.
                    match partition.role(epoch) {
                        Ok(_) => self.complete(result, sources, params, (&partition, lookup), local),
                        Err(_) => result.fail(ErrorCode::NOT_LEADER_OR_FOLLOWER),
                    }
                }
                None => {}
            }
            // Drop this partition's records if its first batch turned out larger than assumed and takes the response over
            // `max_bytes`. That is not needed for a follower, which accepts a response of any size.
            if !is_first && !is_follower && self.record_bytes + result.record_bytes() > params.max_bytes {
                (result.records, result.aborted, self.is_urgent) = (None, Vec::new(), true);
            }
            self.is_urgent |= result.is_urgent();
            self.record_bytes += result.record_bytes();
        }
        self.results = results;
    }

    /// Fills in one partition's fetch `result` from the local log's lookup, or from remote storage.
    fn complete(
        &mut self,
        result: &mut PartitionFetch,
        Sources { telemetry, remote, .. }: Sources<'_>,
        params: &FetchParams,
        (partition, lookup): (&Arc<Partition>, Lookup),
        local: Result<PartitionRead, StorageError>,
    ) {
        let FetchParams { connection, read_committed, .. } = *params;
        let Lookup { offset, max_bytes, min_one_batch, isolation, .. } = lookup;
        // Check this after the local read, because local retention may delete the segment during that read.
        let read = match remote.zip(partition.remote_holding(offset)) {
            Some(_) if isolation == Isolation::LogEnd => {
                result.error_code = ErrorCode::OFFSET_MOVED_TO_TIERED_STORAGE;
                return;
            }
            Some((reads, remote)) => reads.fetch(
                remote,
                partition,
                RemoteFetch { connection, offset, max_bytes, min_one_batch, read_committed },
            ),
            None => local.map_err(|error| {
                telemetry.storage_failed("read", partition.name(), &error);
                storage_code(&error)
            }),
        };
        let read = match read {
            Ok(read) => read,
            Err(code) => return result.fail(code),
        };
        // If the disk queue has given up, refuse records that are not in the page cache. A failed send would close the
        // connection, and so lose the other partitions' records too.
        if let Some(records) = read.records.as_ref().filter(|records| records.queue().check().is_err())
            && !records.ranges().iter().all(|it| records.is_cached(it, it.position, it.length.into()))
        {
            return result.fail(ErrorCode::KAFKA_STORAGE_ERROR);
        }
        // As in Kafka, a fetch that has read remote records does not wait for `min_bytes`. While it waited, those records
        // would pin files in the cache of remote segments.
        self.is_urgent |= read.records.as_ref().is_some_and(RecordSource::is_remote);
        let aborted_bytes = (read.aborted.len() * ABORTED_BYTES) as u64;
        if aborted_bytes > 0 && self.lease.try_grow(aborted_bytes).is_err() {
            // Records must not be sent without their aborted transactions; the client fetches again.
            return;
        }
        // Respond at once with records from a sealed segment: a file range ends with its segment, so waiting for `min_bytes`
        // would add nothing.
        self.is_urgent |=
            params.min_bytes > 1 && read.records.is_some() && offset < partition.active_base_offset();
        self.withheld_bytes += u64::from(read.withheld_bytes);
        result.high_watermark = read.high_watermark.get();
        result.last_stable_offset = read.last_stable_offset.get();
        result.log_start_offset = read.log_start_offset.get();
        result.leader_epoch = partition.leader_epoch();
        (result.records, result.aborted) = (read.records, read.aborted);
    }

    /// Records the planned response in the fetch metrics.
    pub(crate) fn count(&self, metrics: &Metrics) {
        for result in &self.results {
            let failed = result.error_code != ErrorCode::NONE;
            metrics.fetched(result.traffic.as_deref(), result.record_bytes(), failed);
        }
    }

    /// Frees the planned fetch response and returns its memory lease.
    pub(crate) fn into_lease(self) -> Lease {
        self.lease
    }

    pub(crate) fn first_error(&self) -> Option<i16> {
        self.results.iter().map(|result| result.error_code.0).find(|code| *code != ErrorCode::NONE.0)
    }

    pub(crate) fn is_due(&self, params: &FetchParams) -> bool {
        self.is_urgent || self.record_bytes + self.withheld_bytes >= params.min_bytes
    }
}
