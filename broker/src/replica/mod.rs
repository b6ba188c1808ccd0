//! Topics and partitions on this broker: appends, reads and delayed fetches.

pub(crate) mod append;
pub(crate) mod cleaner;
pub(crate) mod disk;
pub(crate) mod errors;
pub(crate) mod fetch_sessions;
pub(crate) mod follower;
pub(crate) mod jobs;
mod large_batches;
pub(crate) mod leader;
mod leadership;
pub(crate) mod lookup;
pub(crate) mod memory;
mod page_cache;
mod partition;
pub(crate) mod quota;
pub(crate) mod read;
mod read_ahead;
mod record_source;
pub(crate) mod remote;
mod remote_log;
pub(crate) mod replay;
pub(crate) mod segment_files;
pub(crate) mod share;
pub(crate) mod subscription;
pub(crate) mod throttle;
mod topics;
mod transactions;
mod wakeup;
mod watch;
mod watchers;

pub(crate) use leadership::Leadership;
pub(crate) use partition::{COMMIT_TIMEOUT, Partition};
pub(crate) use record_source::RecordSource;
pub(crate) use topics::{Topic, TopicSettings, Topics, is_internal, log_config};
pub(crate) use transactions::VerificationGuard;
pub(crate) use watch::Watch;
