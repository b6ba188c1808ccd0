//! Temporary directories for simulations, which write many small files.

use tempfile::TempDir;

/// A temporary directory in shared memory, or else in the default place.
pub fn memory_tempdir() -> TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a temporary directory")
}
