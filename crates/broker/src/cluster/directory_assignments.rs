//! Reports to the controller in which log directory this broker has placed a replica (KIP-858), so that the failure of a
//! directory moves the right leaders.

use std::time::Duration;

use parking_lot::Mutex;
use weir_budget::{Budget, Holder};
use weir_protocol::messages::{
    AssignReplicasToDirsRequest, AssignReplicasToDirsRequestDirectoryData,
    AssignReplicasToDirsRequestPartitionData, AssignReplicasToDirsRequestTopicData, ErrorCode,
};

use super::Assignment;
use super::member::Member;
use crate::runtime::lease_or_retry;

const CHECK_EVERY: Duration = Duration::from_millis(100);
const RETRY_AFTER: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of assignments in one request.
pub(crate) const MAX_ASSIGNMENTS: usize = 500;
/// The memory for a copy of one directory assignment and its part of the request, assuming that it is the only one of its
/// topic.
pub(crate) const ASSIGNMENT_BYTES: usize = size_of::<Assignment>()
    + size_of::<AssignReplicasToDirsRequestTopicData>()
    + size_of::<AssignReplicasToDirsRequestPartitionData>()
    + 16;

/// Sends the directory assignments in `queue` to the controller, oldest first. An assignment stays in the queue until the
/// controller has responded to it.
pub(crate) async fn run(member: &Member, node_id: i32, queue: &Mutex<Vec<Assignment>>, budget: &Budget) {
    let channel = member.link.channel("directory-assignments");
    let mut is_failing = false;
    loop {
        let count = queue.lock().len().min(MAX_ASSIGNMENTS);
        if count == 0 {
            tokio::time::sleep(CHECK_EVERY).await;
            continue;
        }
        let send = async {
            let holder = Holder::new("directory assignments", 0);
            let lease = lease_or_retry(budget, (count * ASSIGNMENT_BYTES) as u64, holder).await;
            let _lease = lease.map_err(|error| error.to_string())?;
            let assignments = queue.lock()[..count].to_vec();
            let request = request(node_id, member.broker_epoch(), assignments);
            // An error for one partition means that its replica has left this broker, so its directory assignment is not
            // retried.
            match channel.call(&request, TIMEOUT).await.map_err(|error| error.to_string())?.error_code {
                ErrorCode::NONE => Ok(()),
                code => Err(format!("{code:?}")),
            }
        };
        match send.await {
            Ok(()) => {
                is_failing = false;
                let mut queue = queue.lock();
                queue.drain(..count);
                queue.shrink_to_fit();
            }
            Err(error) => {
                if !std::mem::replace(&mut is_failing, true) {
                    tracing::warn!(
                        "cannot report the log directories of {count} replicas, retrying: {error}"
                    );
                }
                tokio::time::sleep(RETRY_AFTER).await;
            }
        }
    }
}

/// Builds an AssignReplicasToDirs request. If a partition has several assignments, the last one counts.
pub(crate) fn request(
    broker_id: i32,
    broker_epoch: i64,
    mut assignments: Vec<Assignment>,
) -> AssignReplicasToDirsRequest {
    assignments.reverse();
    assignments.sort_by_key(|(topic, index, _)| (*topic, *index));
    assignments.dedup_by_key(|(topic, index, _)| (*topic, *index));
    assignments.sort_unstable_by_key(|(topic, index, directory)| (*directory, *topic, *index));
    let partition = |it: &Assignment| AssignReplicasToDirsRequestPartitionData {
        partition_index: it.1,
        ..Default::default()
    };
    let topic = |all: &[Assignment]| AssignReplicasToDirsRequestTopicData {
        topic_id: all[0].0,
        partitions: all.iter().map(partition).collect(),
        ..Default::default()
    };
    let directory = |all: &[Assignment]| AssignReplicasToDirsRequestDirectoryData {
        id: all[0].2,
        topics: all.chunk_by(|a, b| a.0 == b.0).map(topic).collect(),
        ..Default::default()
    };
    let directories = assignments.chunk_by(|a, b| a.2 == b.2).map(directory).collect();
    AssignReplicasToDirsRequest { broker_id, broker_epoch, directories, ..Default::default() }
}

#[cfg(test)]
mod tests {
    use weir_protocol::wire::Uuid;

    use super::*;

    #[test]
    fn a_request_groups_by_directory_and_names_each_replica_once() {
        let [topic, other, first, second] = [1, 2, 3, 4].map(|byte| Uuid([byte; 16]));
        let queued = vec![(topic, 0, second), (other, 0, second), (topic, 1, first), (topic, 0, first)];
        let mut found = Vec::new();
        for directory in request(1, 2, queued).directories {
            for it in directory.topics {
                found.push((
                    directory.id,
                    it.topic_id,
                    Vec::from_iter(it.partitions.iter().map(|it| it.partition_index)),
                ));
            }
        }
        assert_eq!(found, [(first, topic, vec![0, 1]), (second, other, vec![0])]);
    }
}
