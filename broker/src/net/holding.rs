//! The budgets that a connection can hold while it waits for its peer.

use crate::plan::Budgets;

/// Which budget a connection holds bytes of while it waits for its peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub(crate) enum Holding {
    /// A batch that is being received.
    Receive = 0,
    /// A control frame that is being received.
    Control = 1,
    /// The headers of a fetch response of few partitions.
    Fetch = 2,
    /// A Produce request that is being streamed and is between two of its batches.
    Stream = 3,
    /// A response that is being sent.
    Replies = 4,
    /// The headers of a fetch response of many partitions.
    LargeFetch = 5,
    /// A follower's request, or the response to it.
    Replication = 16,
    /// The partition responses of a produce request that is being received.
    ProduceResponses = 6,
    /// Spool space for a batch that is being received.
    Spool = 7,
    /// Files of the remote cache in a fetch response that is being sent.
    RemoteCache = 12,
    /// Delayed produce responses, of which the first is being sent.
    Acks = 20,
}

impl Holding {
    /// The kinds that other requests wait for, each with the name of its budget.
    pub(crate) fn contended(budgets: &Budgets) -> Vec<(Holding, &str)> {
        let all = [
            (Holding::Receive, &budgets.receive),
            (Holding::Control, &budgets.control),
            (Holding::Fetch, &budgets.fetch),
            (Holding::Stream, &budgets.streams),
            (Holding::Acks, &budgets.streams),
            (Holding::Replies, &budgets.replies),
            (Holding::LargeFetch, &budgets.large_fetch),
            (Holding::ProduceResponses, &budgets.replies),
        ];
        all.into_iter()
            .filter(|(_, budget)| budget.is_contended())
            .map(|(kind, budget)| (kind, budget.name()))
            .collect()
    }
}

impl From<Holding> for u32 {
    fn from(holding: Holding) -> u32 {
        1 << holding as u32
    }
}
