//! Calls that have a result for each of their items, such as each partition. A retry repeats only the items without a final
//! result, and a timeout keeps the results that have arrived.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use parking_lot::Mutex;
use weir_protocol::messages::ErrorCode;

use super::Admin;
use crate::cluster::{Address, CoordinatorKind, Metadata, retry};
use crate::{Error, Result, TopicPartition};

/// The result of each partition.
pub(super) type ByPartition<T> = BTreeMap<TopicPartition, Result<T>>;

/// The latest result of each item of a call, or `None` before its first one.
pub(super) struct Outcomes<K, T> {
    latest: Mutex<BTreeMap<K, Option<Result<T>>>>,
    /// Codes that are not retried, although the protocol calls them retriable.
    final_codes: &'static [ErrorCode],
}

impl<K: Ord + Clone, T> Outcomes<K, T> {
    pub(super) fn new(items: impl IntoIterator<Item = K>, final_codes: &'static [ErrorCode]) -> Self {
        Self { latest: Mutex::new(items.into_iter().map(|item| (item, None)).collect()), final_codes }
    }

    /// Records the results of one request for `items`, which are in the same order, or the failure of the whole request.
    pub(super) fn record(&self, items: &[K], results: Result<Vec<Result<T>>>) {
        let results = results.unwrap_or_else(|error| items.iter().map(|_| Err(error.clone())).collect());
        self.latest.lock().extend(items.iter().cloned().zip(results.into_iter().map(Some)));
    }

    fn is_final(&self, outcome: &Result<T>) -> bool {
        let is_final_code = |code| self.final_codes.contains(&code);
        outcome
            .as_ref()
            .err()
            .is_none_or(|error| !error.is_retriable() || error.code().is_some_and(is_final_code))
    }

    fn pending(&self) -> Vec<K> {
        let latest = self.latest.lock();
        let pending =
            latest.iter().filter(|(_, outcome)| !outcome.as_ref().is_some_and(|it| self.is_final(it)));
        pending.map(|(item, _)| item.clone()).collect()
    }

    /// Repeats `attempt`, which records its results, with the pending items. `operation` names the work on an item in its
    /// timeout error.
    pub(super) async fn complete<F: Future<Output = ()>>(
        &self,
        admin: &Admin,
        operation: impl Fn(&K) -> String,
        attempt: impl Fn(Vec<K>) -> F,
    ) -> BTreeMap<K, Result<T>> {
        let config = admin.cluster.config();
        let timeout = |operation: String, last| Error::timeout(operation, config.api_timeout, last);
        let round = || async {
            if let pending @ [_, ..] = &self.pending()[..] {
                attempt(pending.to_vec()).await;
            }
            // Any retriable error asks for another round. Each item gets its own error below.
            if self.pending().is_empty() { Ok(()) } else { Err(timeout(String::new(), None)) }
        };
        let _ = retry(&admin.cluster, "some items of a call", round).await;
        let latest = std::mem::take(&mut *self.latest.lock());
        let conclude = |(item, outcome): (K, Option<Result<T>>)| {
            let outcome = match outcome {
                Some(outcome) if self.is_final(&outcome) => outcome,
                outcome => Err(timeout(operation(&item), outcome.and_then(Result::err))),
            };
            (item, outcome)
        };
        latest.into_iter().map(conclude).collect()
    }
}

impl Admin {
    /// Runs `attempt` at each leader of `partitions` with the partitions that it leads, whose results it returns in order. The
    /// outer error means that no attempt was made.
    pub(super) async fn at_leaders<T, F: Future<Output = Result<Vec<Result<T>>>>>(
        &self,
        operation: &str,
        partitions: &[TopicPartition],
        attempt: impl Fn(Address, Vec<TopicPartition>, Arc<Metadata>) -> F,
    ) -> Result<ByPartition<T>> {
        self.require_partitions(partitions.iter().collect()).await?;
        self.forget_topics();
        let (outcomes, attempt) = (&Outcomes::new(partitions.iter().cloned(), &[]), &attempt);
        let round = |pending: Vec<TopicPartition>| async move {
            let topics: BTreeSet<_> = pending.iter().map(|partition| partition.topic.clone()).collect();
            let metadata = &match self.cluster.refresh(&topics, false).await {
                Ok(metadata) => metadata,
                Err(error) => return outcomes.record(&pending, Err(error)),
            };
            let mut by_leader: BTreeMap<Address, Vec<_>> = BTreeMap::new();
            for partition in pending {
                match metadata.leader(&partition) {
                    Ok((_, leader)) => by_leader.entry(leader.clone()).or_default().push(partition),
                    Err(error) => outcomes.record(&[partition], Err(error)),
                }
            }
            join_all(by_leader.into_iter().map(|(leader, led)| async move {
                outcomes.record(&led, attempt(leader, led.clone(), metadata.clone()).await);
            }))
            .await;
        };
        Ok(outcomes.complete(self, |partition| format!("{operation} in {partition}"), round).await)
    }

    /// As [`Self::at_leaders`], at a group's coordinator. A missing topic is not retried.
    pub(super) async fn at_coordinator_by_partition<T, F: Future<Output = Result<Vec<Result<T>>>>>(
        &self,
        group_id: &str,
        operation: &str,
        partitions: &[TopicPartition],
        attempt: impl Fn(Address, Vec<TopicPartition>) -> F,
    ) -> ByPartition<T> {
        let outcomes = &Outcomes::new(partitions.iter().cloned(), &[ErrorCode::UNKNOWN_TOPIC_OR_PARTITION]);
        let attempt = &attempt;
        let round = |pending: Vec<TopicPartition>| async move {
            let results = match self.cluster.find_coordinator(CoordinatorKind::Group, group_id).await {
                Ok(coordinator) => attempt(coordinator, pending.clone()).await,
                Err(error) => Err(error),
            };
            outcomes.record(&pending, results);
        };
        outcomes.complete(self, |partition| format!("{operation} in {partition}"), round).await
    }
}

/// Finds each of `partitions` among a response's `entries`, and passes its entry to `result` with the context for an error. A
/// partition without an entry gets an error.
pub(super) fn in_order<'a, E, T>(
    operation: &str,
    partitions: &[TopicPartition],
    entries: impl IntoIterator<Item = (&'a String, i32, E)>,
    result: impl Fn(&str, &TopicPartition, &E) -> Result<T>,
) -> Vec<Result<T>> {
    let found: BTreeMap<_, _> =
        entries.into_iter().map(|(topic, index, it)| ((&**topic, index), it)).collect();
    let result = |partition: &TopicPartition| {
        let context = format!("{operation} in {partition}");
        result(
            &context,
            partition,
            super::entry(&context, found.get(&(&*partition.topic, partition.partition)))?,
        )
    };
    partitions.iter().map(result).collect()
}

/// The values of all partitions, or the first error.
pub(super) fn all<T>(outcomes: ByPartition<T>) -> Result<BTreeMap<TopicPartition, T>> {
    outcomes.into_iter().map(|(partition, outcome)| Ok((partition, outcome?))).collect()
}
