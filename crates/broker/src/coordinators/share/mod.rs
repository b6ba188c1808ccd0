//! The share coordinator in the coordinator runtime: one shard per partition of `__share_group_state`.

mod persister;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use weir_budget::Budget;
use weir_coordinator::share::{ShareEffects, ShareKey, ShareShard, ShareState, StateCommand};
use weir_coordinator::{AppendError, AppendId, ReplayError, Token, UncommittedIds, Usage};
use weir_metadata::properties::{BrokerConfig, keys};
use weir_protocol::messages::ErrorCode;
use weir_protocol::records::BatchHeader;

pub(crate) use self::persister::CONCURRENT_CALLS;
use super::charge::StateCharge;
use super::groups::Groups;
use super::runtime::{self, BatchKind, Coordinator, Runtime, Services, Step};
use crate::net::peer::Peers;
use crate::replica::{Partition, Topics};

/// The topic that holds the delivery state of share groups.
pub(crate) const SHARE_STATE_TOPIC: &str = "__share_group_state";

/// All share state shards of the server.
pub(crate) type ShareStates = Runtime<ShareCoordinator>;

pub(crate) struct ShareCoordinator {
    usage: Arc<Usage>,
    charge: Arc<StateCharge>,
    services: Services,
    topics: Arc<Topics>,
    /// The log end offset of each shard when it was first loaded.
    startup_offsets: Mutex<BTreeMap<i32, i64>>,
    node_id: i32,
    peers: Option<Peers>,
    dead_letter_peers: Option<Peers>,
    updates_per_snapshot: u32,
    snapshot_interval_ms: i64,
}

impl ShareStates {
    /// Creates the share coordinator. Its state is charged together with that of `groups`, and its requests to
    /// `peers` are leased from `calls`.
    pub(crate) fn beside(
        groups: &Groups,
        topics: Arc<Topics>,
        config: &BrokerConfig,
        peers: Option<&Peers>,
        calls: &Budget,
    ) -> Arc<Self> {
        let coordinator = ShareCoordinator {
            usage: Arc::clone(&groups.coordinator.usage),
            charge: Arc::clone(&groups.coordinator.charge),
            services: groups.services.clone(),
            topics,
            startup_offsets: Mutex::default(),
            node_id: config.node_id(),
            peers: peers.map(|it| it.for_share_groups(calls)),
            dead_letter_peers: peers.map(|it| it.for_dead_letters(calls)),
            updates_per_snapshot: config.get(keys::SHARE_UPDATES_PER_SNAPSHOT).unsigned_abs(),
            snapshot_interval_ms: config.get(keys::SHARE_SNAPSHOT_INTERVAL_MS).into(),
        };
        Runtime::new(coordinator, groups.services.with_codec(config.get(keys::SHARE_STATE_COMPRESSION_CODEC)))
    }

    /// The connections to other brokers for share state requests; `None` on a standalone server.
    pub(crate) fn peers(&self) -> Option<&Peers> {
        self.coordinator.peers.as_ref()
    }

    /// The connections over which dead letters are sent to other brokers, or `None` on a standalone server.
    pub(crate) fn dead_letter_peers(&self) -> Option<&Peers> {
        self.coordinator.dead_letter_peers.as_ref()
    }

    /// Runs a share state command for a share partition whose share coordinator is on this broker.
    pub(crate) async fn run_here(
        &self,
        key: &ShareKey,
        command: &StateCommand,
    ) -> Result<ShareState, ErrorCode> {
        let slot = self.home(&key.to_string())?;
        if key.partition < 0 {
            return Err(ErrorCode::INVALID_REQUEST);
        } else if self.services.image.load().topics().partition(key.topic_id, key.partition).is_none() {
            return Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        }
        runtime::response(self.request(&slot, BatchKind::Plain, |shard, now_ms, token| {
            shard.handle(now_ms, token, key, command)
        }))
        .await?
    }

    /// Deletes the records of `__share_group_state` that later share state snapshots have made obsolete.
    pub(crate) async fn prune(&self) {
        for slot in self.all() {
            let partition = slot.partition();
            let needed = self.look(&slot, ShareShard::first_needed_offset);
            let Some(offset) = needed.filter(|offset| *offset > partition.log_start_offset().get()) else {
                continue;
            };
            let prune = || {
                // Flush first: the share state snapshots must be durable before the log start moves past the records that
                // they replace.
                partition.flush(crate::runtime::now_ms())?;
                partition.persist_log_start(partition.move_log_start(offset)?)
            };
            if let Err(error) = partition.disk.syncs.run(prune).await {
                self.services.telemetry.storage_failed("prune", partition.name(), &error);
            }
        }
    }
}

impl Coordinator for ShareCoordinator {
    type Shard = ShareShard;
    type Effects = ShareEffects;
    type Response = Result<ShareState, ErrorCode>;

    const TOPIC: &'static str = SHARE_STATE_TOPIC;

    fn usage(&self) -> &Usage {
        &self.usage
    }

    fn settle(&self) {
        self.charge.settle(&self.usage);
    }

    fn new_shard(&self) -> ShareShard {
        ShareShard::new(Arc::clone(&self.usage), self.updates_per_snapshot, self.snapshot_interval_ms)
    }

    fn replay(
        &self,
        shard: &mut ShareShard,
        _: i64,
        batch: &BatchHeader,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<bool, ReplayError> {
        if batch.is_control() { Ok(true) } else { shard.replay(batch.base_offset, key, value) }
    }

    /// A leader's read of share state also writes, so the shard serves nothing until it is fully loaded.
    fn serve_committed(_: &mut ShareShard, _: UncommittedIds) {}

    fn loaded(&self, shard: &mut ShareShard, partition: &Partition, now_ms: i64) -> Vec<ShareEffects> {
        shard.loaded(now_ms);
        // In a cluster, another broker may have changed the state since this one recovered its logs.
        if self.peers.is_some() {
            return vec![ShareEffects::default()];
        }
        let startup_offset =
            *self.startup_offsets.lock().entry(partition.index()).or_insert(partition.log_end_offset().get());
        let recovered_end =
            |key: &ShareKey| self.topics.by_id(key.topic_id)?.partition(key.partition)?.recovered_end();
        vec![shard.forget_lost(now_ms, startup_offset, recovered_end)]
    }

    fn append_done(
        shard: &mut ShareShard,
        _: i64,
        id: AppendId,
        result: Result<i64, AppendError>,
    ) -> ShareEffects {
        shard.append_done(id, result)
    }

    fn tick(&self, shard: &mut ShareShard, now_ms: i64) -> ShareEffects {
        let image = self.services.image.load();
        shard.tick(now_ms, |id| image.topics().by_id(id).is_some())
    }

    fn next_deadline_ms(shard: &ShareShard) -> Option<i64> {
        shard.next_deadline_ms()
    }

    /// Cancelling a request to the share coordinator does nothing, because each request waits only for its own append.
    fn cancel(_: &mut ShareShard, _: i64, _: Token) -> ShareEffects {
        ShareEffects::default()
    }

    fn unload(shard: &mut ShareShard) -> ShareEffects {
        shard.unload()
    }

    fn step(&self, effects: ShareEffects, _: i32) -> Step<Self::Response> {
        if effects.lacked_memory {
            self.services
                .telemetry
                .state_refused("memory.budget.bytes", &"no memory for the state of a share partition");
        }
        Step { replies: effects.replies, appends: effects.appends }
    }
}
