//! AlterReplicaLogDirs: records or cancels moves between log directories, which `server/moves` carries out.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weir_budget::Holder;
use weir_protocol::messages::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult, AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse, ErrorCode,
};
use weir_storage::{LogDir, MoveError, TopicPartition};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::broker::Broker;

/// How long a request waits for the controller to record a replica's previous move.
const ASSIGNMENT_WAIT: Duration = Duration::from_secs(3);

pub(crate) async fn handle(request: Request) -> Result<Option<Response>, ConnectionError> {
    respond(request, None).await
}

/// Responds to the request. If `refusal` is set, every replica gets that error.
pub(in crate::api) async fn respond(
    mut request: Request,
    refusal: Option<ErrorCode>,
) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(AlterReplicaLogDirsRequest::decode)?;
    let topic_bytes = |partitions: usize| {
        2 * size_of::<AlterReplicaLogDirTopicResult>()
            + partitions * size_of::<AlterReplicaLogDirPartitionResult>()
    };
    let topics = asked.dirs.iter().flat_map(|dir| &dir.topics);
    request.lease_more(topics.map(|topic| topic_bytes(topic.partitions.len())).sum()).await?;
    let mut response = AlterReplicaLogDirsResponse::default();
    let deadline = Instant::now() + ASSIGNMENT_WAIT;
    for dir in asked.dirs {
        for topic in dir.topics {
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for partition_index in topic.partitions {
                let name = TopicPartition::new(topic.name.as_str(), partition_index);
                let error_code = match refusal {
                    Some(code) => code,
                    None => Box::pin(alter(&request.broker, &dir.path, &name, deadline)).await,
                };
                partitions.push(AlterReplicaLogDirPartitionResult {
                    partition_index,
                    error_code,
                    ..Default::default()
                });
            }
            let topic_name = topic.name;
            response.results.push(AlterReplicaLogDirTopicResult {
                topic_name,
                partitions,
                ..Default::default()
            });
        }
    }
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}

async fn alter(broker: &Broker, path: &str, name: &TopicPartition, deadline: Instant) -> ErrorCode {
    let is_named = |dir: &LogDir| std::path::absolute(dir.path()).is_ok_and(|it| it == Path::new(path));
    let Some(target) = broker.replicas.logs.partition_dirs().find(|dir| is_named(dir)) else {
        return ErrorCode::LOG_DIR_NOT_FOUND;
    };
    if target.is_online() && target.is_cordoned() {
        return ErrorCode::INVALID_REPLICA_ASSIGNMENT;
    }
    // Kafka's reassignment tool retries after REPLICA_NOT_AVAILABLE until a reassignment has created the replica.
    let Some(log) = broker.replicas.logs.get(name) else {
        return ErrorCode::REPLICA_NOT_AVAILABLE;
    };
    if !target.is_online() || !log.log_dir().is_online() {
        return ErrorCode::KAFKA_STORAGE_ERROR;
    }
    while !Arc::ptr_eq(log.log_dir(), target) && broker.recorded_directory(&log) == target.id() {
        if Instant::now() >= deadline {
            return ErrorCode::REPLICA_NOT_AVAILABLE;
        }
        tokio::time::sleep(ASSIGNMENT_WAIT / 100).await;
    }
    let (disk, lease) = (
        broker.replicas.disks.of(target),
        broker.memory.budgets.partitions.empty_lease(Holder::new("move", 0)),
    );
    let Err(error) = disk.syncs.run(|| broker.replicas.logs.plan_move(&log, target, lease)).await else {
        return ErrorCode::NONE;
    };
    // The reason for the error is logged, because the response has no field for an error message.
    if let Some(suppressed) = broker.telemetry.client_log.allow() {
        tracing::warn!(suppressed, "cannot move {name} to {}: {error}", target.path().display());
    }
    match error {
        MoveError::NameTooLong => ErrorCode::INVALID_TOPIC_EXCEPTION,
        MoveError::Storage(_) => ErrorCode::KAFKA_STORAGE_ERROR,
        _ => ErrorCode::REPLICA_NOT_AVAILABLE,
    }
}
