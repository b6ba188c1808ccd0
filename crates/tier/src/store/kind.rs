//! The kinds of store, and the threads and memory that each needs.
//!
//! Store requests run on their own threads, and their number does not depend on the number of readers.
//! `weir plan` includes these figures, and 1.5 KiB for each file that the cache may hold. A [`Scale`] adds downloads and
//! workers.
//!
//! | store | downloads | reserved uploads | reserve for requests | each further upload | threads and client |
//! |---|---|---|---|---|---|
//! | `file://` | 4 | 2 | 0.2 MiB | 228 KiB | 1.2 MiB |
//! | S3, Azure, GCS | 8 | 2 | 2.8 MiB | 416 KiB | 1.8 MiB |
//! | HDFS | 4 | 1 | 6.6 MiB | 3.5 MiB | 1 MiB |

use super::config::redact_url;
use super::error::ConfigError;

const KIB: u64 = 1024;
/// The memory per thread: the stack pages that it touches, and what the allocator keeps for it.
const THREAD_BYTES: u64 = 128 * KIB;

/// A kind of store, named by the scheme of its URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreKind {
    /// `file://`: a directory, local or mounted.
    File,
    /// `s3://`: Amazon S3 or a compatible server.
    S3,
    /// `az://`: Azure Blob Storage.
    Azure,
    /// `gs://`: Google Cloud Storage.
    Gcs,
    /// `hdfs://`: the Hadoop file system.
    Hdfs,
    /// A Java RemoteStorageManager in a child process. It has no URL.
    Plugin,
}

/// The resource limits of one kind of store: its threads, its concurrent requests, and the bytes of memory that each request
/// leases.
pub(super) struct Limits {
    pub(super) workers: usize,
    pub(super) blocking_threads: usize,
    pub(super) downloads: usize,
    pub(super) download_bytes: u64,
    pub(super) uploads: usize,
    pub(super) upload_bytes: u64,
    pub(super) delete_bytes: u64,
    /// The memory of the client itself: its runtime, root certificates and idle connections.
    client_bytes: u64,
}

/// The downloads and worker threads that a store has beyond those of its kind.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Scale {
    pub(super) downloads: usize,
    pub(super) workers: usize,
}

impl StoreKind {
    /// The kind that a URL names.
    ///
    /// # Errors
    /// The scheme is unknown, or this build has no support for it.
    pub fn of_url(url: &str) -> Result<StoreKind, ConfigError> {
        let scheme = url.trim().split_once("://").map_or("", |(scheme, _)| scheme).to_ascii_lowercase();
        let (kind, feature, is_built) = match scheme.as_str() {
            "file" => (StoreKind::File, "", true),
            "s3" => (StoreKind::S3, "s3", cfg!(feature = "s3")),
            "az" => (StoreKind::Azure, "azure", cfg!(feature = "azure")),
            "gs" => (StoreKind::Gcs, "gcs", cfg!(feature = "gcs")),
            "hdfs" => (StoreKind::Hdfs, "hdfs", cfg!(feature = "hdfs")),
            _ => {
                return Err(ConfigError(format!(
                    "remote store URL {:?} must begin with file://, s3://, az://, gs:// or hdfs://",
                    redact_url(url)
                )));
            }
        };
        if !is_built {
            return Err(ConfigError(format!(
                "this weir was built without support for {scheme}:// stores; build it with the Cargo feature \"{feature}\""
            )));
        }
        Ok(kind)
    }

    /// The URL scheme of this kind of store, without `://`.
    pub fn scheme(self) -> &'static str {
        match self {
            StoreKind::File => "file",
            StoreKind::S3 => "s3",
            StoreKind::Azure => "az",
            StoreKind::Gcs => "gs",
            StoreKind::Hdfs => "hdfs",
            StoreKind::Plugin => "plugin",
        }
    }

    /// The bytes that must be reserved for the store's memory budget: enough for all its concurrent requests. The store
    /// never leases more.
    pub fn reserve_bytes(self) -> u64 {
        let limits = self.limits();
        limits.downloads as u64 * limits.download_bytes
            + limits.uploads as u64 * limits.upload_bytes
            + limits.delete_bytes
    }

    /// How many concurrent uploads the store's reserved memory covers. Each further one needs an [`super::UploadSlot`].
    pub fn reserved_uploads(self) -> usize {
        self.limits().uploads
    }

    /// How many downloads run at once, unless [`super::StoreConfig::with_concurrency`] raises it.
    pub fn download_slots(self) -> usize {
        self.limits().downloads
    }

    /// How many worker threads the store has, unless [`super::StoreConfig::with_concurrency`] raises it.
    pub fn workers(self) -> usize {
        self.limits().workers
    }

    /// The memory of each further download: the bytes that it adds to [`Self::reserve_bytes`] and to [`Self::base_bytes`].
    /// A plug-in's download also needs some of its child's heap.
    pub fn further_download_bytes(self) -> (u64, u64) {
        /// A connection that was opened for a request which another one then served. Its buffers have not grown.
        const SPARE_CONNECTION_BYTES: u64 = 32 * KIB;
        let unleased = if self == StoreKind::File { THREAD_BYTES } else { SPARE_CONNECTION_BYTES };
        (self.limits().download_bytes, unleased)
    }

    pub(super) fn scaled_limits(self, scale: Scale) -> Limits {
        let mut limits = self.limits();
        limits.workers += scale.workers;
        limits.downloads += scale.downloads;
        limits.blocking_threads += if self == StoreKind::File { scale.downloads } else { 0 };
        limits
    }

    /// The memory in bytes that an [`super::UploadSlot`] leases for one extra concurrent upload.
    pub(super) fn upload_slot_bytes(self) -> u64 {
        /// The memory of the task that runs an extra concurrent upload.
        const CALLER_BYTES: u64 = 32 * KIB;
        let thread_bytes = if self == StoreKind::File { THREAD_BYTES } else { 0 };
        self.limits().upload_bytes + thread_bytes + CALLER_BYTES
    }

    /// Memory that an open store holds without a lease: threads, certificates and idle connections.
    pub fn base_bytes(self) -> u64 {
        let limits = self.limits();
        (limits.workers + limits.blocking_threads) as u64 * THREAD_BYTES + limits.client_bytes
    }

    /// The most file descriptors that the store's requests hold, beside the cache's.
    pub fn descriptors(self) -> usize {
        let limits = self.limits();
        3 * (limits.downloads + limits.uploads + 1) + 8
    }

    pub(super) fn limits(self) -> Limits {
        match self {
            // A `file://` store needs a thread per request, and one that closes files. The kernel copies the bytes.
            StoreKind::File => Limits {
                workers: 1,
                blocking_threads: 8,
                downloads: 4,
                download_bytes: 4 * KIB,
                uploads: 2,
                upload_bytes: 68 * KIB,
                delete_bytes: 36 * KIB,
                client_bytes: 64 * KIB,
            },
            // Each connection to a cloud store needs two 64 KiB HTTP buffers and its TLS records. A delete also holds one
            // page of an object listing.
            StoreKind::S3 | StoreKind::Azure | StoreKind::Gcs => Limits {
                workers: 2,
                blocking_threads: 2,
                downloads: 8,
                download_bytes: 192 * KIB,
                uploads: 2,
                upload_bytes: 384 * KIB,
                delete_bytes: 512 * KIB,
                client_bytes: 1280 * KIB,
            },
            // A plug-in's child JVM transfers the records itself, so the broker needs memory only for its requests to that
            // JVM and their responses.
            StoreKind::Plugin => Limits {
                workers: 2,
                blocking_threads: 1,
                downloads: 8,
                download_bytes: 48 * KIB,
                uploads: 4,
                upload_bytes: 96 * KIB,
                delete_bytes: 48 * KIB,
                client_bytes: 64 * KIB + weir_jvm::Supervisor::MEMORY_BYTES,
            },
            // These sizes cover the HDFS library's packet queues, which `hdfs/mod.rs` describes.
            StoreKind::Hdfs => Limits {
                workers: 2,
                blocking_threads: 2,
                downloads: 4,
                download_bytes: 768 * KIB,
                uploads: 1,
                upload_bytes: 3584 * KIB,
                delete_bytes: 64 * KIB,
                client_bytes: 512 * KIB,
            },
        }
    }
}
