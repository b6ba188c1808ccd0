//! One member of a classic group.

use std::sync::Arc;

use crate::charge;
use crate::command::{JoinedMember, Token};

/// One protocol that a member supports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Protocol {
    pub(crate) name: Arc<str>,
    pub(crate) metadata: Arc<[u8]>,
}

/// The memory that a shard's caller may hold for one waiting request. It is part of every member's charge, so
/// an admitted member can always wait. A member never has more than one waiting request.
pub const WAITING_REQUEST_BYTES: usize = 2560;

/// How many copies of a group's member list, which JoinGroup returns to the leader, may exist at once. They are the copy in
/// the response that ends a rebalance, and those that handlers are still encoding.
const MEMBER_LIST_COPIES: usize = 4;

/// The bytes charged per member besides its strings and byte strings: the struct, its entries in the group's
/// maps and in the leader's member lists, two tokens and a waiting request.
const MEMBER_CHARGE_BYTES: usize = WAITING_REQUEST_BYTES
    + MEMBER_LIST_COPIES * size_of::<JoinedMember>()
    + charge::block(size_of::<Member>())
    + charge::tree_entry(size_of::<(Arc<str>, Box<Member>)>())
    + 2 * charge::hash_entry(size_of::<(Token, Arc<str>)>());
/// The bytes charged for a static member's entry in its group's map from instance ids to member ids, excluding the instance
/// id's text.
const STATIC_CHARGE_BYTES: usize = charge::tree_entry(size_of::<(Arc<str>, Arc<str>)>());
/// The bytes charged per protocol besides its name and metadata: the struct and the group's count of its
/// supporters.
const PROTOCOL_CHARGE_BYTES: usize =
    charge::vector_entry(size_of::<Protocol>()) + charge::tree_entry(size_of::<(Arc<str>, usize)>());

#[derive(Debug, Clone)]
pub(crate) struct Member {
    pub(crate) id: Arc<str>,
    pub(crate) instance_id: Option<Arc<str>>,
    pub(crate) client_id: Arc<str>,
    pub(crate) client_host: Arc<str>,
    pub(crate) rebalance_timeout_ms: i32,
    pub(crate) session_timeout_ms: i32,
    /// The supported protocols, in the member's order of preference.
    pub(crate) protocols: Vec<Protocol>,
    pub(crate) assignment: Arc<[u8]>,
    /// The JoinGroup request that waits for the rebalance.
    pub(crate) awaiting_join: Option<Token>,
    /// The SyncGroup request that waits for the assignment.
    pub(crate) awaiting_sync: Option<Token>,
    /// Whether the member has not been in a generation yet. Such a member can expire while it waits for its first one.
    pub(crate) is_new: bool,
    /// Whether the client has never received this member id (JoinGroup before v4), and so cannot rejoin with it.
    pub(crate) is_anonymous: bool,
    /// Whether the member has received its JoinGroup response and has not sent SyncGroup yet.
    pub(crate) pending_sync: bool,
    /// When the session expires; `None` while a parked request keeps the member alive.
    pub(crate) session_deadline_ms: Option<i64>,
}

impl Member {
    pub(crate) fn is_static(&self) -> bool {
        self.instance_id.is_some()
    }

    pub(crate) fn charge_bytes(&self) -> usize {
        let instance = |id: &Arc<str>| STATIC_CHARGE_BYTES + charge::shared(id.len());
        MEMBER_CHARGE_BYTES
            + charge::shared(self.id.len())
            + self.instance_id.as_ref().map_or(0, instance)
            + charge::shared(self.client_id.len())
            + charge::shared(self.client_host.len())
            + protocols_charge_bytes(&self.protocols)
            + assignment_charge_bytes(&self.assignment)
    }

    /// Metadata for the protocol; empty if the member does not support it.
    pub(crate) fn metadata(&self, protocol: Option<&str>) -> Arc<[u8]> {
        self.supported(protocol).map_or_else(Arc::default, |found| Arc::clone(&found.metadata))
    }

    /// The member's entry for a protocol, if it supports that protocol.
    pub(crate) fn supported(&self, protocol: Option<&str>) -> Option<&Protocol> {
        self.protocols.iter().find(|candidate| Some(&*candidate.name) == protocol)
    }

    pub(crate) fn as_joined(&self, protocol: Option<&str>) -> JoinedMember {
        JoinedMember {
            member_id: Arc::clone(&self.id),
            group_instance_id: self.instance_id.clone(),
            metadata: self.metadata(protocol),
        }
    }

    /// Whether the member's waiting JoinGroup or SyncGroup request keeps its session alive. It does once the member has been
    /// in a generation.
    pub(crate) fn has_satisfied_heartbeat(&self) -> bool {
        !self.is_new && (self.awaiting_join.is_some() || self.awaiting_sync.is_some())
    }
}

pub(crate) fn protocols_charge_bytes(protocols: &[Protocol]) -> usize {
    let each = |protocol: &Protocol| {
        PROTOCOL_CHARGE_BYTES + charge::shared(protocol.name.len()) + charge::shared(protocol.metadata.len())
    };
    protocols.iter().map(each).sum()
}

pub(crate) fn assignment_charge_bytes(assignment: &[u8]) -> usize {
    charge::shared(assignment.len())
}

/// The memory in bytes that would be accounted for a new group member with these protocols, whose names take `names_bytes`.
pub(crate) fn new_member_charge_bytes(names_bytes: usize, protocols: &[Protocol]) -> usize {
    let names = STATIC_CHARGE_BYTES + 4 * charge::shared(0) + charge::block(names_bytes);
    MEMBER_CHARGE_BYTES + names + protocols_charge_bytes(protocols) + assignment_charge_bytes(&[])
}
