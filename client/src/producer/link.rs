//! The connection to one broker: it pipelines Produce requests and reports their responses in order.

use std::collections::{HashMap, VecDeque};
use std::io::IoSlice;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, timeout, timeout_at};
use weir_protocol::messages::{ApiKey, PartitionProduceResponse, ProduceRequest, ProduceResponse};
use weir_protocol::records::crc_of;
use weir_protocol::wire::{
    EncodeError, put_array_len, put_bytes_len, put_i16, put_i32, put_nullable_string, put_string,
};
use weir_rpc::{Address, Connection, RequestWriter, ResponseReader, Sent};

use super::accumulator::Request;
use super::config::Acks;
use super::delivery::Ack;
use super::queue::{Attempt, Response};
use super::topics::Key;
use super::{ProducerConfig, Shared};
use crate::cluster::{Leadership, address_of};
use crate::config::millis;
use crate::{Codec, Error, ErrorCode, Result, TopicPartition};

const FIRST_ZSTD_VERSION: i16 = 7;
const FIRST_FLEXIBLE_VERSION: i16 = 9;
/// The version in which a Produce request adds its partitions to the transaction (KIP-890).
pub(super) const ADDING_VERSION: i16 = 12;

/// Sends the Produce requests from the channel `requests` to one broker until that channel closes. The accumulator bounds
/// their number.
pub(super) async fn run(shared: Arc<Shared>, broker: i32, mut requests: UnboundedReceiver<Request>) {
    let mut kept: Option<(Address, Connection)> = None;
    while let Some(first) = requests.recv().await {
        let (address, mut connection, version) = match connect(&shared, broker, kept.take()).await {
            Ok(connected) => connected,
            Err(error) => {
                tracing::debug!(broker, %error, "cannot connect");
                for request in std::iter::once(first).chain(std::iter::from_fn(|| requests.try_recv().ok())) {
                    shared.resolve(request, |_| Response::NotSent(error.clone()));
                }
                continue;
            }
        };
        let pipeline = Pipeline {
            shared: &shared,
            address: &address,
            version,
            written: Mutex::default(),
            muted_until: Mutex::default(),
            changed: Notify::new(),
        };
        let mut writing = Some(first);
        let result = tokio::select! {
            biased;
            result = pipeline.write_all(&mut connection.writer, &mut writing, &mut requests) => result,
            result = pipeline.read_all(&mut connection.reader) => result,
        };
        let written = pipeline.written.into_inner().into_iter().map(|(_, request)| request);
        match result {
            Ok(()) => kept = Some((address, connection)),
            Err(error) => {
                tracing::debug!(broker, %error, "the connection failed");
                shared.cluster.note_failure(&address);
                for request in written.chain(writing) {
                    shared.resolve(request, |_| Response::Failed(error.clone()));
                }
            }
        }
    }
}

async fn connect(
    shared: &Shared,
    broker: i32,
    kept: Option<(Address, Connection)>,
) -> Result<(Address, Connection, i16)> {
    let address = shared.cluster.metadata().brokers.get(&broker).cloned();
    let address = address.ok_or_else(|| {
        Error::broker(format!("finding broker {broker}"), ErrorCode::LEADER_NOT_AVAILABLE, None)
    })?;
    let was_connected = kept.is_some();
    let kept = match kept.filter(|(old, _)| *old == address) {
        Some((_, connection)) => shared.cluster.reuse(connection, &address).await,
        None => None,
    };
    if was_connected && kept.is_none() {
        // With acks=0, closing the connection is how a broker says that it is not the leader.
        shared.state.lock().mark_all_stale();
    }
    let connection = match kept {
        Some(connection) => connection,
        None => shared.cluster.open(&address).await?,
    };
    let version = match shared.uses_v2() {
        true => connection.writer.common_version(ApiKey::Produce, ADDING_VERSION..=ADDING_VERSION)?,
        false => connection.writer.version::<ProduceRequest>()?,
    };
    if shared.settings.config.compression == Codec::Zstd && version < FIRST_ZSTD_VERSION {
        return Err(Error::Unsupported(format!("the broker at {address} does not support zstd")));
    }
    Ok((address, connection, version))
}

/// A sequence of pipelined requests on one connection. It ends when no request is left, so that an idle connection is
/// checked before its next use.
struct Pipeline<'a> {
    shared: &'a Shared,
    address: &'a Address,
    version: i16,
    /// The Produce requests that were written to the connection and await a response.
    written: Mutex<VecDeque<(Sent, Request)>>,
    changed: Notify,
    /// The end of the last throttle time. Until then the broker reads nothing, so request timeouts count from there.
    muted_until: Mutex<Option<Instant>>,
}

impl Pipeline<'_> {
    /// Writes requests to the connection. The one being written stays in `writing`, so that it survives the cancellation of
    /// this call.
    async fn write_all(
        &self,
        writer: &mut RequestWriter,
        writing: &mut Option<Request>,
        requests: &mut UnboundedReceiver<Request>,
    ) -> Result<()> {
        loop {
            if let Some(request) = writing {
                let sent =
                    self.within(write(writer, request, self.version, &self.shared.settings.config)).await?;
                match writing.take() {
                    Some(request) if self.shared.settings.config.acks == Acks::None => {
                        self.shared.resolve(request, |_| Response::Written(Ack::default()));
                    }
                    request => self.written.lock().extend(request.map(|request| (sent, request))),
                }
                self.changed.notify_waiters();
            }
            let changed = self.changed.notified();
            if self.written.lock().is_empty() {
                return Ok(());
            }
            // The SASL session can be renewed only while no request is in flight, so this pipeline takes no new request once
            // renewal is due.
            let renew_at = writer.renew_at();
            let next = async {
                match renew_at {
                    None => requests.recv().await,
                    Some(at) => timeout_at(at, requests.recv()).await.ok().flatten(),
                }
            };
            tokio::select! {
                biased;
                Some(request) = next, if !writer.is_renewal_due() => *writing = Some(request),
                () = changed => {}
            }
        }
    }

    /// Reads responses in request order. It returns only with an error.
    async fn read_all(&self, reader: &mut ResponseReader) -> Result<()> {
        loop {
            let changed = self.changed.notified();
            let next = self.written.lock().front().map(|(sent, _)| *sent);
            let Some(sent) = next else {
                changed.await;
                continue;
            };
            let response = self.within(reader.receive::<ProduceRequest>(sent)).await?;
            let mut written = self.written.lock();
            if let Some((_, request)) = written.pop_front() {
                self.report(request, &response);
            }
            if written.is_empty() {
                self.changed.notify_waiters();
            }
        }
    }

    async fn within<T>(&self, step: impl Future<Output = Result<T, impl Into<Error>>>) -> Result<T> {
        let limit = self.shared.settings.config.client.request_timeout;
        let mut step = std::pin::pin!(step);
        let mut left = limit;
        while !left.is_zero() {
            if let Ok(result) = timeout(left, &mut step).await {
                return result.map_err(Into::into);
            }
            let muted_until = *self.muted_until.lock();
            let now = Instant::now();
            left = muted_until.map_or(Duration::ZERO, |until| {
                until
                    .saturating_duration_since(now)
                    .saturating_add(limit)
                    .saturating_sub(now.saturating_duration_since(until))
            });
        }
        Err(Error::timeout(format!("Produce to {}", self.address), limit, None))
    }

    fn report(&self, request: Request, response: &ProduceResponse) {
        let results: HashMap<_, _> = (response.responses.iter())
            .flat_map(|topic| {
                topic.partition_responses.iter().map(|result| ((&*topic.name, result.index), result))
            })
            .collect();
        let respond = |attempt: &Attempt| {
            let partition = &attempt.outcome.partition;
            match results.get(&(&*partition.topic, partition.partition)) {
                Some(result) => response_of(partition, result),
                None => {
                    let reason = format!("the Produce response omits {partition}");
                    Response::Failed(Error::Protocol { address: self.address.clone(), reason })
                }
            }
        };
        let throttle =
            crate::cluster::throttle(&self.shared.settings.config.client, response.throttle_time_ms);
        if !throttle.is_zero() {
            *self.muted_until.lock() = Some(Instant::now() + throttle);
        }
        if !response.node_endpoints.is_empty() {
            self.shared.cluster.amend(|metadata| {
                for node in &response.node_endpoints {
                    metadata.brokers.entry(node.node_id).or_insert_with(|| address_of(&node.host, node.port));
                }
            });
        }
        let named_leader = |(key, attempt): &(_, Attempt)| {
            let partition = &attempt.outcome.partition;
            let result = results.get(&(&*partition.topic, partition.partition))?;
            let named = Leadership {
                leader: result.current_leader.leader_id,
                epoch: result.current_leader.leader_epoch,
            };
            let has_moved = matches!(
                result.error_code,
                ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::FENCED_LEADER_EPOCH
            );
            (has_moved && named.leader >= 0).then_some((*key, named))
        };
        let moved: Vec<(Key, _)> = request.batches.iter().filter_map(named_leader).collect();
        let mut state = self.shared.state.lock();
        state.resolve(request, respond, throttle, Instant::now());
        for (key, named) in moved {
            state.topics[key.topic].partitions[key.partition].follow(named);
        }
    }
}

fn response_of(partition: &TopicPartition, result: &PartitionProduceResponse) -> Response {
    match result.error_code {
        ErrorCode::NONE => Response::Written(Ack {
            base_offset: Some(result.base_offset).filter(|offset| *offset >= 0),
            log_append_time_ms: Some(result.log_append_time_ms).filter(|ms| *ms >= 0),
        }),
        ErrorCode::DUPLICATE_SEQUENCE_NUMBER => Response::Written(Ack::default()),
        code => {
            let of_record =
                result.record_errors.iter().find_map(|error| error.batch_index_error_message.as_deref());
            let limit =
                (code == ErrorCode::MESSAGE_TOO_LARGE).then_some("it exceeds the topic's max.message.bytes");
            let message =
                of_record.or(result.error_message.as_deref()).or(limit).map(|text| format!("{text:.500}"));
            Response::Failed(Error::broker(format!("producing to {partition}"), code, message))
        }
    }
}

/// Writes a Produce request. The batches are written directly from their own buffers, interleaved with the request's other
/// fields.
async fn write(
    writer: &mut RequestWriter,
    request: &Request,
    version: i16,
    config: &ProducerConfig,
) -> Result<Sent> {
    let mut framing = Vec::with_capacity(128 * (request.batches.len() + 1));
    let sent = writer.begin(ApiKey::Produce, version, &mut framing)?;
    let bodies = encode(&mut framing, request, version >= FIRST_FLEXIBLE_VERSION, config)
        .map_err(|error| Error::Usage(format!("cannot encode the Produce request: {error}")))?;
    let size = framing.len() - 4 + bodies.iter().map(|(_, body)| body.len()).sum::<usize>();
    framing[..4].copy_from_slice(&(size as i32).to_be_bytes());
    let (mut parts, mut start) = (Vec::with_capacity(2 * bodies.len() + 1), 0);
    for (position, body) in bodies {
        parts.extend([IoSlice::new(&framing[start..position]), IoSlice::new(body)]);
        start = position;
    }
    parts.push(IoSlice::new(&framing[start..]));
    writer.write_vectored(&mut parts).await?;
    Ok(sent)
}

/// Encodes a Produce request into `out` without the bodies of its batches. Returns those bodies, each with its position in
/// `out`.
fn encode<'a>(
    out: &mut Vec<u8>,
    request: &'a Request,
    flexible: bool,
    config: &ProducerConfig,
) -> Result<Vec<(usize, &'a [u8])>, EncodeError> {
    let no_tags = |out: &mut Vec<u8>| out.extend(flexible.then_some(0));
    let topics = request.batches.chunk_by(|(a, _), (b, _)| a.topic == b.topic);
    let mut bodies = Vec::with_capacity(request.batches.len());
    put_nullable_string(out, flexible, config.transactional_id.as_deref())?;
    put_i16(out, config.acks as i16);
    put_i32(out, millis(config.client.request_timeout));
    put_array_len(out, flexible, Some(topics.clone().count()))?;
    for batches in topics {
        put_string(out, flexible, &batches[0].1.outcome.partition.topic)?;
        put_array_len(out, flexible, Some(batches.len()))?;
        for (_, attempt) in batches {
            let (mut header, body) = attempt.payload.sealed();
            if let Some((identity, sequence)) = attempt.producer {
                (header.producer_id, header.producer_epoch, header.base_sequence) =
                    (identity.id, identity.epoch, sequence);
            }
            header.set_transactional(config.transactional_id.is_some());
            header.crc = crc_of(&header, &[IoSlice::new(body)]);
            put_i32(out, attempt.outcome.partition.partition);
            put_bytes_len(out, flexible, Some(header.size_bytes()))?;
            out.extend(header.to_bytes());
            bodies.push((out.len(), body));
            no_tags(out);
        }
        no_tags(out);
    }
    no_tags(out);
    Ok(bodies)
}
