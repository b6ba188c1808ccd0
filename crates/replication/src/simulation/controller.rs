//! A model of Kafka's controller for one partition: fencing, elections, eligible leader replicas and AlterPartition.

use std::collections::BTreeMap;

use weir_protocol::messages::ErrorCode;

use super::SESSION_MS;
use crate::leader::{PartitionState, Proposal};

/// The simulated cluster metadata at one version of the metadata log.
#[derive(Clone, Debug, Default)]
pub(super) struct Image {
    pub(super) version: i64,
    pub(super) leader: Option<i32>,
    pub(super) leader_epoch: i32,
    pub(super) partition_epoch: i32,
    pub(super) replicas: Vec<i32>,
    pub(super) min_isr: usize,
    pub(super) isr: Vec<i32>,
    elr: Vec<i32>,
    /// The epochs of the unfenced brokers.
    pub(super) active: BTreeMap<i32, i64>,
}

impl Image {
    pub(super) fn is_electable(&self, id: i32) -> bool {
        self.isr.contains(&id) || self.elr.contains(&id)
    }

    pub(super) fn state(&self) -> PartitionState<'_> {
        let Image { leader_epoch, partition_epoch, .. } = *self;
        PartitionState {
            leader_epoch,
            partition_epoch,
            replicas: &self.replicas,
            isr: &self.isr,
            is_recovering: false,
        }
    }
}

#[derive(Debug)]
struct Registration {
    incarnation: u32,
    epoch: i64,
    heard_ms: i64,
}

#[derive(Debug)]
pub(super) struct Controller {
    pub(super) image: Image,
    brokers: BTreeMap<i32, Registration>,
    last_known_leader: Option<i32>,
    /// The events that the simulation has yet to count.
    pub(super) events: Vec<&'static str>,
}

impl Controller {
    pub(super) fn new(replicas: Vec<i32>, min_isr: usize) -> Self {
        let image = Image { isr: replicas.clone(), replicas, min_isr, ..Image::default() };
        Controller { image, brokers: BTreeMap::new(), last_known_leader: None, events: Vec::new() }
    }

    /// Whether `broker_epoch` is that of the broker's latest registration.
    pub(super) fn has_registered(&self, id: i32, broker_epoch: Option<i64>) -> bool {
        self.brokers.get(&id).is_some_and(|it| Some(it.epoch) == broker_epoch)
    }

    /// Registers the broker if necessary, and returns its epoch. A new incarnation has to wait until the old one is fenced.
    pub(super) fn heartbeat(
        &mut self,
        id: i32,
        incarnation: u32,
        clean_epoch: Option<i64>,
        now_ms: i64,
    ) -> Option<i64> {
        let known = self.brokers.get(&id).map(|it| it.incarnation);
        if known != Some(incarnation) {
            if known > Some(incarnation) || self.image.active.contains_key(&id) {
                return None;
            }
            self.image.version += 1;
            let previous = self
                .brokers
                .insert(id, Registration { incarnation, epoch: self.image.version, heard_ms: now_ms });
            // The controller trusts a broker's claim of a clean shutdown only if that shutdown ended the incarnation that
            // was registered.
            if previous.is_some_and(|it| Some(it.epoch) != clean_epoch) {
                self.remove_from_isr(id);
                self.image.elr.retain(|other| *other != id);
            }
        }
        let registration = self.brokers.get_mut(&id).unwrap();
        registration.heard_ms = now_ms;
        let epoch = registration.epoch;
        if self.image.active.insert(id, epoch).is_none() {
            self.image.version += 1;
            self.elect_if_necessary();
        }
        Some(epoch)
    }

    pub(super) fn fence_silent_brokers(&mut self, now_ms: i64) {
        while let Some(id) =
            self.image.active.keys().copied().find(|id| now_ms - self.brokers[id].heard_ms > SESSION_MS)
        {
            self.image.active.remove(&id);
            self.remove_from_isr(id);
        }
    }

    fn remove_from_isr(&mut self, id: i32) {
        self.set_isr(self.image.isr.iter().copied().filter(|other| *other != id).collect());
        if self.image.leader == Some(id) {
            self.set_leader(None);
        }
        self.elect_if_necessary();
    }

    /// Sets the ISR. If the new ISR is smaller than the minimum, the replicas that left it become eligible leader replicas.
    fn set_isr(&mut self, isr: Vec<i32>) {
        let image = &mut self.image;
        image.elr.append(&mut image.isr);
        image.elr.retain(|id| isr.len() < image.min_isr && !isr.contains(id));
        image.isr = isr;
        image.partition_epoch += 1;
        image.version += 1;
    }

    fn set_leader(&mut self, leader: Option<i32>) {
        self.last_known_leader = leader.or(self.last_known_leader);
        self.image.leader = leader;
        self.image.leader_epoch += 1;
        self.image.partition_epoch += 1;
        self.image.version += 1;
    }

    fn elect_if_necessary(&mut self) {
        let image = &self.image;
        // As in Kafka, the last known leader is elected once all other candidates have restarted uncleanly.
        let (candidates, event) = match (&image.isr[..], &image.elr[..]) {
            ([], []) => (self.last_known_leader.as_slice(), "elections of the last known leader"),
            ([], elr) => (elr, "elections from the ELR"),
            (isr, _) => (isr, "elections from the ISR"),
        };
        let elected = candidates.iter().copied().find(|id| image.active.contains_key(id));
        let Some(id) = elected.filter(|_| image.leader.is_none()) else { return };
        self.events.push(event);
        if image.isr.is_empty() {
            self.set_isr(vec![id]);
        }
        self.set_leader(Some(id));
    }

    /// Simulates a leader election that an administrator requests. Broker `id` becomes the leader if it is active and in the
    /// ISR.
    pub(super) fn prefer(&mut self, id: i32) {
        if self.image.isr.contains(&id) && self.image.active.contains_key(&id) {
            self.set_leader(Some(id));
        }
    }

    /// Handles an AlterPartition request, and runs its checks in the same order as Kafka.
    pub(super) fn alter(
        &mut self,
        id: i32,
        broker_epoch: i64,
        proposal: &Proposal,
    ) -> Result<Image, ErrorCode> {
        let image = &self.image;
        let is_eligible =
            |(id, epoch): &(i32, i64)| image.active.get(id).is_some_and(|it| [-1, *it].contains(epoch));
        if self.brokers[&id].epoch != broker_epoch {
            Err(ErrorCode::STALE_BROKER_EPOCH)
        } else if proposal.leader_epoch < image.leader_epoch {
            Err(ErrorCode::FENCED_LEADER_EPOCH)
        } else if proposal.partition_epoch < image.partition_epoch {
            Err(ErrorCode::INVALID_UPDATE_VERSION)
        } else if !proposal.followers.iter().all(is_eligible) {
            Err(ErrorCode::INELIGIBLE_REPLICA)
        } else {
            assert_eq!(image.leader, Some(id));
            self.set_isr(proposal.followers.iter().map(|(id, _)| *id).chain([id]).collect());
            Ok(self.image.clone())
        }
    }
}
