//! The partition of a key, as the default partitioners of Java and librdkafka compute it.

use weir_protocol::java::murmur2;

use crate::config::{Value, one_of};

/// How a key selects a partition. Records without a key are spread over all partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Partitioner {
    /// Java's default (`murmur2_random`).
    Murmur2,
    /// librdkafka's default (`consistent_random`): the key's CRC-32. An empty key counts as none.
    Crc32,
}

impl Value for Partitioner {
    fn parse(text: &str) -> Result<Self, String> {
        one_of(text, &[("murmur2_random", Self::Murmur2), ("consistent_random", Self::Crc32)])
    }
}

impl Partitioner {
    /// Returns the record's key if this partitioner uses it to choose the partition, or `None` if the record counts as
    /// having no key.
    pub(super) fn effective_key(self, key: Option<&[u8]>) -> Option<&[u8]> {
        key.filter(|key| self == Self::Murmur2 || !key.is_empty())
    }

    /// The partition for `key`. `partitions` must not be 0.
    pub(super) fn partition_of(self, key: &[u8], partitions: usize) -> usize {
        match self {
            Self::Murmur2 => partition_of(key, partitions),
            Self::Crc32 => {
                (crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32IsoHdlc, key) % partitions as u64) as usize
            }
        }
    }
}

fn partition_of(key: &[u8], partitions: usize) -> usize {
    ((murmur2(key) & 0x7fff_ffff) % partitions as u32) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_and_partitions_equal_those_of_java() {
        // The expected values are `Utils.murmur2(key)` and `Utils.toPositive(hash) % 12` as kafka-clients 4.4.0 computes
        // them.
        for (key, hash, partition) in [
            ("", 275_646_681, 9),
            ("a", -1_563_381_124, 4),
            ("21", -973_932_308, 0),
            ("abc", 479_470_107, 3),
            ("kafka", -798_503_068, 4),
            ("foobar", -790_332_482, 6),
            ("a-little-bit-long-string", -985_981_536, 8),
            ("é€", 1_912_689_889, 1),
            ("日本語ÿ", -1_133_618_086, 10),
        ] {
            assert_eq!(murmur2(key.as_bytes()) as i32, hash, "{key}");
            assert_eq!(partition_of(key.as_bytes(), 12), partition, "{key}");
        }
    }
}
