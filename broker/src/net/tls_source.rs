//! What a TLS configuration is loaded from, and the memory for loading it.

use std::os::unix::fs::MetadataExt;

use weir_budget::{Holder, Lease};
use weir_net::tls::{TlsConfigError, TlsSettings};

use crate::plan::TlsBudgets;

/// The memory per byte of a store, for the copies that exist while it is decoded.
const LOADING_BYTES_PER_BYTE: u64 = 8;

/// Settings and their files. Files are distinguished by inode, size and change time, so links may be replaced.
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

    /// The size of the stores. A file is refused beyond 1 MiB.
    pub(crate) fn file_bytes(&self) -> u64 {
        self.files.iter().flatten().map(|file| file.size_bytes.min(1 << 20)).sum()
    }

    /// Reads the stores, which blocks. The lease covers `heap_bytes` of the result.
    ///
    /// Connections can fill the budget of sessions, and that must not keep a certificate from being renewed. The budget of
    /// handshakes then stands in, because no connection keeps memory of it.
    pub(crate) fn load<T>(
        &self,
        budgets: &TlsBudgets,
        load: impl FnOnce(&TlsSettings) -> Result<T, TlsConfigError>,
        heap_bytes: impl FnOnce(&T) -> u64,
    ) -> Result<(T, Lease), String> {
        let no_memory = |error| format!("no memory for its stores: {error}; raise memory.budget.bytes");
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
