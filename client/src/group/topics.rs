//! Resolves the subscription against the cluster's metadata, and watches the topics for changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::time::{Instant, sleep_until};
use weir_protocol::wire::Uuid;

use super::shared::Shared;
use super::subscription::{Selector, Topics};
use crate::cluster::{Backoff, Metadata, deadline};
use crate::handling::Response;
use crate::{Error, ErrorCode, Result};

/// The number of partitions of each topic that exists.
pub(super) type PartitionCounts = BTreeMap<Arc<str>, usize>;

pub(super) struct TopicWatch {
    shared: Arc<Shared>,
    /// The consumer's subscription from which the topics in `subscribed` were last resolved.
    selector: Option<Selector>,
    pub(super) subscribed: Topics,
    /// The topics of all members, while this one is the leader of a classic group.
    pub(super) watched: Topics,
    pub(super) counts: PartitionCounts,
    pub(super) names: BTreeMap<Uuid, Arc<str>>,
    /// The errors of subscribed topics that were logged or reported.
    reported: BTreeMap<Arc<str>, ErrorCode>,
    next_match: Instant,
    next_load: Instant,
    backoff: Backoff,
}

impl TopicWatch {
    pub(super) fn new(shared: &Arc<Shared>) -> Self {
        Self {
            shared: shared.clone(),
            selector: None,
            subscribed: Topics::new(),
            watched: Topics::new(),
            counts: PartitionCounts::new(),
            names: BTreeMap::new(),
            reported: BTreeMap::new(),
            next_match: Instant::now(),
            next_load: Instant::now(),
            backoff: Backoff::new(shared.cluster.config()),
        }
    }

    /// Applies the application's current subscription. If that is a pattern, it is matched again.
    pub(super) async fn resolve(&mut self) -> Result<()> {
        self.next_match = Instant::now();
        self.load().await
    }

    /// Waits until the subscription changes or a metadata refresh is due, and then reloads the topics' metadata.
    /// Cancel-safe.
    pub(super) async fn tick(&mut self) {
        loop {
            let resubscribed =
                self.shared.until(|intent| intent.selector.is_some() && intent.selector != self.selector);
            tokio::select! {
                () = resubscribed => {}
                () = sleep_until(self.next_load) => self.shared.cluster.doubt_metadata(),
            }
            match self.load().await {
                Ok(()) => return,
                Err(error) if error.is_retriable() => {
                    tracing::debug!(%error, "could not load the subscribed topics")
                }
                Err(error) => self.shared.report_failure(error),
            }
            self.backoff.wait().await;
        }
    }

    /// Brings the next metadata reload forward, to after one backoff delay.
    pub(super) fn hurry(&mut self) {
        self.next_load = self.next_load.min(deadline(self.backoff.next_delay()));
    }

    /// Reloads the metadata of the subscribed topics, and of those that this member watches as the group's leader.
    /// Cancel-safe.
    pub(super) async fn load(&mut self) -> Result<()> {
        let shared = self.shared.clone();
        let Some(selector) = shared.intent.borrow().selector.clone().or_else(|| self.selector.clone()) else {
            // The application unsubscribed before the first metadata load. Wait forever, because the unsubscribe is about to
            // cancel the caller.
            return std::future::pending().await;
        };
        let (cluster, config) = (&shared.cluster, shared.cluster.config());
        let max_age = config.metadata_max_age.max(config.retry_backoff);
        let is_due = self.next_match <= Instant::now() || self.selector.as_ref() != Some(&selector);
        let (subscribed, ours) = match &selector {
            Selector::Topics(topics) => {
                (topics.clone(), cluster.refresh(topics, shared.settings.auto_create_topics).await?)
            }
            Selector::Pattern(regex) if is_due => {
                let all = cluster.refresh_all().await?;
                let matches = (all.topics.iter())
                    .filter(|(name, topic)| !topic.is_internal && regex.is_match(name))
                    .map(|(name, _)| name.clone());
                (matches.collect(), all)
            }
            Selector::Matched(_) if is_due => {
                let all = cluster.refresh_all().await?;
                let names = (all.topics.iter())
                    .filter(|(_, topic)| topic.error != ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
                    .map(|(name, topic)| (name.clone(), topic.is_internal));
                let matches = match &shared.settings.hosting {
                    Some(hosting) => hosting.host.match_topics(names.collect()).await,
                    None => Vec::new(),
                };
                (matches.into_iter().collect(), all)
            }
            Selector::Pattern(_) | Selector::Matched(_) => {
                (self.subscribed.clone(), cluster.refresh(&self.subscribed, false).await?)
            }
        };
        let others = &self.watched - &subscribed;
        let theirs = if others.is_empty() { ours.clone() } else { cluster.refresh(&others, false).await? };

        self.counts.clear();
        self.names.clear();
        self.record(&subscribed, &ours);
        self.record(&others, &theirs);
        self.report_errors(&subscribed, &ours);
        if is_due {
            self.next_match = deadline(max_age);
        }
        self.next_load = self.next_match;
        if self.counts.len() < subscribed.len() + others.len() {
            self.hurry();
        } else if is_due {
            self.backoff.reset();
        }
        if *shared.membership.borrow().topics != subscribed {
            shared.membership.send_modify(|membership| membership.topics = Arc::new(subscribed.clone()));
        }
        if self.selector.as_ref() != Some(&selector) {
            *shared.first_topics.lock() = Some(self.counts.keys().cloned().collect());
        }
        (self.selector, self.subscribed) = (Some(selector), subscribed);
        Ok(())
    }

    fn record(&mut self, names: &Topics, metadata: &Metadata) {
        for name in names {
            if let Some(topic) = metadata.topics.get(name).filter(|topic| !topic.partitions.is_empty()) {
                self.counts.insert(name.clone(), topic.partitions.len());
                self.names.insert(topic.id, name.clone());
            }
        }
    }

    fn report_errors(&mut self, subscribed: &Topics, metadata: &Metadata) {
        let reported = std::mem::take(&mut self.reported);
        for name in subscribed {
            let code = metadata.topics.get(name).map(|topic| topic.error);
            let Some(code) = code.filter(|code| !code.is_ok()) else { continue };
            self.reported.insert(name.clone(), code);
            let error = Error::broker(format!("subscribing to {name:?}"), code, None).about(name);
            let error = self.shared.cluster.interpret(Response::MetadataTopic, error);
            if reported.get(name) == Some(&code) && (error.is_retriable() || !self.shared.follows_java()) {
                continue;
            }
            if error.is_retriable() {
                tracing::warn!(topic = ?name, %code, "waiting for a subscribed topic to become available");
            } else {
                self.shared.member.report(error);
            }
        }
    }
}
