//! A log directory and its small files.

pub(crate) mod backlog;
pub mod checkpoint;
pub mod log_dir;
pub mod partition_metadata;
pub(crate) mod summary;
