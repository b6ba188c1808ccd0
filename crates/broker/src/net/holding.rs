//! Identifies the memory budgets from which a connection can hold memory while it waits for its peer.

use crate::plan::Budgets;

/// The purpose for which a connection holds budgeted memory while it waits for its peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub(crate) enum Holding {
    /// The connection holds memory for a produced batch that is being received.
    Receive = 0,
    /// The connection holds memory for a request other than Produce that is being received.
    Control = 1,
    /// The connection holds memory for the headers of a Fetch response with few partitions.
    Fetch = 2,
    /// The connection holds memory for a streamed Produce request that is between two of its batches.
    Stream = 3,
    /// The connection holds memory for a response that is being sent.
    Replies = 4,
    /// The connection holds memory for the headers of a Fetch response with many partitions.
    LargeFetch = 5,
    /// The connection holds memory for a follower's request, or for the response to it.
    Replication = 16,
    /// The connection holds memory for the partition results of a Produce request that is still being received.
    ProduceResponses = 6,
    /// The connection holds spool file space for a batch that is being received.
    Spool = 7,
    /// The connection holds cached files of remote segments for a Fetch response that is being sent.
    RemoteCache = 12,
    /// The connection holds memory for its delayed Produce responses while it sends the first of them.
    Acks = 20,
}

impl Holding {
    /// Returns the purposes for which connections hold memory whose budget other requests are waiting for, each with that
    /// budget's name.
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
