//! AlterReplicaLogDirs: records or cancels moves between log directories, which `server/moves` carries out.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use weir_budget::Holder;
use weir_protocol::messages::{
    AlterReplicaLogDir, AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
    AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse, ErrorCode,
};
use weir_storage::{LogDir, MoveError, TopicPartition};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::broker::Broker;
use crate::runtime::now_ms;

/// How long a request waits for the controller to record a replica's previous move.
const ASSIGNMENT_WAIT: Duration = Duration::from_secs(3);
/// The memory of the task for one target directory.
const TASK_BYTES: usize = 2048;

pub(crate) async fn handle(request: Request) -> Result<Option<Response>, ConnectionError> {
    respond(request, None).await
}

/// Responds to the request. If `refusal` is set, every replica gets that error.
pub(in crate::api) async fn respond(
    mut request: Request,
    refusal: Option<ErrorCode>,
) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(AlterReplicaLogDirsRequest::decode)?;
    // The lists of results grow by doubling, and sorting copies them.
    let topic_bytes = |partitions: usize| {
        3 * (size_of::<AlterReplicaLogDirTopicResult>()
            + partitions * size_of::<AlterReplicaLogDirPartitionResult>())
    };
    let topics = asked.dirs.iter().flat_map(|dir| &dir.topics);
    let dirs = request.broker.replicas.logs.dirs().len().min(asked.dirs.len());
    let bytes: usize = topics.map(|topic| topic_bytes(topic.partitions.len())).sum();
    request.lease_more(bytes + dirs * TASK_BYTES).await?;
    // If a replica is named twice, the last entry must win.
    let at_once = if has_duplicates(&asked.dirs) { 1 } else { dirs };
    let mut response = AlterReplicaLogDirsResponse::default();
    let (deadline, mut left) = (Instant::now() + ASSIGNMENT_WAIT, asked.dirs.into_iter().enumerate());
    while left.len() > 0 {
        let start = |(index, dir)| {
            let broker = Arc::clone(&request.broker);
            async move { (index, alter_all(&broker, dir, refusal, deadline).await) }
        };
        let tasks: JoinSet<_> = left.by_ref().take(at_once).map(start).collect();
        let mut results = tasks.join_all().await;
        results.sort_unstable_by_key(|(index, _)| *index);
        response.results.extend(results.into_iter().flat_map(|(_, topics)| topics));
    }
    merge(&mut response.results);
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}

/// Leaves one entry for each topic, with the last result for each of its partitions.
fn merge(topics: &mut Vec<AlterReplicaLogDirTopicResult>) {
    topics.retain(|topic| !topic.partitions.is_empty());
    topics.sort_by(|a, b| a.topic_name.cmp(&b.topic_name));
    topics.dedup_by(|later, first| {
        let is_same = later.topic_name == first.topic_name;
        if is_same {
            first.partitions.append(&mut later.partitions);
        }
        is_same
    });
    for topic in topics {
        topic.partitions.reverse();
        topic.partitions.sort_by_key(|it| it.partition_index);
        topic.partitions.dedup_by_key(|it| it.partition_index);
    }
}

fn has_duplicates(dirs: &[AlterReplicaLogDir]) -> bool {
    let topics = || dirs.iter().flat_map(|dir| &dir.topics);
    let mut names = Vec::with_capacity(topics().map(|it| it.partitions.len()).sum());
    names.extend(topics().flat_map(|it| it.partitions.iter().map(|index| (*index, &it.name))));
    names.sort_unstable();
    names.windows(2).any(|pair| pair[0] == pair[1])
}

/// Records the moves to one directory, each with several syncs of its disk.
async fn alter_all(
    broker: &Broker,
    dir: AlterReplicaLogDir,
    refusal: Option<ErrorCode>,
    deadline: Instant,
) -> Vec<AlterReplicaLogDirTopicResult> {
    let mut results = Vec::with_capacity(dir.topics.len());
    for topic in dir.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition_index in topic.partitions {
            let name = TopicPartition::new(topic.name.as_str(), partition_index);
            let error_code = match refusal {
                Some(code) => code,
                None => alter(broker, &dir.path, &name, deadline).await,
            };
            partitions.push(AlterReplicaLogDirPartitionResult {
                partition_index,
                error_code,
                ..Default::default()
            });
        }
        results.push(AlterReplicaLogDirTopicResult {
            topic_name: topic.name,
            partitions,
            ..Default::default()
        });
    }
    results
}

async fn alter(broker: &Broker, path: &str, name: &TopicPartition, deadline: Instant) -> ErrorCode {
    if !name.fits_future_dir_name() {
        return ErrorCode::INVALID_TOPIC_EXCEPTION;
    }
    let is_named = |dir: &LogDir| std::path::absolute(dir.path()).is_ok_and(|it| it == Path::new(path));
    let Some(target) = broker.replicas.logs.partition_dirs().find(|dir| is_named(dir)) else {
        return ErrorCode::LOG_DIR_NOT_FOUND;
    };
    if !target.is_online() {
        return ErrorCode::KAFKA_STORAGE_ERROR;
    } else if target.is_cordoned() {
        return ErrorCode::INVALID_REPLICA_ASSIGNMENT;
    }
    let lease = broker.memory.budgets.partitions.empty_lease(Holder::new("move", 0));
    let Some(log) = broker.replicas.logs.get(name) else {
        broker.replicas.logs.prefer_dir(name, target, lease, now_ms());
        return match broker.replicas.topics.by_name(name.topic()).map(|it| it.served(name.partition())) {
            None => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            // Kafka's reassignment tool retries after this error until a reassignment has created the replica.
            Some(Ok(_) | Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)) => ErrorCode::REPLICA_NOT_AVAILABLE,
            Some(Err(code)) => code,
        };
    };
    if !log.log_dir().is_online() {
        return ErrorCode::KAFKA_STORAGE_ERROR;
    }
    while !Arc::ptr_eq(log.log_dir(), target) && broker.recorded_directory(&log) == target.id() {
        if Instant::now() >= deadline {
            return ErrorCode::REPLICA_NOT_AVAILABLE;
        }
        tokio::time::sleep(ASSIGNMENT_WAIT / 100).await;
    }
    let disk = broker.replicas.disks.of(target);
    let Err(error) = disk.syncs.run(|| broker.replicas.logs.plan_move(&log, target, lease)).await else {
        return ErrorCode::NONE;
    };
    // The reason for the error is logged, because the response has no field for an error message.
    if let Some(suppressed) = broker.telemetry.client_log.allow() {
        tracing::warn!(suppressed, "cannot move {name} to {}: {error}", target.path().display());
    }
    match error {
        MoveError::Storage(_) => ErrorCode::KAFKA_STORAGE_ERROR,
        _ => ErrorCode::REPLICA_NOT_AVAILABLE,
    }
}
