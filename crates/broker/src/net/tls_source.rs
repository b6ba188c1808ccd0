//! What the TLS configurations of listeners and of outgoing connections share: their source, their memory and their status.

use std::os::unix::fs::MetadataExt;

use weir_budget::{Holder, Lease};
use weir_net::tls::{Certificate, TlsConfigError, TlsSettings};

use crate::plan::TlsBudgets;
use crate::telemetry::advice::SET_BUDGET;

/// The memory needed per byte of a TLS key store or trust store, for the copies that exist while it is decoded.
const LOADING_BYTES_PER_BYTE: u64 = 8;
/// The memory for a parsed TLS private key and for rustls's own configuration structures.
const TLS_CONFIG_BYTES: u64 = 16 * 1024;

/// Whether a key store may be used although its certificate has expired or is not valid yet. At startup it may, because only
/// the peers that check it suffer. Later, such a certificate may stay in use, but it never replaces another.
pub(crate) type Tolerance<'a> = &'a dyn Fn(&Certificate) -> bool;

/// The tolerance of a reload, while `current` is in use.
pub(crate) fn is_in_use(current: &Certificate, new: &Certificate) -> bool {
    current.chain().any(|it| it == new)
}

/// The state of the stores that a listener uses, or the connections to such a listener.
#[derive(Default)]
pub(crate) struct Status {
    pub(crate) certificate: Option<Certificate>,
    /// Whether the last reload has failed.
    pub(crate) is_stale: bool,
}

impl Status {
    /// Keeps the worse of both.
    pub(crate) fn merge(&mut self, other: Self) {
        self.is_stale |= other.is_stale;
        let certificates = self.certificate.take().into_iter().chain(other.certificate);
        self.certificate = certificates.min_by_key(|it| it.first_to_expire().not_after);
    }
}

/// TLS settings and the versions of the files that they name. A version consists of inode, size and change time, so
/// replacing a symbolic link counts as a change.
#[derive(Debug, PartialEq)]
pub(crate) struct Source {
    pub(crate) settings: TlsSettings,
    files: Vec<Option<FileVersion>>,
}

#[derive(Debug, PartialEq)]
struct FileVersion {
    size_bytes: u64,
    inode: u64,
    ctime: i64,
    ctime_nsec: i64,
}

impl Source {
    pub(crate) fn of(settings: TlsSettings) -> Self {
        let stamp = |path| {
            std::fs::metadata(path).ok().map(|it| FileVersion {
                size_bytes: it.len(),
                inode: it.ino(),
                ctime: it.ctime(),
                ctime_nsec: it.ctime_nsec(),
            })
        };
        Source { files: settings.files().map(stamp).collect(), settings }
    }

    /// The total size of the TLS key store and trust store. A file larger than 1 MiB is refused.
    fn file_bytes(&self) -> u64 {
        self.files.iter().flatten().map(|file| file.size_bytes.min(1 << 20)).sum()
    }

    /// The memory of a client's configuration with these stores.
    pub(crate) fn client_bytes(&self) -> u64 {
        TLS_CONFIG_BYTES + 4 * self.file_bytes()
    }

    /// Reads the TLS key store and trust store, which blocks. The returned memory lease covers `heap_bytes` of the result.
    ///
    /// Connections can fill the memory budget for TLS sessions, and that must not keep a certificate from being renewed. The
    /// memory is then leased from the budget for handshakes, of which no connection keeps any.
    pub(crate) fn load<T>(
        &self,
        budgets: &TlsBudgets,
        load: impl FnOnce(&TlsSettings) -> Result<T, TlsConfigError>,
        heap_bytes: impl FnOnce(&T) -> u64,
    ) -> Result<(T, Lease), String> {
        let no_memory =
            |error| format!("no memory for its stores: {error}; raise memory.budget.bytes{SET_BUDGET}");
        let holder = Holder::new("tls stores", 0);
        let lease = |bytes| {
            budgets.sessions.try_lease(bytes, holder).or_else(|_| budgets.handshakes.try_lease(bytes, holder))
        };
        let loading = lease(LOADING_BYTES_PER_BYTE * self.file_bytes()).map_err(no_memory)?;
        let loaded = load(&self.settings).map_err(|error| error.to_string())?;
        drop(loading);
        let kept = lease(heap_bytes(&loaded)).map_err(no_memory)?;
        Ok((loaded, kept))
    }
}
