//! DeleteRecords: moves the log start of partitions, durably before the response. In a cluster, the response waits
//! until every live replica has moved its log start too (the low watermark).

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::OptionFuture;
use weir_budget::Holder;
use weir_metadata::acl::{Operation, Resource};
use weir_metadata::properties::tiering;
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k21_delete_records::{
    DeleteRecordsPartitionResult, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopic,
    DeleteRecordsTopicResult,
};
use weir_storage::{MovedLogStart, StorageError};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::broker::Broker;
use crate::plan::WAITING_BYTES;
use crate::replica::Partition;
use crate::replica::disk::DiskQueues;
use crate::replica::errors::storage_code;
use crate::runtime::now_ms;
use crate::security::authorizer::Access;
use crate::telemetry::audit::{Caller, audit};

/// The low watermark of a partition whose records were not deleted.
const NO_LOW_WATERMARK: i64 = -1;
/// How often DeleteRecords checks whether the followers have moved their log start, which they report with their next fetch.
/// The request is rare, so polling is enough.
const CHECK_EVERY: Duration = Duration::from_millis(20);

/// The DeleteRecords result for one partition: the partition and its moved log start, or an error code.
type Moved = Result<(Arc<Partition>, MovedLogStart), ErrorCode>;

/// Handles DeleteRecords, and responds once the new log start offsets are on disk.
pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(DeleteRecordsRequest::decode)?;
    let partitions: usize = asked.topics.iter().map(|topic| topic.partitions.len()).sum();
    let each = |topic: &DeleteRecordsTopic| size_of::<DeleteRecordsTopicResult>() + topic.name.len();
    let topics: usize = asked.topics.iter().map(each).sum();
    let one = size_of::<DeleteRecordsPartitionResult>() + size_of::<Moved>();
    let bytes = partitions.saturating_mul(one).saturating_add(topics);
    request.lease_more(bytes).await?;
    let timeout = Duration::from_millis(asked.timeout_ms.max(0) as u64);
    let broker = Arc::clone(&request.broker);
    let disk = first_disk(&broker, &asked);
    // If no permit for a disk call is granted, the log directory has timed out. The deletion then fails for the partitions in
    // that directory.
    let permit = OptionFuture::from(disk.as_ref().map(|disk| disk.syncs.admit())).await.and_then(Result::ok);
    let (access, caller) = (request.access(), Caller::of(&request.connection));
    let mut response = request.block(move || delete(&broker, &access, &caller, &asked)).await?;
    drop(permit);
    let waiting_lease;
    let began = Instant::now();
    if request.broker.role.is_member() && !is_replicated(&request.broker, &mut response, began, false) {
        // If there is no memory for waiting on the followers, DeleteRecords times out at once.
        let holder = Holder::new(request.api.name(), request.connection.id);
        waiting_lease =
            request.broker.memory.budgets.waiting.try_lease(bytes as u64 + WAITING_BYTES, holder).ok();
        if waiting_lease.is_some() {
            request.park();
            let _counted = request.broker.telemetry.metrics.replication.waiting_deletes.enter();
            while began.elapsed() < timeout && !is_replicated(&request.broker, &mut response, began, false) {
                tokio::time::sleep(CHECK_EVERY).await;
            }
            request.connection.waited(began);
        }
        is_replicated(&request.broker, &mut response, began, true);
    }
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}

/// Whether all live replicas have reached the log start offsets in `response`. It sets an error for each partition that this
/// broker no longer leads and, if `is_timed_out`, for each whose replicas still lag.
fn is_replicated(
    broker: &Broker,
    response: &mut DeleteRecordsResponse,
    began: Instant,
    is_timed_out: bool,
) -> bool {
    let (image, mut all) = (broker.image(), true);
    for topic in &mut response.topics {
        for result in topic.partitions.iter_mut().filter(|result| result.error_code == ErrorCode::NONE) {
            let partition = broker.replicas.topics.led_partition(&topic.name, result.partition_index, -1);
            result.error_code =
                match partition.map(|partition| partition.low_watermark(&image, began.elapsed())) {
                    Ok(low_watermark) if low_watermark >= result.low_watermark => continue,
                    Ok(_) if !is_timed_out => {
                        all = false;
                        continue;
                    }
                    Ok(_) => ErrorCode::REQUEST_TIMED_OUT,
                    Err(code) => code,
                };
            result.low_watermark = NO_LOW_WATERMARK;
        }
    }
    all
}

/// Returns the disk queues in which the DeleteRecords request runs: those of the first requested partition that this broker
/// leads.
fn first_disk(broker: &Broker, asked: &DeleteRecordsRequest) -> Option<Arc<DiskQueues>> {
    let mut named = asked
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|it| (&topic.name, it.partition_index)));
    named
        .find_map(|(name, index)| broker.replicas.topics.led_partition(name, index, -1).ok())
        .map(|it| Arc::clone(&it.disk))
}

fn delete(
    broker: &Broker,
    access: &Access,
    caller: &Caller,
    asked: &DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    // Advance the log start offsets of all partitions first, so that the offsets of one log directory are written to disk
    // together.
    let asked_partitions =
        || asked.topics.iter().flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it)));
    let moved: Vec<Moved> = asked_partitions()
        .map(|(topic, partition)| {
            access.check(Operation::Delete, Resource::Topic(&topic.name))?;
            move_one(broker, caller, &topic.name, partition.partition_index, partition.offset)
        })
        .collect();
    let mut moved = moved.into_iter();
    let topics = asked.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(&mut moved).map(|(partition, moved)| {
            let (error_code, low_watermark) = match moved.and_then(|moved| persist_one(broker, moved)) {
                Ok(low_watermark) => (ErrorCode::NONE, low_watermark),
                Err(code) => (code, NO_LOW_WATERMARK),
            };
            DeleteRecordsPartitionResult {
                partition_index: partition.partition_index,
                low_watermark,
                error_code,
                ..DeleteRecordsPartitionResult::default()
            }
        });
        DeleteRecordsTopicResult {
            name: topic.name.clone(),
            partitions: partitions.collect(),
            ..DeleteRecordsTopicResult::default()
        }
    });
    DeleteRecordsResponse { topics: topics.collect(), ..DeleteRecordsResponse::default() }
}

fn move_one(broker: &Broker, caller: &Caller, name: &str, index: i32, offset: i64) -> Moved {
    let topic = broker.replicas.topics.by_name(name).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    let partition = broker.replicas.topics.led_partition(name, index, -1)?;
    if topic.internal || tiering::is_protected(&broker.config.load(), name) {
        return Err(ErrorCode::INVALID_TOPIC_EXCEPTION);
    }
    if !topic.settings.load().config.delete {
        return Err(ErrorCode::POLICY_VIOLATION);
    }
    // The offset may be that of a record with `acks=1`, which the high watermark passes only after its sync.
    if !(0..=partition.high_watermark().get()).contains(&offset) && partition.awaits_sync() {
        partition.flush(now_ms()).map_err(|error| failed(broker, &partition, &error))?;
    }
    let old_start = partition.log_start_offset().get();
    let moved = partition.move_log_start(offset).map_err(|error| failed(broker, &partition, &error))?;
    let before_offset = partition.log_start_offset().get();
    // Kafka Streams repeats its request for every repartition topic twice a minute, even if there is nothing to delete.
    if before_offset > old_start {
        audit!(Some(caller), "records deleted", topic = name, partition = index, before_offset);
    }
    Ok((partition, moved))
}

fn persist_one(
    broker: &Broker,
    (partition, moved): (Arc<Partition>, MovedLogStart),
) -> Result<i64, ErrorCode> {
    let start = partition.persist_log_start(moved);
    start.map(|start| start.get()).map_err(|error| failed(broker, &partition, &error))
}

fn failed(broker: &Broker, partition: &Arc<Partition>, error: &StorageError) -> ErrorCode {
    broker.telemetry.storage_failed("append", partition.name(), error);
    storage_code(error)
}
