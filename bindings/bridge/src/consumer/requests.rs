//! The consumer's calls that need a broker: commits, lookups, `unsubscribe` and `close`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use weir_client::embed::Control;

use super::{Consumer, Lifecycle};
use crate::commits::{Commits, Recipient};
use crate::events::Scope;
use crate::host::Relay;
use crate::request::deadline;
use crate::{
    ClusterInfo, Dialect, Error, Kind, Leave, ListedOffset, OffsetSpec, Offsets, Request, Result,
    TopicPartition,
};

/// How long `unsubscribe` waits for earlier commits to finish and for the consumer to leave its group.
const UNSUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(5);

impl Consumer {
    /// Commits offsets asynchronously, after all earlier commits. If an `id` is given, the result is delivered as an
    /// [`Event::Committed`](crate::Event::Committed).
    pub fn commit_async(&self, offsets: Offsets, id: Option<u64>) -> Result<()> {
        self.call(|| {
            self.check_group()?;
            // Java's consumer sends an asynchronous commit once, whereas librdkafka repeats it for up to one session timeout.
            let timeout = match self.relay.dialect {
                Dialect::Java => Duration::ZERO,
                Dialect::Librdkafka => self.control.session_timeout(),
            };
            self.relay.commits.submit(
                offsets,
                id.map_or(Recipient::Nobody, Recipient::Event),
                deadline(timeout),
            )
        })
    }

    /// Commits `offsets` after all earlier commits, whose results are delivered first. The commit is attempted once even if
    /// `timeout` passes while it is queued, but it is retried only while the caller still waits for it.
    pub fn commit(&self, offsets: Offsets, timeout: Duration) -> Request<()> {
        self.request(|| {
            self.check_group()?;
            let committed = commit(&self.control, &self.relay.commits, offsets, timeout, deadline(timeout))?;
            Ok(Request::running(self.runtime.spawn(committed), Scope::Commit))
        })
    }

    /// The offset of the next record of an assigned partition.
    pub fn position(&self, partition: &TopicPartition, timeout: Duration) -> Request<i64> {
        self.request(|| {
            let state = self.partition_state(partition)?;
            if let Some(offset) = state.position.filter(|_| !state.is_validating) {
                return Ok(Request::ended(Ok(offset)));
            }
            let id = partition.clone();
            Ok(self.look_up(format!("finding the position of {id}"), timeout, move |control| {
                let id = id.clone();
                async move { control.wait_for_position(&id).await }
            }))
        })
    }

    /// The committed offsets of those `partitions` that have one.
    pub fn committed(&self, partitions: &[TopicPartition], timeout: Duration) -> Request<Offsets> {
        self.request(|| {
            self.check_group()?;
            let (partitions, commits) = (Arc::<[_]>::from(partitions), self.relay.commits.clone());
            Ok(self.look_up("fetching committed offsets".to_owned(), timeout, move |control| {
                let (partitions, commits) = (partitions.clone(), commits.clone());
                async move {
                    // Wait for earlier commits before fetching the committed offsets. Other clients send both requests on
                    // one connection, so their applications expect to read what they have just committed.
                    commits.flush().await;
                    control.committed(&partitions).await
                }
            }))
        })
    }

    /// Looks up offsets. A partition with no record at or after its timestamp is left out.
    pub fn list_offsets(
        &self,
        wanted: &[(TopicPartition, OffsetSpec)],
        timeout: Duration,
    ) -> Request<BTreeMap<TopicPartition, ListedOffset>> {
        let wanted = Arc::<[_]>::from(wanted);
        self.request(|| {
            Ok(self.look_up("listing offsets".to_owned(), timeout, move |control| {
                let wanted = wanted.clone();
                async move { control.list_offsets(&wanted).await }
            }))
        })
    }

    /// Describes the brokers and `topics`, or all topics. A topic's error is in its entry.
    pub fn cluster(&self, topics: Option<&[String]>, timeout: Duration) -> Request<ClusterInfo> {
        let topics = topics.map(Arc::<[_]>::from);
        self.request(|| {
            Ok(self.look_up("loading metadata".to_owned(), timeout, move |control| {
                let topics = topics.clone();
                async move { control.cluster_info(topics.as_deref()).await }
            }))
        })
    }

    /// Sends the queued commits, revokes the group's partitions, leaves and drops all other partitions. As in Java, it makes no
    /// automatic commit.
    pub fn unsubscribe(&self) -> Request<()> {
        self.request(|| {
            let departure = self.depart(deadline(UNSUBSCRIBE_TIMEOUT));
            let unsubscribed = async move {
                departure.run(Leave::Default).await;
                Ok(())
            };
            Ok(Request::running(self.runtime.spawn(unsubscribed), Scope::All))
        })
    }

    /// Makes an automatic commit if that is enabled, unsubscribes and closes. `timeout` limits the requests, whose failures are
    /// only logged, but not the callbacks.
    pub fn close(&self, leave: Leave, timeout: Duration) -> Request<()> {
        if self.lifecycle.is_closing.swap(true, Ordering::AcqRel) {
            return Request::ended(Ok(()));
        }
        self.request(|| {
            let departure = self.depart(deadline(timeout));
            let closed = async move {
                let Departure { control, relay, lifecycle, deadline } = &departure;
                let offsets = control.final_offsets();
                if !offsets.is_empty() {
                    let committed =
                        async { commit(control, &relay.commits, offsets.clone(), timeout, *deadline)?.await };
                    let error = committed.await.err();
                    error
                        .iter()
                        .for_each(|error| tracing::warn!(%error, "auto commit before closing failed"));
                    relay.commits.report_automatic(offsets, error);
                }
                departure.run(leave).await;
                lifecycle.is_closed.store(true, Ordering::Release);
                control.shut_down();
                Ok(())
            };
            Ok(Request::running(self.runtime.spawn(closed), Scope::All))
        })
    }

    pub(super) fn is_departing(&self) -> bool {
        self.lifecycle.departures.load(Ordering::Acquire) > 0
    }

    fn depart(&self, deadline: Instant) -> Departure {
        self.lifecycle.departures.fetch_add(1, Ordering::AcqRel);
        self.relay.events.changed.notify_waiters();
        // Wait for the reader's lock, because a poll on another thread has to end first.
        drop(self.reader.lock());
        self.subscribed.lock().take();
        // Stop waiting for the application's running callbacks. A callback may itself have called `unsubscribe` or `close`,
        // and then cannot finish before that call returns.
        self.relay.events.abandon_taken();
        self.relay.commits.set_deadline(Some(deadline));
        Departure {
            control: self.control.clone(),
            relay: self.relay.clone(),
            lifecycle: self.lifecycle.clone(),
            deadline,
        }
    }

    fn request<T: Send + 'static>(&self, begin: impl FnOnce() -> Result<Request<T>>) -> Request<T> {
        self.call(begin).unwrap_or_else(|error| Request::ended(Err(error)))
    }

    /// Runs the lookup `attempt` in the background for up to `timeout`. If the lookup times out earlier, at
    /// `default.api.timeout.ms`, it is started again.
    fn look_up<T: Send + 'static, F: Future<Output = weir_client::Result<T>> + Send>(
        &self,
        operation: String,
        timeout: Duration,
        attempt: impl Fn(Control) -> F + Send + Sync + 'static,
    ) -> Request<T> {
        let (control, deadline) = (self.control.clone(), deadline(timeout));
        let lookup = async move {
            loop {
                match timeout_at(deadline, attempt(control.clone())).await {
                    Ok(Err(weir_client::Error::Timeout { .. })) if Instant::now() < deadline => {}
                    Ok(result) => return Ok(result?),
                    Err(_) => return Err(timed_out(&control, &operation, timeout)),
                }
            }
        };
        Request::running(self.runtime.spawn(lookup), Scope::Lookup)
    }
}

/// A guard for a running `unsubscribe` or `close` call. While the guard exists, that call runs the steps of a rebalance,
/// which polls normally do.
struct Departure {
    control: Control,
    relay: Relay,
    lifecycle: Arc<Lifecycle>,
    deadline: Instant,
}

impl Departure {
    async fn run(&self, leave: Leave) {
        self.relay.commits.flush().await;
        self.control.depart(leave, self.deadline).await;
    }
}

impl Drop for Departure {
    fn drop(&mut self) {
        if self.lifecycle.departures.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.relay.commits.set_deadline(None);
        }
        self.relay.events.changed.notify_waiters();
    }
}

/// Queues an offset commit immediately, and returns a future that waits for its result.
fn commit(
    control: &Control,
    commits: &Commits,
    offsets: Offsets,
    timeout: Duration,
    deadline: Instant,
) -> Result<impl Future<Output = Result<()>> + Send + use<>> {
    let ((sender, receiver), control) = (oneshot::channel(), control.clone());
    commits.submit(offsets, Recipient::Caller(sender), deadline)?;
    Ok(async move {
        match timeout_at(deadline, receiver).await {
            Ok(result) => result.unwrap_or_else(|_| Err(Error::closed())),
            Err(_) => Err(timed_out(&control, "committing offsets", timeout)),
        }
    })
}

fn timed_out(control: &Control, operation: &str, timeout: Duration) -> Error {
    let cause = control.status().error.map(|error| format!(": {error}")).unwrap_or_default();
    Error::new(Kind::Timeout, format!("{operation} timed out after {} ms{cause}", timeout.as_millis()))
}
