//! Errors for evidence that cannot be read at all. Partly corrupt evidence is instead read as far as possible.

use std::io;
use std::path::{Path, PathBuf};

/// An error in reading or parsing evidence.
#[derive(Debug, thiserror::Error)]
pub enum DoctorError {
    /// The file cannot be opened or read.
    #[error("cannot read {path}: {source}")]
    Io {
        /// The path of the file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The file is not a heap dump.
    #[error("{path} is not a heap dump: it begins with {found}")]
    NotAHeapDump {
        /// The path of the file.
        path: PathBuf,
        /// The first bytes of the file that is not a heap dump, made printable.
        found: String,
    },
    /// A heap dump of a kind that is not analysed.
    #[error("{path} is a heap dump of format {version}: {reason}")]
    Unsupported {
        /// The path of the file.
        path: PathBuf,
        /// The version that the header names.
        version: String,
        /// The reason why the dump is rejected.
        reason: &'static str,
    },
    /// The header is truncated or invalid.
    #[error("{path}: the header of the heap dump is corrupt: {reason}")]
    Header {
        /// The path of the file.
        path: PathBuf,
        /// What is wrong with the heap dump's header, including the offending value.
        reason: String,
    },
}

impl DoctorError {
    pub(crate) fn io(path: &Path, source: io::Error) -> Self {
        Self::Io { path: path.to_path_buf(), source }
    }
}
