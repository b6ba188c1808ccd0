//! What ShareFetch and ShareAcknowledge have in common: the member's session, acknowledgements and leader hints.

use std::sync::Arc;
use std::time::{Duration, Instant};

use weir_coordinator::share::{Acknowledgement, DeliverySettings, ShareKey, SharePartition};
use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::{ErrorCode, ShareFetchNodeEndpoint};

use super::request::Request;
use super::typed_groups::check_share_member;
use crate::broker::Broker;
use crate::coordinators::errors::Refusal;
use crate::replica::Partition;
use crate::replica::share::{
    Delivery, FINAL_EPOCH, INITIAL_EPOCH, PartitionChanges, PartitionId, Session, ShareLeader,
};
use crate::security::authorizer::Access;
use crate::share::is_disconnected;

/// How long an acknowledgement waits for the share coordinator; just under a client's default request timeout.
const WRITE_TIMEOUT: Duration = Duration::from_secs(28);

/// One partition's result in a ShareFetch or ShareAcknowledge response.
#[derive(Default)]
pub(super) struct PartitionResult {
    pub(super) id: PartitionId,
    pub(super) fetch_code: ErrorCode,
    pub(super) acknowledge_code: ErrorCode,
    pub(super) delivery: Option<Box<Delivery>>,
    /// The share partition, and the version of its state that must be written before the member's acknowledgements are
    /// confirmed.
    unconfirmed: Option<(Arc<ShareLeader>, u64)>,
}

impl PartitionResult {
    pub(super) fn new(id: PartitionId) -> Self {
        PartitionResult { id, ..Default::default() }
    }

    /// The partition's current leader and leader epoch, if its error is about its leadership (KIP-951).
    pub(super) fn current_leader(&self, broker: &Broker) -> Option<(i32, i32)> {
        [self.fetch_code, self.acknowledge_code].contains(&ErrorCode::NOT_LEADER_OR_FOLLOWER).then(|| {
            broker
                .metadata
                .image
                .load()
                .topics()
                .partition(self.id.0, self.id.1)
                .map_or((-1, -1), |it| (it.leader, it.leader_epoch))
        })
    }
}

/// A request within a share session.
pub(super) struct SessionRequest {
    pub(super) session: Arc<Session>,
    pub(super) settings: DeliverySettings,
    pub(super) epoch: i32,
    /// Whether the request has added partitions to the session.
    pub(super) has_grown: bool,
    pub(super) results: Vec<PartitionResult>,
}

impl SessionRequest {
    /// Finds or opens the member's share session, and changes its partitions. `opening` has the error to return if this request
    /// may not open one.
    pub(super) fn begin(
        request: &Request,
        [group_id, member_id]: [&Option<String>; 2],
        epoch: i32,
        opening: Result<(), ErrorCode>,
        changes: PartitionChanges,
    ) -> Result<Self, Refusal> {
        let (broker, member_id) = (&request.broker, member_id.as_deref().unwrap_or_default());
        let _access = check_share_member(request, group_id.as_deref().unwrap_or_default(), member_id)?;
        let group_id = group_id.as_deref().ok_or(ErrorCode::INVALID_REQUEST)?;
        let (sessions, settings) =
            (&broker.replicas.share_sessions, broker.coordinators.groups.configs().delivery(group_id));
        let mut known = sessions.find(group_id, member_id);
        if let Some(ended) =
            known.take_if(|it| it.connection_id != request.connection.id && is_disconnected(broker, it))
        {
            sessions.close(&ended, &broker.replicas.share_leaders, &settings);
        }
        let count = known.as_ref().filter(|_| epoch != INITIAL_EPOCH).map_or(0, |it| it.partition_count());
        let session = match known {
            _ if epoch == INITIAL_EPOCH => {
                let open = || sessions.open(group_id, member_id, request.connection.id, changes.clone());
                opening?;
                open().or_else(|_| {
                    // A member that has restarted takes the place of its former session.
                    for ended in
                        sessions.select(|it| **it.group_id() == *group_id && is_disconnected(broker, it))
                    {
                        sessions.close(&ended, &broker.replicas.share_leaders, &settings);
                    }
                    open()
                })
            }
            Some(session) => sessions.advance(&session, epoch, changes).map(|()| session),
            None => Err(ErrorCode::SHARE_SESSION_NOT_FOUND),
        }?;
        let has_grown = session.partition_count() > count;
        Ok(SessionRequest { session, settings, epoch, has_grown, results: Vec::new() })
    }

    /// Adds a partition to the response, and applies its acknowledgements.
    pub(super) fn acknowledge<'a>(
        &mut self,
        request: &Request,
        id: PartitionId,
        batches: impl ExactSizeIterator<Item = Acknowledgement<'a>> + Clone,
        may_renew: bool,
    ) {
        let (broker, settings, mut result) = (&request.broker, &self.settings, PartitionResult::new(id));
        let apply = || {
            if !SharePartition::are_valid(batches.clone(), may_renew) {
                return Err(ErrorCode::INVALID_REQUEST);
            }
            let leader = broker.replicas.share_leaders.get(&ShareKey::new(self.session.group_id(), id));
            match led_partition(broker, &request.access(), id) {
                Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) if leader.as_ref().is_some_and(|it| it.is_led()) => {}
                led => drop(led?),
            }
            // An evicted share partition had no record locks, so an acknowledgement for it gets INVALID_RECORD_STATE.
            let leader = leader.ok_or_else(|| match self.session.is_evicted(id) {
                true => ErrorCode::INVALID_RECORD_STATE,
                false => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            })?;
            let applied = leader.acknowledge(settings, |records, context| {
                records
                    .acknowledge(context.now_ms, self.session.owner, batches.clone(), settings, context.grow)
                    .map(|()| records.version())
            });
            Ok((leader, applied?.ok_or(ErrorCode::INVALID_RECORD_STATE)??))
        };
        match (batches.len() > 0).then(apply).transpose() {
            Ok(unconfirmed) => result.unconfirmed = unconfirmed,
            Err(code) => result.acknowledge_code = code,
        }
        self.results.push(result);
    }

    /// Closes the session if the request asks for that, and waits until the acknowledgements are durable.
    pub(super) async fn confirm(&mut self, request: &Request, may_wait: bool) {
        if self.epoch == FINAL_EPOCH {
            request.broker.replicas.share_sessions.close(
                &self.session,
                &request.broker.replicas.share_leaders,
                &self.settings,
            );
        }
        let began = Instant::now();
        let deadline = if may_wait { began + WRITE_TIMEOUT } else { began };
        for result in &mut self.results {
            if let Some((leader, version)) = result.unconfirmed.take() {
                let written = tokio::time::timeout_at(deadline.into(), leader.written(version)).await;
                result.acknowledge_code =
                    written.unwrap_or(Err(ErrorCode::COORDINATOR_NOT_AVAILABLE)).err().unwrap_or_default();
            }
        }
        request.connection.waited(began);
    }

    /// Returns the endpoints of the partition leaders that the share session's response names.
    pub(super) fn leader_endpoints(&self, request: &Request) -> Vec<ShareFetchNodeEndpoint> {
        let (broker, mut endpoints) = (&request.broker, Vec::<ShareFetchNodeEndpoint>::new());
        for (node_id, _) in self.results.iter().filter_map(|it| it.current_leader(broker)) {
            let image = broker.metadata.image.load();
            if endpoints.iter().all(|known| known.node_id != node_id)
                && let Some((host, port)) = broker.address_of(&image, node_id, request.connection.listener)
            {
                let rack = image.cluster().broker(node_id).and_then(|it| it.rack.clone());
                endpoints.push(ShareFetchNodeEndpoint {
                    node_id,
                    host: host.to_owned(),
                    port,
                    rack,
                    ..Default::default()
                });
            }
        }
        endpoints
    }
}

/// A partition that the client may read and this broker leads, with its leader epoch.
pub(super) fn led_partition(
    broker: &Broker,
    access: &Access,
    (topic_id, index): PartitionId,
) -> Result<(Arc<Partition>, i32), ErrorCode> {
    let topic = broker.replicas.topics.by_id(topic_id).ok_or(ErrorCode::UNKNOWN_TOPIC_ID)?;
    access.check(Operation::Read, Resource::Topic(&topic.name))?;
    let partition = topic.served(index)?;
    partition.leading_epoch(-1).map(|epoch| (partition, epoch))
}
