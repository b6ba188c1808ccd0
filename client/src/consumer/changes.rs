//! Runs the steps of a rebalance that the application can see, inside its polls.
//!
//! The group's task submits one step at a time and waits for it. Only `poll`, `unsubscribe` and `close` drive a step, so one
//! whose poll is cancelled stands still until the next poll.

use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use super::shared::Shared;
use crate::{Error, Result};

/// How long a rebalance callback whose poll was cancelled waits for the next poll, and how long a poll waits for a callback.
/// The wait is limited because either may hold a lock that the other needs.
pub(super) const MAX_INTERRUPTION: Duration = Duration::from_secs(15);

tokio::task_local! {
    /// A task-local marker that is set while a rebalance callback runs on a background task, because the poll that started
    /// it was cancelled.
    static DETACHED: ();
}

impl Shared {
    /// Submits a step of a rebalance, and completes when the application's polls have run it to its end. It never completes
    /// if the consumer closes first.
    pub(super) fn submit(&self, step: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        let (sender, receiver) = oneshot::channel();
        let state = self.state.lock();
        if !state.is_closed {
            self.step.put(Box::pin(async move {
                step.await;
                let _ = sender.send(());
            }));
        }
        drop(state);
        self.deliverable.notify_waiters();
        Box::pin(async move {
            if receiver.await.is_err() {
                std::future::pending::<()>().await;
            }
        })
    }

    /// Runs the pending step of a rebalance to its end, if there is one.
    pub(super) async fn run_step(&self) {
        poll_fn(|context| self.step.poll(context)).await;
    }

    /// Runs the future `work`, and also any steps of a rebalance that the group's task submits meanwhile.
    pub(super) async fn with_steps<T>(&self, work: impl Future<Output = T>) -> T {
        let steps = async {
            loop {
                let submitted = self.deliverable.notified();
                self.run_step().await;
                submitted.await;
            }
        };
        let (work, steps) = (pin!(work), pin!(steps));
        match futures_util::future::select(steps, work).await {
            futures_util::future::Either::Left((output, _))
            | futures_util::future::Either::Right((output, _)) => output,
        }
    }

    /// Runs a callback of the application's rebalance listener as part of a rebalance step.
    pub(super) async fn run_callback(&self, callback: BoxFuture<'static, ()>) {
        self.callback.put(callback);
        poll_fn(|context| self.callback.poll(context)).await;
    }

    /// Takes a rebalance callback that no poll has driven for too long, so that a background task can finish it. The
    /// rebalance step still waits for it.
    pub(super) fn detach_callback(&self) -> Option<BoxFuture<'static, ()>> {
        // Lock the consumer's state, so that no poll can begin while the callback is moved to a background task.
        let state = self.state.lock();
        if state.is_hosted
            || state.idle_since?.elapsed() < MAX_INTERRUPTION.min(self.config.max_poll_interval / 2)
        {
            return None;
        }
        let (sender, receiver) = oneshot::channel::<()>();
        let callback = self.callback.detach(Box::pin(async move {
            let _ = receiver.await;
        }))?;
        Some(Box::pin(DETACHED.scope((), async move {
            tracing::warn!(
                "a rebalance callback was interrupted by a cancelled poll, and no poll has followed; it continues in the \
                 background and cannot commit until the next poll"
            );
            callback.await;
            drop(sender);
        })))
    }

    /// Returns an error if it is called from a rebalance callback that runs in the background while the application is
    /// outside `poll`. Such a callback cannot know which records have been processed.
    pub(super) fn check_may_commit(&self) -> Result<()> {
        if DETACHED.try_with(|_| ()).is_ok() && self.state.lock().idle_since.is_some() {
            return Err(Error::Usage(
                "a rebalance callback cannot commit while the application is outside poll; poll again soon after \
                 cancelling a poll"
                    .to_owned(),
            ));
        }
        Ok(())
    }
}
