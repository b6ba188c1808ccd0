//! The measured load of a broker's pools of threads, and the number of threads that this load needs.

use super::facts::{Facts, Proof};
use crate::evidence::{Metric, Series};

/// Each pool's setting, Kafka's default for it, and the metric of its idle ratio.
pub(crate) const POOLS: [(&str, u64, Metric); 3] = [
    ("num.network.threads", 3, Metric::NetworkProcessorIdle),
    ("num.io.threads", 8, Metric::RequestHandlerIdle),
    ("remote.log.reader.threads", 10, Metric::RemoteReaderIdle),
];

/// The highest load of a pool over all samples.
#[derive(Debug)]
pub(crate) struct Load {
    pub(crate) idle_percent: u64,
    /// The reads that waited for a remote log reader.
    queued: u64,
    pub(crate) proofs: Vec<Proof>,
    default_threads: u64,
}

impl Load {
    /// The load of the pool that `setting` sizes, if the metrics have its idle ratio.
    pub(crate) fn of(facts: &Facts<'_>, setting: &str) -> Option<Self> {
        let (_, default_threads, idle) = POOLS.into_iter().find(|(name, ..)| *name == setting)?;
        let (file, series) = all(facts, idle).min_by(|one, other| one.1.min.total_cmp(&other.1.min))?;
        let (queued, proof) = Self::queue(facts).filter(|_| idle == Metric::RemoteReaderIdle).unzip();
        let least = facts.proof(file, series.first.1, format!("{idle:?} ≥ {}", series.min));
        Some(Self {
            // The small addend keeps a ratio such as 0.29 from being rounded down to 28 %.
            idle_percent: (series.min.clamp(0.0, 1.0) * 100.0 + 1e-6) as u64,
            queued: queued.unwrap_or(0),
            proofs: [least].into_iter().chain(proof).collect(),
            default_threads,
        })
    }

    /// The most reads that waited for a remote log reader.
    pub(crate) fn queue(facts: &Facts<'_>) -> Option<(u64, Proof)> {
        let sizes = all(facts, Metric::RemoteReaderQueueSize)
            .map(|(file, series)| (series.max.0 as u64, file, series.max.1));
        let (size, file, line) = sizes.max()?;
        Some((size, facts.proof(file, line, format!("RemoteReaderQueueSize = {size}"))))
    }

    /// The threads that would be half idle under the load that `threads` have now, and at least Kafka's default.
    pub(crate) fn needed_threads(&self, threads: u64) -> u64 {
        let busy = threads.saturating_mul(100 - self.idle_percent).div_ceil(100).saturating_add(self.queued);
        busy.saturating_mul(2).max(self.default_threads)
    }
}

/// Every series of a metric, with the index of its file.
fn all<'a>(facts: &Facts<'a>, metric: Metric) -> impl Iterator<Item = (usize, &'a Series)> {
    facts
        .evidence
        .metrics
        .iter()
        .flat_map(move |found| found.value.all(metric).map(|(_, series)| (found.file, series)))
}
