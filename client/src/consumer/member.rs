//! The consumer's side of group membership: the operations through which the group's task changes and inspects the consumer.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use super::handle::ConsumerHandle;
use super::listener::Listener;
use super::shared::Shared;
use crate::group::{Member, Rebalance};
use crate::{Error, Offsets, TopicPartition};

#[derive(Debug)]
pub(super) struct GroupMember {
    pub(super) shared: Arc<Shared>,
    /// The application's rebalance listener, and the consumer handle that is passed to it. That handle refers to the group,
    /// which refers to this member, so the consumer breaks the reference cycle when it is dropped.
    pub(super) listener: Mutex<Option<(Arc<dyn Listener>, ConsumerHandle)>>,
}

impl Member for GroupMember {
    fn add(&self, partitions: &[TopicPartition]) {
        if !self.shared.state.lock().is_closed {
            self.shared.update(|assignment| assignment.reassign(partitions));
        }
    }

    fn remove(&self, partitions: &[TopicPartition]) {
        self.shared.update(|assignment| assignment.revoke(partitions));
    }

    fn suspend(&self) -> BoxFuture<'static, ()> {
        self.shared.state.lock().is_suspended = true;
        let polled = self.polled();
        // Wake the consumer's record stream if it is pending. If the application still awaits it, it polls again and lets
        // the rebalance proceed.
        self.shared.deliverable.notify_waiters();
        polled
    }

    fn resume(&self) {
        self.shared.state.lock().is_suspended = false;
        // Start the deferred position lookups on behalf of the poll that ran the rebalance, even if that poll returns first.
        self.shared.request_lookups();
        self.shared.deliverable.notify_waiters();
    }

    fn confirm_topics(&self) -> BoxFuture<'static, ()> {
        Box::pin(super::lookups::confirm_topics(self.shared.clone()))
    }

    fn processed(&self) -> Offsets {
        self.shared.processed()
    }

    fn since_last_poll(&self) -> Duration {
        self.shared.since_last_poll()
    }

    fn polled(&self) -> BoxFuture<'static, ()> {
        Box::pin(self.shared.clone().next_poll())
    }

    fn in_poll(&self, step: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        self.shared.submit(step)
    }

    fn notify(&self, event: Rebalance, partitions: Vec<TopicPartition>) -> BoxFuture<'static, ()> {
        let (listener, shared) = (self.listener.lock().clone(), self.shared.clone());
        Box::pin(async move {
            let Some((listener, handle)) = listener else { return };
            let guarded = async move {
                let callback = async { listener.notify(event, &handle, &partitions).await };
                if AssertUnwindSafe(callback).catch_unwind().await.is_err() {
                    handle.shared.update(|assignment| {
                        assignment.report(Error::Usage("the rebalance listener panicked".to_owned()))
                    });
                }
            };
            shared.run_callback(Box::pin(guarded)).await;
        })
    }

    fn report(&self, error: Error) {
        let is_hosted = self.shared.state.lock().is_hosted;
        self.shared.update(|assignment| {
            if !(is_hosted && assignment.has_error_like(&error)) {
                assignment.report(error);
            }
        });
    }

    fn has_errors(&self) -> bool {
        !self.shared.state.lock().assignment.errors.is_empty()
    }
}
