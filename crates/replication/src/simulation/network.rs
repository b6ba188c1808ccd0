//! Messages, and a network that delays, reorders, loses and duplicates them.

use std::collections::BTreeMap;

use fastrand::Rng;
use weir_protocol::messages::ErrorCode;

use super::controller::Image;
use crate::EpochEnd;
use crate::leader::{Position, Proposal};

#[derive(Clone, Copy, Debug)]
pub(super) struct Fetch {
    pub(super) position: Position,
    pub(super) leader_epoch: i32,
    pub(super) last_fetched_epoch: Option<i32>,
}

#[derive(Clone, Debug)]
pub(super) enum Fetched {
    Records {
        bytes: Vec<u8>,
        high_watermark: i64,
        log_start: i64,
    },
    /// The records that arrived before the connection broke.
    Broken(Vec<u8>),
    Diverging(EpochEnd),
    /// The leader's offsets, for a ListOffsets request or a fetch that is out of range.
    Offsets {
        log_start: i64,
        log_end: i64,
    },
}

/// A message between simulated nodes. If its first field is a `u64`, that is a correlation id.
#[derive(Clone, Debug)]
pub(super) enum Message {
    Heartbeat {
        incarnation: u32,
        /// The broker epoch in the clean-shutdown marker that the startup found.
        clean_epoch: Option<i64>,
    },
    Metadata {
        incarnation: u32,
        broker_epoch: i64,
        image: Image,
    },
    Fetch(u64, Fetch),
    /// A ListOffsets request, with the sender's leader epoch.
    ListOffsets(u64, i32),
    Fetched(u64, Result<Fetched, ErrorCode>),
    /// An AlterPartition request, with the sender's broker epoch.
    Alter(u64, i64, Proposal),
    Altered(u64, Result<Image, ErrorCode>),
}

#[derive(Debug)]
pub(super) struct Envelope {
    pub(super) from: i32,
    pub(super) to: i32,
    pub(super) message: Message,
}

#[derive(Debug, Default)]
pub(super) struct Network {
    /// The messages that are in transit, keyed by their arrival time.
    in_transit: BTreeMap<i64, Vec<Envelope>>,
    /// For each cut link from one node to another, the time until which it drops all messages.
    cuts: BTreeMap<(i32, i32), i64>,
    /// The chance, in percent, of each message fault: a loss, a duplicate and a long delay.
    pub(super) fault_percent: u32,
    /// Whether the connection breaks within a Fetch response, with the same chance.
    pub(super) breaks_responses: bool,
}

impl Network {
    pub(super) fn cut(&mut self, from: i32, to: i32, until_ms: i64) {
        self.cuts.insert((from, to), until_ms);
    }

    pub(super) fn send(&mut self, rng: &mut Rng, from: i32, to: i32, mut message: Message, now_ms: i64) {
        let [is_lost, is_doubled, is_slow, is_broken] = [(); 4].map(|()| rng.u32(..100) < self.fault_percent);
        if is_lost || self.cuts.get(&(from, to)).is_some_and(|until_ms| now_ms < *until_ms) {
            return;
        }
        if let Message::Fetched(id, Ok(Fetched::Records { bytes, .. })) = &message
            && is_broken
            && self.breaks_responses
        {
            message = Message::Fetched(*id, Ok(Fetched::Broken(bytes[..rng.usize(..=bytes.len())].to_vec())));
        }
        if is_doubled {
            self.in_transit.entry(now_ms + rng.i64(1..300)).or_default().push(Envelope {
                from,
                to,
                message: message.clone(),
            });
        }
        let delay_ms = rng.i64(1..if is_slow { 60 } else { 4 });
        self.in_transit.entry(now_ms + delay_ms).or_default().push(Envelope { from, to, message });
    }

    pub(super) fn arrivals(&mut self, now_ms: i64) -> Vec<Envelope> {
        self.in_transit.remove(&now_ms).unwrap_or_default()
    }
}
