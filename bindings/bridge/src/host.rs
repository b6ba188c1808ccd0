//! Turns the consumer group's callbacks, such as rebalance notifications and assignor calls, into events for the
//! application's thread.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use weir_client::embed::{Assignments, Host};
use weir_client::{ConsumerHandle, RebalanceListener};

use crate::commits::Commits;
use crate::events::Events;
use crate::{Answer, ClusterInfo, Dialect, Event, GroupMember, Offsets, TopicPartition};

type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Whether each topic of the cluster matches the binding's pattern.
type Verdicts = Arc<Mutex<BTreeMap<Arc<str>, bool>>>;

#[derive(Clone)]
pub(crate) struct Relay {
    pub(crate) dialect: Dialect,
    pub(crate) events: Arc<Events>,
    pub(crate) commits: Arc<Commits>,
    pub(crate) rebalances: Arc<AtomicU64>,
    /// Which topics match the current subscription pattern. Each pattern has its own map, so a late response about a former
    /// pattern does not affect this one.
    verdicts: Arc<Mutex<Verdicts>>,
}

impl Relay {
    pub(crate) fn new(dialect: Dialect, reports_auto_commits: bool) -> Self {
        let events = Arc::new(Events::default());
        let commits = Arc::new(Commits::new(dialect, events.clone(), reports_auto_commits));
        Self { dialect, events, commits, rebalances: Arc::default(), verdicts: Arc::default() }
    }

    pub(crate) fn forget_pattern(&self) {
        *self.verdicts.lock() = Verdicts::default();
    }

    fn ask<T: 'static>(
        &self,
        event: impl FnOnce(u64) -> Event + Send + 'static,
        read: fn(Answer) -> T,
    ) -> Boxed<T> {
        let events = self.events.clone();
        Box::pin(async move { read(events.ask(event).await) })
    }

    /// Flushes the commits before partitions are given up. A commit that was sent later could overwrite the
    /// commit of their next owner.
    async fn give_up(&self, consumer: &ConsumerHandle, partitions: &[TopicPartition]) {
        self.commits.flush().await;
        if self.dialect == Dialect::Java {
            let _ = consumer.resume(partitions);
        }
    }
}

impl RebalanceListener for Relay {
    async fn assigned(&self, _: &ConsumerHandle, partitions: &[TopicPartition]) {
        self.rebalances.fetch_add(1, Ordering::Relaxed);
        self.events.ask(|id| Event::Assigned { id, partitions: partitions.to_vec() }).await;
    }

    async fn revoked(&self, consumer: &ConsumerHandle, partitions: &[TopicPartition]) {
        self.events.ask(|id| Event::Revoked { id, partitions: partitions.to_vec() }).await;
        self.give_up(consumer, partitions).await;
    }

    async fn lost(&self, consumer: &ConsumerHandle, partitions: &[TopicPartition]) {
        self.events.ask(|id| Event::Lost { id, partitions: partitions.to_vec() }).await;
        self.give_up(consumer, partitions).await;
    }
}

impl Host for Relay {
    fn match_topics(&self, topics: Vec<(Arc<str>, bool)>) -> Boxed<Vec<Arc<str>>> {
        let (events, verdicts) = (self.events.clone(), self.verdicts.lock().clone());
        Box::pin(async move {
            let former = verdicts.lock().clone();
            let (known, new): (Vec<_>, Vec<_>) =
                topics.into_iter().partition(|(name, _)| former.contains_key(name));
            let mut current: BTreeMap<_, _> =
                known.into_iter().map(|(name, _)| (name.clone(), former[&name])).collect();
            if !new.is_empty()
                && let Answer::Topics(matches) =
                    events.ask(|id| Event::MatchTopics { id, topics: new.clone() }).await
            {
                current.extend(new.into_iter().map(|(name, _)| (name, false)));
                for name in matches {
                    current.entry(name.into()).and_modify(|is_match| *is_match = true);
                }
            }
            let matches =
                current.iter().filter(|(_, is_match)| **is_match).map(|(name, _)| name.clone()).collect();
            *verdicts.lock() = current;
            matches
        })
    }

    fn subscriptions(
        &self,
        topics: Vec<Arc<str>>,
        owned: Vec<TopicPartition>,
        generation: i32,
    ) -> Boxed<Option<Vec<Vec<u8>>>> {
        self.ask(
            move |id| Event::Join { id, topics, owned, generation },
            |answer| {
                if let Answer::Subscriptions(subscriptions) = answer { Some(subscriptions) } else { None }
            },
        )
    }

    fn assign(
        &self,
        assignor: String,
        members: Vec<GroupMember>,
        cluster: ClusterInfo,
    ) -> Boxed<Option<Assignments>> {
        self.ask(
            move |id| Event::Assign { id, assignor, members, cluster },
            |answer| if let Answer::Assignments(assignments) = answer { Some(assignments) } else { None },
        )
    }

    fn on_assignment(&self, assignor: String, assignment: Vec<u8>) -> Boxed<()> {
        self.ask(move |id| Event::Assignment { id, assignor, assignment }, drop)
    }

    fn auto_committed(&self, offsets: Offsets, error: Option<weir_client::Error>) {
        self.commits.succeeded.fetch_add(u64::from(error.is_none()), Ordering::Relaxed);
        self.commits.report_automatic(offsets, error.map(Into::into));
    }
}
