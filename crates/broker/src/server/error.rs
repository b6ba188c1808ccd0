//! Why a server fails to start or stop.

use weir_budget::{BudgetError, PlanError};
use weir_metadata::properties::Listener;
use weir_storage::StorageError;

use crate::cluster::quorum::{ControllerError, MetadataLogError};
use crate::telemetry::advice::{RAISE_DESCRIPTOR_LIMIT, SET_BUDGET};

fn storage_advice(error: &StorageError) -> &dyn std::fmt::Display {
    if matches!(error, StorageError::SegmentsExceedBudget { .. }) { &SET_BUDGET } else { &"" }
}

/// Why a server does not start or stop as it should.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The memory plan does not fit in the memory budget.
    #[error("{0}{SET_BUDGET}")]
    Plan(#[from] PlanError),
    /// The table of budgets is inconsistent. This is a bug in the broker.
    #[error("budgets: {0}")]
    Budgets(#[from] BudgetError),
    /// SASL is configured wrongly, or a file or endpoint that it needs cannot be read.
    #[error("SASL: {0}")]
    Sasl(String),
    /// A protection that is stored in the metadata would not hold.
    #[error("{0}")]
    Unprotected(String),
    /// A directory of `log.dirs` or `metadata.log.dir` cannot be locked.
    #[error("log.dirs: {0}")]
    LogDirs(StorageError),
    /// The logs cannot be read or closed.
    #[error("{0}{advice}", advice = storage_advice(.0))]
    Storage(#[from] StorageError),
    /// The metadata log cannot be used.
    #[error("{0}")]
    Metadata(String),
    /// This broker cannot join its cluster, or cannot stay in it.
    #[error("{0}")]
    Cluster(String),
    /// Startup was asked to stop while it was waiting for the controllers.
    #[error("startup was interrupted")]
    Interrupted,
    /// Tiered storage is misconfigured, or a log directory has remote segments that could not be read.
    #[error("{0}")]
    RemoteStorage(String),
    /// A log directory belongs to another node or another cluster, or was written by newer software.
    #[error("{0}")]
    Identity(String),
    /// The metadata on disk exceeds a configured limit.
    #[error(
        "the metadata log has {count} {what}, and {property} = {limit}: set {property} to {count} or more, \
         and raise memory.budget.bytes{SET_BUDGET} if the memory plan no longer fits"
    )]
    Limit {
        /// The kind of item of which the metadata log contains more than a broker property allows.
        what: &'static str,
        /// How many items of the kind that exceeds the limit the metadata log contains.
        count: u64,
        /// The broker property that the operator must raise.
        property: &'static str,
        /// The current value of the broker property whose limit is exceeded.
        limit: u64,
    },
    /// The metadata on disk does not fit in the memory budget.
    #[error(
        "{partitions} partitions and {bytes} bytes of metadata do not fit in memory.budget.bytes = {budget_bytes}: raise it{SET_BUDGET}"
    )]
    MetadataExceedsBudget {
        /// The number of partitions in the metadata log.
        partitions: u64,
        /// The memory that the metadata needs, in bytes.
        bytes: u64,
        /// The value of `memory.budget.bytes`.
        budget_bytes: u64,
    },
    /// The cluster's metadata, or the replicas that it assigns to this member, need more than the default budget as it was
    /// lowered for the container. Only `Server::start` returns this, and before the member registers.
    #[error("the cluster's metadata and this broker's replicas need more than the lowered default budget")]
    LoweredBudgetTooSmall,
    /// The process may not open enough files.
    #[error(
        "the file descriptor limit is {limit}, but at least {least} are needed: raise it (ulimit -n){RAISE_DESCRIPTOR_LIMIT}"
    )]
    TooFewDescriptors {
        /// The process's current limit on file descriptors.
        limit: u64,
        /// The smallest file descriptor limit with which the server starts.
        least: u64,
    },
    /// A listener cannot be opened.
    #[error("cannot listen on {listener}: {error}")]
    Listener {
        /// The listener that could not be opened.
        listener: Listener,
        /// The I/O error from opening the listener.
        error: std::io::Error,
    },
    /// The stores or the settings of a TLS listener cannot be used.
    #[error("{0}")]
    Tls(String),
    /// The HTTP listener cannot be opened.
    #[error(
        "cannot listen on http.listener = {address}: {error}; set another address, or an empty value to \
         disable it"
    )]
    HttpListener {
        /// The host and port of the HTTP listener that could not be opened.
        address: String,
        /// The I/O error from opening the HTTP listener.
        error: std::io::Error,
    },
    /// An operating system call failed that no other variant covers.
    #[error("{what}: {error}")]
    System {
        /// A description of the operating system call that failed.
        what: &'static str,
        /// The I/O error that the failed operating system call returned.
        error: std::io::Error,
    },
}

impl From<MetadataLogError> for ServerError {
    fn from(error: MetadataLogError) -> Self {
        ServerError::Metadata(error.to_string())
    }
}

impl From<ControllerError> for ServerError {
    fn from(error: ControllerError) -> Self {
        ServerError::Metadata(error.to_string())
    }
}
