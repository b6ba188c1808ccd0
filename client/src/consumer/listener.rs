//! Rebalance callbacks.

use std::fmt;

use futures_util::future::BoxFuture;

use super::handle::ConsumerHandle;
use crate::TopicPartition;
use crate::group::Rebalance;

/// Callbacks that run when a group changes the consumer's partitions.
///
/// A callback runs inside `poll`, `recv`, `unsubscribe` or `close`, on the application's task, so all records returned before
/// have been processed. `poll` does not return until it ends, and heartbeats continue.
///
/// If the call is cancelled, the callback stands still until the next one. If none follows within 15 seconds, or half of
/// `max.poll.interval.ms`, it continues in the background, so that a lock that it holds is released. Its commits then fail
/// while the application is outside `poll`.
pub trait RebalanceListener: Send + Sync + 'static {
    /// `partitions` were added. None of their records has been delivered yet, so this is the place to seek or pause.
    fn assigned(
        &self,
        consumer: &ConsumerHandle,
        partitions: &[TopicPartition],
    ) -> impl Future<Output = ()> + Send {
        let _ = (consumer, partitions);
        async {}
    }

    /// `partitions` are about to be given up. The consumer still owns them, so this is the place to commit.
    fn revoked(
        &self,
        consumer: &ConsumerHandle,
        partitions: &[TopicPartition],
    ) -> impl Future<Output = ()> + Send {
        let _ = (consumer, partitions);
        async {}
    }

    /// Another member may already own `partitions`, so commits fail. By default it calls [`revoked`](Self::revoked).
    fn lost(
        &self,
        consumer: &ConsumerHandle,
        partitions: &[TopicPartition],
    ) -> impl Future<Output = ()> + Send {
        self.revoked(consumer, partitions)
    }
}

/// The object-safe form of [`RebalanceListener`].
pub(super) trait Listener: Send + Sync {
    fn notify<'a>(
        &'a self,
        event: Rebalance,
        consumer: &'a ConsumerHandle,
        partitions: &'a [TopicPartition],
    ) -> BoxFuture<'a, ()>;
}

impl<L: RebalanceListener> Listener for L {
    fn notify<'a>(
        &'a self,
        event: Rebalance,
        consumer: &'a ConsumerHandle,
        partitions: &'a [TopicPartition],
    ) -> BoxFuture<'a, ()> {
        match event {
            Rebalance::Assigned => Box::pin(self.assigned(consumer, partitions)),
            Rebalance::Revoked => Box::pin(self.revoked(consumer, partitions)),
            Rebalance::Lost => Box::pin(self.lost(consumer, partitions)),
        }
    }
}

impl fmt::Debug for dyn Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RebalanceListener")
    }
}
