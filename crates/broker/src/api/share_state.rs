//! What the five APIs of the share coordinator have in common. Only brokers call them.

use std::sync::Arc;

use futures_util::{StreamExt, stream};
use weir_budget::Lease;
use weir_coordinator::share::{ShareKey, ShareState, StateCommand};
use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::ErrorCode;

use super::request::Request;
use crate::coordinators::share::CONCURRENT_CALLS;
use crate::replica::share::PartitionId;
use crate::share::lifecycle::lease_calls;

/// The memory for share state commands and their results, for each byte of the request.
pub(super) const WORK_FACTOR: usize = 16;

/// Runs commands on the share coordinator. Returns their results in order, with a memory lease for the state batches that
/// were read.
pub(super) async fn run(
    request: &mut Request,
    group_id: &str,
    commands: &[(PartitionId, StateCommand)],
) -> (Vec<(ErrorCode, ShareState)>, Option<Lease>) {
    let (broker, group_id) = (Arc::clone(&request.broker), Arc::from(group_id));
    let admitted = (request.access().check(Operation::ClusterAction, Resource::Cluster))
        .and_then(|()| request.prepare_to_replicate())
        .and_then(|()| lease_calls(&broker, &group_id, commands.len()));
    let mut lease = match admitted {
        Ok(lease) => lease,
        Err(code) => return (vec![(code, ShareState::default()); commands.len()], None),
    };
    let call = |index: usize| {
        let (states, key) = (&broker.coordinators.share_states, ShareKey::new(&group_id, commands[index].0));
        async move {
            let command = &commands[index].1;
            if has_negative_epoch(command) {
                Err(ErrorCode::INVALID_REQUEST)
            } else {
                states.run_here(&key, command).await
            }
        }
    };
    let charge = |outcome: Result<ShareState, ErrorCode>| match outcome {
        Ok(state) if lease.try_grow(3 * size_of_val(&*state.batches) as u64).is_ok() => {
            (ErrorCode::NONE, state)
        }
        failed => (failed.err().unwrap_or(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS), ShareState::default()),
    };
    let results =
        stream::iter(0..commands.len()).map(call).buffered(CONCURRENT_CALLS).map(charge).collect().await;
    (results, Some(lease))
}

/// Whether a share state command has a negative epoch, with which it would escape fencing. Kafka refuses such commands since
/// 4.4.
fn has_negative_epoch(command: &StateCommand) -> bool {
    match command {
        StateCommand::Initialize(epoch, _) | StateCommand::Read(epoch) => *epoch < 0,
        StateCommand::Write(state) => state.state_epoch.min(state.leader_epoch) < 0,
        _ => false,
    }
}

/// Defines the handler of a share state API from its request, response and topic result types, and two functions: one builds
/// the coordinator command for a partition, the other that partition's result.
macro_rules! handler {
    ($request:ident, $response:ident, $topic:ident, $command:ident, $result:ident) => {
        pub(crate) async fn handle(
            mut request: $crate::api::request::Request,
        ) -> $crate::api::outcome::Responded {
            let frame_bytes = request.body().len();
            let asked = request.decode($request::decode)?;
            request.lease_more($crate::api::share_state::WORK_FACTOR * frame_bytes).await?;
            let mut commands = Vec::new();
            for topic in &asked.topics {
                commands
                    .extend(topic.partitions.iter().map(|it| ((topic.topic_id, it.partition), $command(it))));
            }
            let (results, _lease) =
                $crate::api::share_state::run(&mut request, &asked.group_id, &commands).await;
            let (mut results, mut response) = (results.into_iter(), $response::default());
            for topic in &asked.topics {
                let pairs = topic.partitions.iter().zip(&mut results);
                let partitions =
                    pairs.map(|(it, (code, state))| $result(it.partition, code, state)).collect();
                response.results.push($topic { topic_id: topic.topic_id, partitions, ..Default::default() });
            }
            Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
        }
    };
}

pub(super) use handler;
