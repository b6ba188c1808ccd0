//! Why work on a remote log fails.

use weir_budget::BudgetError;
use weir_metadata::properties::tiering::METADATA_TOPIC;
use weir_storage::StorageError;
use weir_tier::store::StoreError;

use crate::replica::replay::ReplayError;
use crate::telemetry::advice::SET_BUDGET;

/// The key of the object that an operator creates in the remote store to accept that the store's segments are permanently
/// lost.
pub(in crate::replica) const CONFIRMATION_KEY: &str = "weir-store-confirmed";

/// Why a step of copying, deleting or restoring failed. The next round tries it again.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TaskError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(
        "no memory for another remote segment; raise memory.budget.bytes{SET_BUDGET} or segment.bytes: {0}"
    )]
    Memory(#[from] BudgetError),
    #[error("cannot use {METADATA_TOPIC}: {0}")]
    Metadata(String),
    #[error("cannot use {METADATA_TOPIC}: {0}")]
    Replay(#[from] ReplayError),
    #[error(
        "its remote segments were written by a storage plug-in whose layout weir cannot read; configure that plug-in"
    )]
    ForeignLayout,
    #[error(
        "the store has none of the recorded segments: its volume is not mounted, or it is not the store that the other \
         brokers use or that was used before. If they are lost for good, create the object {CONFIRMATION_KEY} in it. \
         Missing: {0}"
    )]
    WrongStore(String),
    #[error(
        "{METADATA_TOPIC} has {actual} partitions, but rlmm.config.remote.log.metadata.topic.num.partitions is {configured}: \
         no partition starts tiering. Set the property to the count that the topic was created with"
    )]
    PartitionCount { actual: i32, configured: i32 },
    #[error(
        "offsets {} to {} are not local, and {METADATA_TOPIC} has no record of this partition: the topic was \
         repartitioned, or has lost all of the partition's records. Restore it, or give those offsets up with DeleteRecords",
        .0.start,
        .0.end - 1
    )]
    Unrecorded(std::ops::Range<i64>),
    #[error("cannot start from remote storage: {0}")]
    Restore(String),
    #[error(
        "a restored server deletes no remote segment, because the original may need it. Once the original is gone for good, \
         remove {} and restart",
        .0.display()
    )]
    Restored(std::path::PathBuf),
}

impl TaskError {
    /// Returns the error message, truncated to 320 bytes so that storing one for every partition takes little memory.
    pub(in crate::replica) fn summary(&self) -> Box<str> {
        let text = self.to_string();
        text[..text.floor_char_boundary(320)].into()
    }
}
