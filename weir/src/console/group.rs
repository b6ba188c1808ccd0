//! `weir consume` in a group: it commits what its reader has taken, periodically and whenever it gives up partitions.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use weir_client::{ConsumerHandle, Offsets, RebalanceListener, TopicPartition};

use super::printer::Printer;
use crate::commands::connection::warn;

/// How long a rebalance or the exit waits for the reader to take the records that were begun. Those that it takes later are
/// printed again.
const WRITE_GRACE: Duration = Duration::from_secs(1);

/// Whether and how often the console consumer commits offsets, according to its properties.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GroupOptions {
    pub(crate) commits: bool,
    pub(crate) commit_interval: Duration,
}

/// The consumer's rebalance listener.
#[derive(Clone)]
pub(super) struct Member {
    options: GroupOptions,
    printer: Printer,
    is_assigned: Arc<AtomicBool>,
    /// Why the commit of the latest revocation failed.
    failure: Arc<Mutex<Option<String>>>,
}

impl Member {
    pub(super) fn new(options: GroupOptions, printer: Printer) -> Self {
        Self { options, printer, is_assigned: Arc::default(), failure: Arc::default() }
    }

    /// Whether the consumer has its partitions. This is false before the first assignment and during a rebalance.
    pub(super) fn is_assigned(&self) -> bool {
        self.is_assigned.load(Ordering::Relaxed)
    }

    pub(super) fn take_failure(&self) -> Option<String> {
        self.failure.lock().take()
    }

    pub(super) async fn commit_periodically(self, consumer: ConsumerHandle) {
        if !self.options.commits {
            return;
        }
        let mut committed = Offsets::new();
        loop {
            tokio::time::sleep(self.options.commit_interval.max(Duration::from_millis(10))).await;
            let written = self.printer.written(consumer.positions());
            if written != committed {
                match consumer.commit_offsets(&written).await {
                    Ok(()) => committed = written,
                    // Ignore a failed commit during a rebalance, because revoking the partitions commits their offsets.
                    Err(_) if !self.is_assigned() => {}
                    Err(error) => warn(&error.to_string()),
                }
            }
        }
    }

    async fn give_up(&self, consumer: &ConsumerHandle, partitions: &[TopicPartition]) {
        self.is_assigned.store(false, Ordering::Relaxed);
        // A seek fails only for a partition that is no longer assigned, and so has no position to commit.
        self.printer
            .revoke(partitions, WRITE_GRACE, |partition, offset| drop(consumer.seek(partition, offset)))
            .await;
    }
}

impl RebalanceListener for Member {
    async fn assigned(&self, _: &ConsumerHandle, _: &[TopicPartition]) {
        self.is_assigned.store(true, Ordering::Relaxed);
    }

    async fn revoked(&self, consumer: &ConsumerHandle, partitions: &[TopicPartition]) {
        self.give_up(consumer, partitions).await;
        let written = self.printer.written(consumer.positions());
        if self.options.commits
            && let Err(error) = consumer.commit_offsets(&written).await
        {
            *self.failure.lock() = Some(format!("{error}; the group will read some records again"));
        }
    }

    async fn lost(&self, consumer: &ConsumerHandle, partitions: &[TopicPartition]) {
        self.give_up(consumer, partitions).await;
        if self.options.commits {
            *self.failure.lock() = Some(
                "partitions were lost before a commit; the group may read some records again".to_owned(),
            );
        }
    }
}
