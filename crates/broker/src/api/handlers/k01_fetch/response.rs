//! Encodes a fetch plan: headers in memory, and between them the file ranges of the records.

use std::sync::Arc;
use std::time::Duration;

use weir_metadata::image::MetadataImage;
use weir_protocol::messages::k01_fetch::{
    FetchResponse, FetchResponseEpochEndOffset, FetchResponseLeaderIdAndEpoch, FetchResponseNodeEndpoint,
};
use weir_protocol::messages::{ApiKey, ErrorCode};
use weir_protocol::wire::{
    Sink, put_array_len, put_bytes_len, put_empty_tags, put_i16, put_i32, put_i64, put_string, put_uuid,
    put_uvarint,
};
use weir_replication::EpochEnd;

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::{Response, ResponseHeader, count};
use crate::net::Holding;
use crate::replica::RecordSource;
use crate::replica::append::TailCache;
use crate::replica::fetch_sessions::{Context, SessionError, TopicKey};
use crate::replica::read::{FetchParams, FetchPlan, PartitionFetch};
use crate::replica::replay::read_exact_at;

const DIVERGING_EPOCH_TAG: u32 = 0;
const CURRENT_LEADER_TAG: u32 = 1;
const NODE_ENDPOINTS_TAG: u32 = 0;
/// The first Fetch version in which a partition's leadership error also names its current leader (KIP-951).
const FIRST_WITH_LEADER_HINTS: i16 = 16;
/// The maximum encoded size of a response without its topics and endpoints.
const TOP_LEVEL_BYTES: usize = 64;
/// The maximum encoded size of one partition's header, including its share of the topic header but not the
/// topic name.
const HEADER_BYTES: usize = 96;
/// Memory of one partition in a response: its entry in the plan, its encoded header and its file range.
pub(super) const RESULT_BYTES: usize =
    size_of::<PartitionFetch>() + HEADER_BYTES + size_of::<(usize, RecordSource)>();
/// The memory of a response excluding its partitions: its own fields, one topic name that the rotating start
/// position can repeat, and the future that sends it.
pub(super) const RESPONSE_BYTES: usize = 1280;
/// Encoded size of an aborted transaction.
const ENCODED_ABORTED_BYTES: usize = 17;
/// The most bytes of segment file ranges that are copied into a fetch response's buffer. Copying small ranges
/// is cheaper than sending each with its own system calls and packet.
const COPY_BYTES: u64 = 64 * 1024;

/// The settings for sending the planned response to a fetch.
#[derive(Clone, Copy)]
pub(super) struct Sending {
    pub(super) throttle_ms: i32,
    pub(super) holding: Holding,
}

/// The response to a request that cannot use its fetch session.
pub(super) fn refuse(request: &Request, error: SessionError) -> Result<Response, ConnectionError> {
    let error_code = match error {
        SessionError::NotFound | SessionError::Full => ErrorCode::FETCH_SESSION_ID_NOT_FOUND,
        SessionError::InvalidEpoch => ErrorCode::INVALID_FETCH_SESSION_EPOCH,
        SessionError::TopicIdMode => ErrorCode::FETCH_SESSION_TOPIC_ID_ERROR,
    };
    let response = FetchResponse { error_code, ..FetchResponse::default() };
    Response::small(request.header(), |w| response.encode(w, request.version))
}

/// The response to an incremental fetch whose partitions cannot be read now.
pub(super) async fn empty(
    request: &Request,
    context: &Context,
    throttle_time: Duration,
) -> Result<Response, ConnectionError> {
    let response = FetchResponse {
        throttle_time_ms: throttle_time.as_millis() as i32,
        session_id: context.session_id(),
        ..FetchResponse::default()
    };
    request.respond(|w| response.encode(w, request.version)).await
}

/// The state of a fetch response while it is encoded.
struct Encoder<'a> {
    params: &'a FetchParams,
    flexible: bool,
    bytes: Vec<u8>,
    /// The file ranges of the fetched records, each with the position in the encoded headers at which it is
    /// inserted.
    files: Vec<(usize, RecordSource)>,
    /// The number of partitions with records, which `files` cannot exceed.
    ranges: usize,
    /// How many more bytes of records may be copied into the response buffer instead of being sent from their
    /// files.
    copy_bytes: u64,
    tails: &'a TailCache,
    /// The cluster metadata, present only if the Fetch response names partition leaders.
    image: Option<Arc<MetadataImage>>,
}

/// Whether a file range is copied into the response buffer. If so, its size is deducted from the allowance
/// `copy_bytes`.
fn takes_copy(copy_bytes: &mut u64, size_bytes: u64) -> bool {
    let is_copied = size_bytes <= *copy_bytes;
    if is_copied {
        *copy_bytes -= size_bytes;
    }
    is_copied
}

impl FetchPlan {
    /// Builds the Fetch response from encoded headers and the file ranges of the records, and records in the
    /// fetch session which offsets were sent.
    pub(super) fn into_response(
        mut self,
        request: &Request,
        context: Context,
        params: &FetchParams,
        sending: Sending,
    ) -> Result<Response, ConnectionError> {
        self.note_sent(&context);
        let first_error = self.first_error();
        let has_hints = first_error.is_some()
            && params.version >= FIRST_WITH_LEADER_HINTS
            && request.broker.role.is_member();
        let image = has_hints.then(|| request.broker.image());
        let endpoints = image.as_ref().map_or(Vec::new(), |image| self.leader_endpoints(request, image));
        let copy_bytes = self.lease_copies();
        let tails = &request.broker.replicas.appender.tails;
        let mut encoder = Encoder {
            params,
            flexible: ApiKey::Fetch.is_flexible(params.version),
            bytes: self.buffer(tails, &endpoints, copy_bytes),
            files: Vec::new(),
            ranges: self.results.iter().filter(|result| result.records.is_some()).count(),
            copy_bytes,
            tails,
            image,
        };
        encoder.begin(request.header(), sending.throttle_ms, &context);
        encoder.topics(&mut self.results)?;
        encoder.end(&endpoints)?;
        let (bytes, files) = encoder.into_frame();

        // A slow client holds only the memory of the encoded response.
        drop((self.results, endpoints, context));
        let files_bytes = files.capacity() * size_of::<(usize, RecordSource)>();
        self.lease.shrink_to((RESPONSE_BYTES + bytes.capacity() + files_bytes) as u64);
        Ok(Response::with_files(bytes, files, (Some(self.lease), sending.holding), first_error))
    }

    fn note_sent(&self, context: &Context) {
        let (Context::Full(session) | Context::Incremental(session)) = context else { return };
        let mut session = session.lock();
        for result in &self.results {
            // The session forgets the offsets of a partition with an error, and so sends them again once the
            // partition has recovered.
            let offsets = match result.error_code {
                ErrorCode::NONE => Some((result.high_watermark, result.log_start_offset)),
                _ => None,
            };
            session.note_sent(&result.topic, result.partition, offsets);
        }
    }

    /// Returns an empty buffer with capacity for all headers and for `copy_bytes` of records.
    fn buffer(
        &mut self,
        tails: &TailCache,
        endpoints: &[FetchResponseNodeEndpoint],
        copy_bytes: u64,
    ) -> Vec<u8> {
        let name_bytes: usize = self.results.chunk_by(is_same_topic).map(|it| it[0].topic.name_bytes()).sum();
        let aborted: usize = self.results.iter().map(|result| result.aborted.len()).sum();
        let topics_bytes = name_bytes + self.results.len() * HEADER_BYTES + aborted * ENCODED_ABORTED_BYTES;
        let endpoints_bytes: usize = endpoints.iter().map(endpoint_bytes).sum();
        let size = TOP_LEVEL_BYTES + topics_bytes + endpoints_bytes + copy_bytes as usize;
        if copy_bytes > 0
            && let Some(spare) = tails.take_buffer(size)
            && self.lease.try_grow((spare.capacity() - size) as u64).is_ok()
        {
            return spare;
        }
        Vec::with_capacity(size)
    }

    /// Leases memory for copying small file ranges of records into the response buffer, and returns their
    /// total size.
    fn lease_copies(&mut self) -> u64 {
        let mut left = COPY_BYTES;
        for result in &self.results {
            takes_copy(&mut left, result.record_bytes());
        }
        let (total, budget) = (COPY_BYTES - left, self.lease.budget());
        // Copy records into the response only while at most a quarter of its memory budget is in use, so that
        // slow clients cannot take the memory that other fetches need.
        let is_spare = total > 0 && budget.stays_within(total, budget.limit() / 4);
        if is_spare && self.lease.try_grow(total).is_ok() { total } else { 0 }
    }

    /// Returns the endpoints of the leaders that the Fetch response names, as many as there is memory for.
    /// Clients work without them.
    fn leader_endpoints(
        &mut self,
        request: &Request,
        image: &MetadataImage,
    ) -> Vec<FetchResponseNodeEndpoint> {
        let listener = request.broker.listener_name(request.connection.listener);
        let mut endpoints: Vec<FetchResponseNodeEndpoint> = Vec::new();
        for (node_id, _) in self.results.iter().filter_map(|result| current_leader(image, result)) {
            let is_new = endpoints.iter().all(|known| known.node_id != node_id);
            let Some(leader) = image.cluster().broker(node_id).filter(|_| is_new) else { continue };
            let Some(address) = leader.end_points.iter().find(|it| it.name == listener) else { continue };
            let (host, port, rack) = (address.host.clone(), address.port.into(), leader.rack.clone());
            let endpoint = FetchResponseNodeEndpoint { node_id, host, port, rack, ..Default::default() };
            // Lease twice the endpoint's size as a value and encoded, because the list of endpoints grows by
            // doubling.
            if self.lease.try_grow(2 * (size_of_val(&endpoint) + endpoint_bytes(&endpoint)) as u64).is_ok() {
                endpoints.push(endpoint);
            }
        }
        endpoints
    }
}

/// An upper bound on the endpoint's encoded size.
fn endpoint_bytes(endpoint: &FetchResponseNodeEndpoint) -> usize {
    16 + endpoint.host.len() + endpoint.rack.as_ref().map_or(0, String::len)
}

/// The partition's current leader and leader epoch, if the partition's error is about its leadership.
fn current_leader(image: &MetadataImage, result: &PartitionFetch) -> Option<(i32, i32)> {
    match (&result.topic, result.error_code) {
        (TopicKey::Id(id), ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::FENCED_LEADER_EPOCH) => {
            image.topics().partition(*id, result.partition).map(|it| (it.leader, it.leader_epoch))
        }
        _ => None,
    }
}

fn is_same_topic(a: &PartitionFetch, b: &PartitionFetch) -> bool {
    a.topic == b.topic
}

impl Encoder<'_> {
    /// Writes the fields before the topics, with a placeholder for the frame's size.
    fn begin(&mut self, header: ResponseHeader, throttle_ms: i32, context: &Context) {
        header.put(&mut self.bytes, 0);
        put_i32(&mut self.bytes, throttle_ms);
        if self.params.version >= 7 {
            put_i16(&mut self.bytes, ErrorCode::NONE.0);
            put_i32(&mut self.bytes, context.session_id());
        }
    }

    fn topics(&mut self, results: &mut [PartitionFetch]) -> Result<(), ConnectionError> {
        put_array_len(&mut self.bytes, self.flexible, Some(results.chunk_by(is_same_topic).count()))?;
        results.chunk_by_mut(is_same_topic).try_for_each(|results| self.topic(results))
    }

    fn topic(&mut self, results: &mut [PartitionFetch]) -> Result<(), ConnectionError> {
        match &results[0].topic {
            TopicKey::Id(id) => put_uuid(&mut self.bytes, *id),
            TopicKey::Name(name) => put_string(&mut self.bytes, self.flexible, name)?,
        }
        put_array_len(&mut self.bytes, self.flexible, Some(results.len()))?;
        for result in results {
            self.partition(result)?;
        }
        self.no_tags();
        Ok(())
    }

    fn partition(&mut self, result: &mut PartitionFetch) -> Result<(), ConnectionError> {
        let (version, flexible, bytes) = (self.params.version, self.flexible, &mut self.bytes);
        put_i32(bytes, result.partition);
        put_i16(bytes, result.error_code.0);
        put_i64(bytes, result.high_watermark);
        put_i64(bytes, result.last_stable_offset);
        if version >= 5 {
            put_i64(bytes, result.log_start_offset);
        }
        // A read_uncommitted consumer gets a null list of aborted transactions. If there was no partition to
        // read from, Kafka sends an empty list.
        let unknown = matches!(
            result.error_code,
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
                | ErrorCode::UNKNOWN_TOPIC_ID
                | ErrorCode::TOPIC_AUTHORIZATION_FAILED
                | ErrorCode::INCONSISTENT_TOPIC_ID
        );
        let has_list = unknown || (self.params.read_committed && result.error_code == ErrorCode::NONE);
        put_array_len(bytes, flexible, has_list.then_some(result.aborted.len()))?;
        for aborted in &result.aborted {
            put_i64(bytes, aborted.producer_id);
            put_i64(bytes, aborted.first_offset);
            if flexible {
                put_empty_tags(bytes);
            }
        }
        if version >= 11 {
            put_i32(bytes, result.preferred_replica);
        }
        self.records(result)?;
        self.partition_tags(result)
    }

    /// Copies a partition's records into the response if they are small and cached, or else adds their
    /// ranges.
    fn records(&mut self, result: &mut PartitionFetch) -> Result<(), ConnectionError> {
        let (flexible, bytes) = (self.flexible, &mut self.bytes);
        put_bytes_len(bytes, flexible, Some(result.record_bytes() as usize))?;
        match result.records.take() {
            Some(ref records @ RecordSource::Local(_))
                if let [range] = records.ranges()
                    && takes_copy(&mut self.copy_bytes, range.length.into())
                    && records.is_cached(range, range.position, range.length.into()) =>
            {
                let copied = self.tails.copy(range, result.leader_epoch, bytes);
                let start = bytes.len();
                bytes.resize(start + range.length as usize - copied, 0);
                read_exact_at(range, &mut bytes[start..], copied as u64)?;
            }
            Some(records) => {
                self.files.reserve_exact(self.ranges - self.files.len());
                self.files.push((bytes.len(), records));
            }
            None => {}
        }
        Ok(())
    }

    fn partition_tags(&mut self, result: &PartitionFetch) -> Result<(), ConnectionError> {
        let version = self.params.version;
        let leader = self.image.as_ref().and_then(|image| current_leader(image, result));
        if let Some(EpochEnd { epoch, end_offset }) = result.diverging {
            let value = FetchResponseEpochEndOffset { epoch, end_offset, ..Default::default() };
            self.begin_only_tag(DIVERGING_EPOCH_TAG, value.encoded_len(version)?);
            value.encode(&mut self.bytes, version)?;
        } else if let Some((leader_id, leader_epoch)) = leader {
            let value = FetchResponseLeaderIdAndEpoch { leader_id, leader_epoch, ..Default::default() };
            self.begin_only_tag(CURRENT_LEADER_TAG, value.encoded_len(version)?);
            value.encode(&mut self.bytes, version)?;
        } else {
            self.no_tags();
        }
        Ok(())
    }

    /// Writes the response's top-level tagged fields.
    fn end(&mut self, endpoints: &[FetchResponseNodeEndpoint]) -> Result<(), ConnectionError> {
        if endpoints.is_empty() {
            self.no_tags();
            return Ok(());
        }
        let version = self.params.version;
        let encode = |sink: &mut dyn Sink| {
            put_array_len(sink, true, Some(endpoints.len()))?;
            endpoints.iter().try_for_each(|endpoint| endpoint.encode(sink, version))
        };
        self.begin_only_tag(NODE_ENDPOINTS_TAG, count(&encode)?);
        Ok(encode(&mut self.bytes)?)
    }

    /// Fills in the frame's size, and returns its bytes and file ranges.
    fn into_frame(self) -> (Vec<u8>, Vec<(usize, RecordSource)>) {
        let Encoder { mut bytes, files, .. } = self;
        let file_bytes: u64 = files.iter().map(|(_, records)| records.size_bytes()).sum();
        let frame_bytes = (bytes.len() - 4 + file_bytes as usize) as i32;
        bytes[..4].copy_from_slice(&frame_bytes.to_be_bytes());
        (bytes, files)
    }

    fn begin_only_tag(&mut self, tag: u32, size_bytes: usize) {
        for number in [1, tag, size_bytes as u32] {
            put_uvarint(&mut self.bytes, number);
        }
    }

    fn no_tags(&mut self) {
        if self.flexible {
            put_empty_tags(&mut self.bytes);
        }
    }
}
