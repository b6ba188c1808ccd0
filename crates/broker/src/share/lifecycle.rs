//! Initializes and deletes share state on behalf of the group coordinator. The group coordinator writes a record before and
//! after each such change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weir_budget::{Holder, Lease};
use weir_coordinator::StateChange;
use weir_coordinator::share::StateCommand;
use weir_protocol::messages::ErrorCode;
use weir_protocol::wire::Uuid;

use crate::broker::Broker;
use crate::coordinators::errors::Refusal;
use crate::coordinators::groups::{Groups, Slot};
use crate::coordinators::share::{CONCURRENT_CALLS, SHARE_STATE_TOPIC, ShareStates};
use crate::replica::share::PartitionId;

/// The memory for one partition in the lists of commands to the share coordinator and of their results.
const PARTITION_BYTES: usize = 256;

/// The memory for commands to the share coordinator. Deletions must work while the share budget is full.
pub(crate) fn lease_calls(broker: &Broker, group_id: &str, partitions: usize) -> Result<Lease, ErrorCode> {
    let calls = 1 + partitions.min(CONCURRENT_CALLS);
    let bytes =
        (calls * broker.coordinators.share_states.call_bytes(group_id) + partitions * PARTITION_BYTES) as u64;
    let (budgets, holder) = (&broker.memory.budgets, Holder::new("share state", 0));
    let lease = budgets.shares.try_lease(bytes, holder).or_else(|_| budgets.waiting.try_lease(bytes, holder));
    lease.map_err(|_| ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)
}

/// The second phase of initializing a share group's state. It holds no reference to the broker, so it can outlive its
/// request.
pub(crate) struct Initialization {
    groups: Arc<Groups>,
    states: Arc<ShareStates>,
    slot: Arc<Slot>,
    group_id: Arc<str>,
    change: StateChange,
    _lease: Lease,
}

impl Initialization {
    /// Prepares to initialize a share group's state. The first initialization creates `__share_group_state`.
    pub(crate) async fn prepare(
        broker: &Broker,
        slot: Arc<Slot>,
        group_id: &str,
        change: StateChange,
    ) -> Result<Self, ErrorCode> {
        let _lease = lease_calls(broker, group_id, change.partitions.len())?;
        if broker.image().topics().by_name(SHARE_STATE_TOPIC).is_none() {
            broker
                .topic_creator()
                .create_topics_on_demand(BTreeSet::from([SHARE_STATE_TOPIC.to_owned()]), ())
                .await;
        }
        let (groups, states) =
            (Arc::clone(&broker.coordinators.groups), Arc::clone(&broker.coordinators.share_states));
        Ok(Initialization { groups, states, slot, group_id: group_id.into(), change, _lease })
    }

    /// Initializes the share state of the partitions, and returns the error code of each one that failed.
    pub(crate) async fn run(
        self,
        start_offset: impl Fn(&StateChange, PartitionId) -> i64,
    ) -> Result<BTreeMap<PartitionId, ErrorCode>, Refusal> {
        let (group_id, partitions) = (&self.group_id, &self.change.partitions);
        let outcomes = self
            .states
            .call_all(group_id, partitions, |id| {
                StateCommand::Initialize(self.change.state_epoch, start_offset(&self.change, id))
            })
            .await;
        let failed: BTreeMap<_, _> =
            partitions.iter().zip(outcomes).filter_map(|(id, it)| Some((*id, it.err()?))).collect();
        let done = partitions.iter().copied().filter(|id| !failed.contains_key(id)).collect();
        self.groups
            .change(&self.slot, |shard, now_ms, token| {
                shard.share_state_initialized(now_ms, token, group_id, &done)
            })
            .await?;
        Ok(failed)
    }
}

/// Deletes an empty share group's state for the topics that `is_selected` accepts. Returns an error code for each topic that
/// had state.
pub(crate) async fn delete(
    broker: &Broker,
    slot: &Slot,
    group_id: &str,
    is_selected: impl Fn(Uuid) -> bool,
) -> Result<BTreeMap<Uuid, ErrorCode>, Refusal> {
    let groups = &broker.coordinators.groups;
    groups.wait_for_share_state(slot, group_id).await;
    let change = groups
        .change(slot, |shard, now_ms, token| shard.delete_share_state(now_ms, token, group_id, is_selected))
        .await?;
    let _lease = lease_calls(broker, group_id, change.partitions.len())?;
    let outcomes = broker
        .coordinators
        .share_states
        .call_all(&group_id.into(), &change.partitions, |_| StateCommand::Delete)
        .await;
    let mut results = BTreeMap::new();
    for ((topic_id, _), outcome) in change.partitions.iter().zip(outcomes) {
        let result = results.entry(*topic_id).or_insert(ErrorCode::NONE);
        *result = outcome.err().unwrap_or(*result);
    }
    let is_deleted = |id| results.get(&id) == Some(&ErrorCode::NONE);
    groups
        .change(slot, |shard, now_ms, token| shard.share_state_deleted(now_ms, token, group_id, is_deleted))
        .await?;
    Ok(results)
}
