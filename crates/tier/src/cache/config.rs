//! The cache's size, and how it is divided.

use std::path::PathBuf;
use std::time::Duration;

use super::lane::Shape;

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;
/// The size of the blocks in which a remote segment is downloaded to read its batch headers.
pub(super) const BLOCK_BYTES: u64 = 16 * KIB;
/// The memory of one cache entry plus one reader's reservation of entries, each with an object key for the longest topic
/// name.
const ENTRY_BYTES: u64 = 1536;

/// Where the cache lives and how large it may grow.
#[derive(Clone, Debug)]
pub struct CacheConfig {
    /// The directory for the cache's files, which are unlinked.
    pub dir: PathBuf,
    /// The most bytes on disk. Values below [`CacheConfig::MIN_CAPACITY_BYTES`] are raised to that minimum.
    pub capacity_bytes: u64,
    /// The most files in the cache. Each holds a descriptor. Lower it if descriptors are scarce; values below 32 count as
    /// 32.
    pub max_entries: usize,
    /// How long the cache keeps a finished download that its reader has not fetched yet, while other readers need the space.
    pub grace: Duration,
}

impl CacheConfig {
    /// The smallest allowed capacity of the cache, in bytes.
    pub(crate) const MIN_CAPACITY_BYTES: u64 = 4 * MIB;

    /// Configures a cache of `capacity_bytes` in `dir`. It allows one file per 2 MiB of capacity, but at least 1,024 and at
    /// most 8,192 files.
    pub fn new(dir: impl Into<PathBuf>, capacity_bytes: u64) -> Self {
        let max_entries = (capacity_bytes / (2 * MIB)).clamp(1024, 8192) as usize;
        CacheConfig { dir: dir.into(), capacity_bytes, max_entries, grace: Duration::from_secs(10) }
    }

    /// The most memory that the cache's tables take.
    pub fn memory_bytes(&self) -> u64 {
        self.max_entries.max(32) as u64 * ENTRY_BYTES
    }

    /// The limits of the cache's three parts (lanes), which hold batch headers, whole objects and records.
    pub(super) fn shapes(&self) -> [Shape; 3] {
        let capacity = self.capacity_bytes.max(Self::MIN_CAPACITY_BYTES);
        let quarter = self.max_entries.max(32) / 4;
        let shape = |capacity_bytes, max_entries, unit_bytes| Shape {
            capacity_bytes,
            max_entries,
            unit_bytes,
            grace: self.grace,
            max_continued: 0,
        };
        let blocks = (capacity / 32).min(quarter as u64 * BLOCK_BYTES);
        let records = capacity - capacity / 8 - blocks;
        // Chooses the size of the chunks in which records are downloaded: small enough that many readers fit in the cache,
        // and large enough to amortize a request's latency and to save file descriptors.
        let chunk = (capacity / 64).clamp(256 * KIB, 4 * MIB).max((capacity / 256).min(8 * MIB));
        let chunk = chunk.max(records / (2 * quarter as u64));
        [
            shape(blocks, quarter, BLOCK_BYTES),
            shape(capacity / 8, quarter, u64::from(u32::MAX)),
            shape(records, 2 * quarter, chunk.min(64 * MIB).next_multiple_of(64 * KIB)),
        ]
    }
}
