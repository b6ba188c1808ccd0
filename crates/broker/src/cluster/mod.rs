//! Cluster metadata: the KRaft log, the controller, and what the broker asks of it.

pub(crate) mod alter_partition;
pub(crate) mod charge;
pub(crate) mod directory_assignments;
pub(crate) mod errors;
pub(crate) mod forwarder;
pub(crate) mod link;
pub(crate) mod member;
pub(crate) mod producer_ids;
pub(crate) mod quorum;
pub(crate) mod topic_creation;

use weir_protocol::wire::Uuid;

/// The location of a replica: topic id, partition index and `directory.id`.
pub(crate) type Assignment = (Uuid, i32, Uuid);

/// Generates a random UUID to use as a topic id or a directory id.
pub(crate) fn random_uuid() -> Uuid {
    loop {
        let id = Uuid(*uuid::Uuid::new_v4().as_bytes());
        // Kafka never generates an id whose text could be mistaken for a command-line option.
        if !id.to_string().starts_with('-') {
            return id;
        }
    }
}
