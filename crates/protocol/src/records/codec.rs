//! Kafka's compression codecs by id and name, and the limits on decompression.

use std::fmt;
use std::str::FromStr;

use super::BatchError;

/// The compression codec in bits 0-2 of a batch's attributes. Kafka calls it the compression type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Codec {
    /// The records are not compressed.
    #[default]
    None,
    /// Gzip (RFC 1952).
    Gzip,
    /// Snappy, raw or in the blocks of the xerial framing.
    Snappy,
    /// LZ4 frames with independent blocks.
    Lz4,
    /// Zstandard (KIP-110).
    Zstd,
}

impl Codec {
    /// All codecs, by id.
    pub const ALL: [Self; 5] = [Self::None, Self::Gzip, Self::Snappy, Self::Lz4, Self::Zstd];

    /// The number that identifies this codec in a record batch's attributes.
    #[must_use]
    pub fn id(self) -> u8 {
        match self {
            Self::None => 0,
            Self::Gzip => 1,
            Self::Snappy => 2,
            Self::Lz4 => 3,
            Self::Zstd => 4,
        }
    }

    /// The codec of an id.
    ///
    /// # Errors
    /// [`BatchError::UnknownCompression`] above 4.
    pub fn from_id(id: u8) -> Result<Self, BatchError> {
        Self::ALL.get(usize::from(id)).copied().ok_or(BatchError::UnknownCompression { id })
    }

    /// Kafka's name for the codec, as in `compression.type`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Gzip => "gzip",
            Self::Snappy => "snappy",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        }
    }
}

impl fmt::Display for Codec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Codec {
    type Err = UnknownCodecName;

    /// Parses Kafka's names; `uncompressed` (a value of `compression.type`) is [`Codec::None`].
    fn from_str(name: &str) -> Result<Self, Self::Err> {
        if name == "uncompressed" {
            return Ok(Self::None);
        }
        Self::ALL
            .into_iter()
            .find(|codec| codec.name() == name)
            .ok_or_else(|| UnknownCodecName(name.to_owned()))
    }
}

/// The name is not one of Kafka's codecs.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown compression codec {0:?}; use none, gzip, snappy, lz4 or zstd")]
pub struct UnknownCodecName(pub String);

/// A codec with its level, for writing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Compression {
    /// The compression codec to write with.
    pub codec: Codec,
    /// The compression level: 0-9 for gzip, -131072..=22 for zstd (whose match search is limited to bound memory); other
    /// codecs ignore it. `None` selects the codec's default (gzip 6, zstd 3).
    pub level: Option<i32>,
}

impl From<Codec> for Compression {
    fn from(codec: Codec) -> Self {
        Self { codec, level: None }
    }
}

/// Limits on decompressing a batch. The defaults accept any client's default settings, and zstd levels up to 19 as
/// well.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InflateLimits {
    /// The most decompressed bytes of one batch. They are streamed, so this bounds time, not memory.
    pub max_inflated_bytes: u64,
    /// How far back a zstd match may reach, as the exponent of a power of two, 10 to 27. A frame may declare a larger
    /// window as long as it does not use it. Levels up to 9 use at most 22, level 19 uses 23, level 22 uses 27.
    pub max_zstd_window_log: u32,
    /// How far back a snappy copy may reach. Blocks up to this size are held as a whole, larger ones need half as
    /// much again. No encoder we know of reaches back more than 4 MiB.
    pub max_snappy_history_bytes: usize,
}

impl Default for InflateLimits {
    /// The default limits: 256 MiB of decompressed data per batch, an 8 MiB zstd window and 4 MiB of snappy history.
    fn default() -> Self {
        Self { max_inflated_bytes: 256 << 20, max_zstd_window_log: 23, max_snappy_history_bytes: 4 << 20 }
    }
}
