//! The broker's role, standalone server or cluster member, and the state that only one of them has.
//!
//! Code that runs in only one role takes that role's state as an argument.

use std::sync::Arc;

use parking_lot::Mutex;
use weir_metadata::image::MetadataImage;
use weir_protocol::messages::ErrorCode;
use weir_protocol::wire::Uuid;

use crate::cluster::member::{Member, Phase};
use crate::cluster::producer_ids::ProducerIds;
use crate::cluster::quorum::ControllerHandle;
use crate::cluster::topic_creation::ControllerRoute;
use crate::net::peer::Dialer;
use crate::replica::follower::Followers;
use crate::replica::leader::fetch::Leaders;
use crate::replica::memory::ReplicaMemory;

/// Whether this server is standalone or a member of a cluster. `process.roles` fixes this at startup.
#[derive(Clone)]
pub(crate) enum Role {
    Standalone(Arc<StandaloneRole>),
    Member(Arc<MemberRole>),
}

/// A server that is its own controller and has the only replica of each partition.
pub(crate) struct StandaloneRole {
    /// The standalone server's controller, which runs in this process. It also reserves memory for the partitions that it
    /// creates.
    pub(crate) controller: ControllerHandle,
    pub(crate) producer_ids: ProducerIds,
    pub(crate) broker_epoch: i64,
    /// The epoch in which the standalone server leads the metadata log.
    pub(crate) metadata_epoch: i32,
    pub(crate) kraft_version: i16,
    /// The directory id that identifies this voter in the quorum from kraft.version 1 on.
    pub(crate) voter_directory_id: Uuid,
}

/// A broker under Kafka's controllers, which replicates with other brokers.
pub(crate) struct MemberRole {
    /// The broker's registration, and its connections to controllers and other brokers.
    pub(crate) cluster: Arc<Member>,
    pub(crate) leaders: Leaders,
    pub(crate) followers: Followers,
    /// The memory charge for this broker's replicas.
    pub(crate) replica_charge: Mutex<ReplicaMemory>,
}

impl Role {
    pub(crate) fn member(&self) -> Option<&Arc<MemberRole>> {
        match self {
            Role::Standalone(_) => None,
            Role::Member(member) => Some(member),
        }
    }

    pub(crate) fn is_member(&self) -> bool {
        matches!(self, Role::Member(_))
    }

    pub(crate) fn broker_epoch(&self) -> i64 {
        match self {
            Role::Standalone(standalone) => standalone.broker_epoch,
            Role::Member(member) => member.cluster.broker_epoch(),
        }
    }

    /// The quorum's level of `kraft.version`.
    pub(crate) fn kraft_version(&self) -> i16 {
        match self {
            Role::Standalone(standalone) => standalone.kraft_version,
            Role::Member(member) => member.cluster.kraft_version(),
        }
    }

    pub(crate) fn phase(&self) -> Phase {
        self.member().map_or(Phase::Running, |member| member.cluster.phase())
    }

    pub(crate) fn is_fenced(&self, image: &MetadataImage) -> bool {
        self.member().is_some_and(|member| member.cluster.is_fenced(image))
    }

    /// Returns a producer id that has never been issued before.
    pub(crate) async fn new_producer_id(&self, node_id: i32) -> Result<i64, ErrorCode> {
        match self {
            Role::Standalone(it) => it.producer_ids.next(&it.controller, node_id, it.broker_epoch).await,
            Role::Member(it) => it.cluster.forwarder.producer_ids.next(it.cluster.broker_epoch()).await,
        }
    }

    /// The dialers for other nodes. A standalone server has none.
    pub(crate) fn dialers(&self) -> impl Iterator<Item = &Dialer> {
        self.member().into_iter().flat_map(|member| member.cluster.dialers())
    }

    pub(super) fn controller_route(&self) -> ControllerRoute<'_> {
        match self {
            Role::Standalone(standalone) => ControllerRoute::Local(&standalone.controller),
            Role::Member(member) => ControllerRoute::Forwarded(&member.cluster.forwarder),
        }
    }
}
