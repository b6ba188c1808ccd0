//! The rules of Kafka's partition replication. Time, offsets and the state of other brokers are arguments.
//!
//! [`leader`] is the state machine of a partition's leader, and [`follower`] has the decisions of a replica fetcher.
//! Together they keep one invariant: every replica that the controller may elect has every record below the high
//! watermark.

pub mod fetch_offset;
pub mod follower;
pub mod leader;
#[cfg(test)]
mod simulation;

/// Where a leader epoch ends in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochEnd {
    /// The log's largest leader epoch that is not above the requested epoch, or -1 if unknown.
    pub epoch: i32,
    /// The offset at which `epoch` ends, which is the start offset of the next leader epoch or the log end offset. It is -1
    /// if unknown.
    pub end_offset: i64,
}
