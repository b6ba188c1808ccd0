//! Connects the replica fetchers to the server and to its metadata.

use std::sync::Arc;

use weir_metadata::image::Partition as PartitionState;
use weir_metadata::properties::keys;

use super::full_directory::lacks_space;
use super::offline_replicas::is_complete;
use crate::broker::{Broker, MemberRole};
use crate::replica::follower::{Assignment, Context, Intake, Membership, Settings};
use crate::replica::{Partition, Topic};

/// Runs the fetchers of a cluster member until it is aborted.
pub(super) async fn run(broker: Arc<Broker>, member: Arc<MemberRole>) {
    let (config, budgets) = (broker.config.load_full(), &broker.memory.budgets);
    let context = Context {
        membership: Arc::new(Current { broker: Arc::clone(&broker), member: Arc::clone(&member) }),
        settings: Settings::new(&config),
        intake: Intake::new(&budgets.replication, (&budgets.pool, &budgets.cache)),
        peers: member.cluster.peers.for_fetchers(),
        throttle: Arc::clone(&broker.replicas.throttles.follower),
        remote: broker.replicas.remote.clone(),
        telemetry: Arc::clone(&broker.telemetry),
    };
    drop(config);
    member.followers.run(context, &budgets.partitions).await;
}

impl MemberRole {
    /// Fetches a partition if `state` makes this broker its follower. A broker that is shutting down stops once it is out
    /// of the ISR, as in Kafka, and so does a replica in a full directory.
    pub(super) fn follow_leader(
        &self,
        node_id: i32,
        topic: &Topic,
        partition: &Arc<Partition>,
        state: Option<&PartitionState>,
    ) {
        let followed = state.filter(|state| {
            let may_join = !self.cluster.is_shutting_down() && !lacks_space(partition);
            let members = if may_join { &state.replicas } else { &state.isr };
            state.leader >= 0 && state.leader != node_id && members.contains(&node_id)
        });
        let assignment = followed.map(|state| Assignment {
            partition: Arc::clone(partition),
            leader: state.leader,
            leader_epoch: state.leader_epoch,
            is_electable: is_complete(state, node_id),
        });
        self.followers.assign(topic.id, partition.index(), assignment);
    }
}

/// Gives the replica fetchers access to the broker state that changes while they run.
struct Current {
    broker: Arc<Broker>,
    member: Arc<MemberRole>,
}

impl Membership for Current {
    fn prepaid_followers(&self) -> usize {
        self.member.replica_charge.lock().prepaid_followers()
    }

    fn hung_dirs(&self) -> usize {
        self.broker.replicas.disks.hung_count()
    }

    fn broker_epoch(&self) -> i64 {
        self.member.cluster.broker_epoch()
    }

    fn metadata_version(&self) -> i16 {
        self.broker.metadata.image.load().features().metadata_version()
    }

    fn fetchers_per_leader(&self) -> usize {
        self.broker.config.load().get(keys::NUM_REPLICA_FETCHERS).max(1) as usize
    }
}
