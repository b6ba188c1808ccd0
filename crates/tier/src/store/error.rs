//! Why a store cannot be opened, and why a request to it failed.

use std::fmt;
use std::sync::Arc;

use crate::layout;

/// The maximum length of a store's error message. Longer ones, such as a proxy's error page, are cut.
const MAX_DETAIL_BYTES: usize = 400;

/// An error for a remote store URL or option that cannot be used. Its message contains no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(pub(crate) String);

/// What a failed request means for its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The store reports that the object does not exist.
    NotFound,
    /// The object exists, but its size is not the expected one.
    Corrupt,
    /// The store is unreachable, slow or overloaded, or refuses the credentials. Try again later.
    Unavailable,
    /// A local file failed: the cache's disk is full, or the source of an upload cannot be read. Try again later.
    Local,
    /// The object is in an archive storage class, and cannot be read until someone restores it.
    Archived,
    /// A plug-in returned more custom metadata than is allowed. Its copy was deleted.
    TooLarge,
}

/// A failed request. It names the object and holds no secret. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} {}: {detail}", layout::subject(.key, *.is_of_plugin), match .kind {
    ErrorKind::NotFound => "is missing",
    ErrorKind::Corrupt => "is corrupt",
    ErrorKind::Unavailable => "is unavailable",
    ErrorKind::Local => "hit a local disk error",
    ErrorKind::Archived => "is archived",
    ErrorKind::TooLarge => "exceeds remote.log.metadata.custom.metadata.max.bytes",
})]
pub struct StoreError {
    kind: ErrorKind,
    key: Arc<str>,
    /// Whether the remote store is a plug-in. A plug-in has no object under `key`, so the error message names the segment
    /// instead.
    pub(super) is_of_plugin: bool,
    detail: Arc<str>,
}

impl StoreError {
    /// An error about the object `key`. `detail` is shortened and put on one line.
    pub fn new(kind: ErrorKind, key: &str, detail: impl fmt::Display) -> Self {
        let detail = detail.to_string().replace(char::is_control, " ");
        let detail = &detail[..detail.floor_char_boundary(MAX_DETAIL_BYTES)];
        StoreError { kind, key: key.into(), is_of_plugin: false, detail: detail.into() }
    }

    /// The category of this remote store error.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// The object's key, relative to the store's URL.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Whether the same request can succeed later without a repair of the object.
    pub fn is_transient(&self) -> bool {
        matches!(self.kind, ErrorKind::Unavailable | ErrorKind::Local)
    }
}

/// A backend's error, before the key is added and secrets are removed.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) kind: ErrorKind,
    pub(crate) detail: String,
}

impl Failure {
    pub(crate) fn new(kind: ErrorKind, detail: impl fmt::Display) -> Self {
        Failure { kind, detail: detail.to_string() }
    }

    pub(crate) fn unavailable(detail: impl fmt::Display) -> Self {
        Failure::new(ErrorKind::Unavailable, detail)
    }

    pub(crate) fn local(detail: impl fmt::Display) -> Self {
        Failure::new(ErrorKind::Local, detail)
    }

    /// Fails unless an object of `actual` bytes has the `expected` size.
    pub(crate) fn check_size(actual: u64, expected: u64) -> Result<(), Failure> {
        if actual == expected {
            return Ok(());
        }
        Err(Failure::new(ErrorKind::Corrupt, format!("it has {actual} bytes, expected {expected}")))
    }
}
