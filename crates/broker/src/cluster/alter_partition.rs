//! Keeps the ISRs of the partitions that this broker leads: looks for followers that lag, and sends the leaders' proposals to
//! the controller, in batches and one request at a time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use tokio::time::sleep;
use weir_budget::{Budget, Holder, Lease};
use weir_metadata::image::MetadataImage;
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k56_alter_partition::{
    AlterPartitionRequest, AlterPartitionRequestPartitionData, AlterPartitionRequestTopicData,
    AlterPartitionResponsePartitionData, BrokerState,
};
use weir_protocol::wire::Uuid;
use weir_replication::leader::{Change, Committed, Proposal};

use super::link::ControllerChannel;
use super::member::Member;
use super::quorum::TOPIC;
use crate::replica::leader::Backpressure;
use crate::replica::leader::fetch::Leaders;
use crate::replica::{Partition, Topics};
use crate::telemetry::Telemetry;

const MAX_PARTITIONS: usize = 500;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause after the controller has refused an ISR change, during which the metadata that explains the refusal can arrive.
const BACKOFF: Duration = Duration::from_millis(100);
const FAILURE_BACKOFF: Duration = Duration::from_secs(1);
/// The longest time between two checks for lagging followers.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// A refused ISR change is reported as stuck after this long. The metadata that explains a refusal normally arrives within a
/// second.
const STUCK_AFTER_MS: i64 = 30_000;
/// The name under which `/health` reports ISR updates that are stuck.
const PROBLEM: &str = "isr_update";
/// The memory for one proposed ISR change, excluding its followers, in lists that grow by doubling.
const PROPOSAL_BYTES: usize = 2 * size_of::<Sent>()
    + 2 * size_of::<AlterPartitionRequestTopicData>()
    + size_of::<AlterPartitionRequestPartitionData>();
const MEMBER_BYTES: usize = size_of::<(i32, i64)>() + size_of::<BrokerState>();

struct Sent {
    topic_id: Uuid,
    partition: Arc<Partition>,
    proposal: Proposal,
}

/// The background task that sends this broker's ISR changes to the controller.
pub(crate) struct IsrUpdates<'a> {
    pub(crate) node_id: i32,
    pub(crate) member: &'a Member,
    pub(crate) leaders: &'a Leaders,
    pub(crate) backpressure: &'a Backpressure,
    pub(crate) topics: &'a Topics,
    pub(crate) image: &'a ArcSwap<MetadataImage>,
    pub(crate) telemetry: &'a Telemetry,
    /// The memory budget for the ISR changes of one AlterPartition request.
    pub(crate) budget: &'a Budget,
}

impl IsrUpdates<'_> {
    /// Checks follower lag and sends ISR proposals. Never returns.
    pub(crate) async fn run(&self) {
        tokio::join!(self.check_lag(), self.send_proposals());
    }

    async fn check_lag(&self) {
        let every = (self.leaders.max_lag / 2).clamp(Duration::from_millis(10), CHECK_EVERY);
        loop {
            let began = Instant::now();
            sleep(every).await;
            // Do not count followers as lagging right after this process was paused, because their fetches may still be
            // waiting in the sockets.
            if began.elapsed() > every + CHECK_EVERY {
                sleep(every).await;
            }
            let (image, max_lag_ms) = (self.image.load(), self.leaders.max_lag.as_millis() as i64);
            let (mut has_proposals, mut stuck_count, mut first_stuck) = (false, 0, None);
            for topic in self.topics.all() {
                for partition in topic.partitions() {
                    has_proposals |= partition.check_lag(&image, max_lag_ms);
                    if let Some((error, STUCK_AFTER_MS..)) = partition.unresolved_isr_refusal() {
                        stuck_count += 1;
                        first_stuck.get_or_insert((partition, error));
                    }
                }
            }
            self.backpressure.refresh(&image, self.telemetry);
            self.report_stuck(stuck_count, first_stuck);
            if has_proposals {
                self.leaders.proposed.notify_one();
            }
            self.leaders.sessions.evict_idle(Instant::now());
        }
    }

    fn report_stuck(&self, count: usize, first: Option<(Arc<Partition>, ErrorCode)>) {
        let Some((partition, error)) = first else {
            if self.telemetry.problems.clear(PROBLEM) {
                tracing::info!("no ISR change is stuck any more");
            }
            return;
        };
        let reason = format!(
            "the ISR of {count} partitions cannot change, and acks=all may time out: the controller refused a change of {} \
             with {error} over {} s ago, and no metadata has settled it. If this broker's metadata is current, stop the \
             broker, delete its {TOPIC}-0 directory (on a combined node only {TOPIC}-1) and start it",
            partition.name(),
            STUCK_AFTER_MS / 1000
        );
        if self.telemetry.problems.set(PROBLEM, &reason) {
            tracing::error!("{reason}");
        }
    }

    async fn send_proposals(&self) {
        let channel = self.member.link.channel("alter-partition");
        loop {
            let mut lease = self.budget.empty_lease(Holder::new("alter partition", 0));
            let batch = self.collect(&mut lease);
            if batch.is_empty() {
                // Wait for a new ISR proposal even if some were left out for lack of memory, because the next check of
                // follower lag finds those again.
                self.leaders.proposed.notified().await;
                continue;
            }
            let pause = self.send(&channel, &batch).await;
            drop((batch, lease));
            if let Some(pause) = pause {
                sleep(pause).await;
            }
        }
    }

    /// Collects the pending ISR changes, ordered by topic and partition, as many as `lease` can cover.
    fn collect(&self, lease: &mut Lease) -> Vec<Sent> {
        let mut batch = Vec::new();
        for topic in self.topics.all() {
            for partition in topic.partitions() {
                let Some(proposal) = partition.isr_proposal() else { continue };
                let bytes = PROPOSAL_BYTES + (proposal.followers.len() + 1) * MEMBER_BYTES;
                if batch.len() == MAX_PARTITIONS || lease.try_grow(bytes as u64).is_err() {
                    return batch;
                }
                batch.push(Sent { topic_id: topic.id, partition, proposal });
            }
        }
        batch
    }

    fn request(&self, batch: &[Sent]) -> AlterPartitionRequest {
        let (broker_id, broker_epoch) = (self.node_id, self.member.broker_epoch());
        let partition = |Sent { partition, proposal, .. }: &Sent| AlterPartitionRequestPartitionData {
            partition_index: partition.index(),
            leader_epoch: proposal.leader_epoch,
            partition_epoch: proposal.partition_epoch,
            new_isr_with_epochs: std::iter::once(&(broker_id, broker_epoch))
                .chain(&proposal.followers)
                .map(|&(broker_id, broker_epoch)| BrokerState {
                    broker_id,
                    broker_epoch,
                    ..Default::default()
                })
                .collect(),
            ..Default::default()
        };
        let topics =
            batch.chunk_by(|a, b| a.topic_id == b.topic_id).map(|same| AlterPartitionRequestTopicData {
                topic_id: same[0].topic_id,
                partitions: same.iter().map(partition).collect(),
                ..Default::default()
            });
        AlterPartitionRequest { broker_id, broker_epoch, topics: topics.collect(), ..Default::default() }
    }

    /// Sends one AlterPartition request and applies its response. Returns how long to pause before the next request.
    async fn send(&self, channel: &ControllerChannel, batch: &[Sent]) -> Option<Duration> {
        let response = match channel.call(&self.request(batch), REQUEST_TIMEOUT).await {
            Ok(response) if response.error_code == ErrorCode::NONE => response,
            outcome => {
                if let Ok(response) = &outcome {
                    batch
                        .iter()
                        .for_each(|it| it.partition.note_isr_refusal(&it.proposal, response.error_code));
                }
                let reason = outcome.map_or_else(|error| error.to_string(), |it| it.error_code.to_string());
                tracing::warn!(
                    partitions = batch.len(),
                    "cannot send ISR changes to the controller: {reason}"
                );
                return Some(FAILURE_BACKOFF);
            }
        };
        let mut is_all_accepted = true;
        for sent in batch {
            let of_topic = response.topics.iter().filter(|topic| topic.topic_id == sent.topic_id);
            let found = of_topic
                .flat_map(|it| &it.partitions)
                .find(|it| it.partition_index == sent.partition.index());
            is_all_accepted &= found.is_some_and(|result| self.resolve(sent, result));
        }
        (!is_all_accepted).then_some(BACKOFF)
    }

    /// Applies the controller's result for one proposed ISR change. Returns whether the change was accepted.
    fn resolve(&self, sent: &Sent, result: &AlterPartitionResponsePartitionData) -> bool {
        let Sent { partition, proposal, .. } = sent;
        let AlterPartitionResponsePartitionData { error_code, leader_epoch, partition_epoch, .. } = *result;
        let metrics = &self.telemetry.metrics.replication;
        // NEW_LEADER_ELECTED is no failure: it ends a reassignment that removes this broker.
        let is_accepted = matches!(error_code, ErrorCode::NONE | ErrorCode::NEW_LEADER_ELECTED);
        match proposal.change {
            _ if !is_accepted => metrics.failed_isr_updates.inc(),
            Change::Expand => metrics.isr_expands.inc(),
            Change::Shrink => metrics.isr_shrinks.inc(),
            Change::Recover => {}
        }
        if let Some(suppressed) = self.telemetry.change_log.allow() {
            let (name, change, isr) = (partition.name(), proposal.change, &result.isr);
            if error_code == ErrorCode::NEW_LEADER_ELECTED {
                tracing::info!(partition = %name, ?change, suppressed, "ISR updated, and a new leader elected");
            } else if is_accepted {
                tracing::info!(partition = %name, ?change, ?isr, suppressed, "ISR updated");
            } else {
                tracing::info!(partition = %name, ?change, suppressed, "ISR update rejected: {error_code}");
            }
        }
        let committed = Committed { leader_epoch, partition_epoch, isr: &result.isr };
        partition.resolve_isr_proposal(
            proposal,
            if error_code == ErrorCode::NONE { Ok(committed) } else { Err(error_code) },
        );
        is_accepted
    }
}
