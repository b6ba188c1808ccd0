//! File system access: fault injection, open files, preallocation.

pub mod disk;
pub mod faults;
pub(crate) mod file_handles;
pub(crate) mod fingerprint;
pub(crate) mod no_wait;
pub(crate) mod page_cache;
pub(crate) mod preallocation;
pub(crate) mod probe;
pub(crate) mod reserve;
mod simulated;
pub(crate) mod spool;
pub(crate) mod unchecked;
