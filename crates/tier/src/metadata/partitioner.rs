//! Which partition of `__remote_log_metadata` holds the records of a user partition.

use weir_protocol::java::murmur2;

use super::PartitionId;

/// Chooses which of the `count` partitions of the remote log metadata topic holds the records for `id`, as Kafka's
/// `RemoteLogMetadataTopicPartitioner` does.
pub fn metadata_partition(id: &PartitionId, count: i32) -> i32 {
    let bits = u128::from_be_bytes(id.topic_id.0);
    let of_long = |long: u64| (long ^ long >> 32) as u32;
    // Java's Objects.hash(leastSignificantBits, mostSignificantBits, partition).
    let hash = [of_long(bits as u64), of_long((bits >> 64) as u64), id.partition as u32]
        .into_iter()
        .fold(1_u32, |hash, part| hash.wrapping_mul(31).wrapping_add(part));
    (murmur2(&hash.to_be_bytes()) & 0x7fff_ffff) as i32 % count.max(1)
}
