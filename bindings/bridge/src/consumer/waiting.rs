//! The consumer calls that block the application's thread, and the events for the application that interrupt them.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use weir_client::embed::End;

use super::Consumer;
use crate::events::Scope;
use crate::request::{State, deadline};
use crate::{Answer, Dialect, Error, Event, EventId, Kind, Record, Request, Result, guard};

/// How much longer the bridge waits than the timeout of the client's poll that it wraps. That poll must end first, because
/// it may return an error at its timeout.
const POLL_MARGIN: Duration = Duration::from_millis(2);

/// The limits of one poll. The poll ends with the record that reaches `bytes`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The most records that one poll returns, up to 10,000.
    pub records: usize,
    /// The limit in bytes for the uncompressed size of the records that one poll returns.
    pub bytes: usize,
}

/// How a blocking call ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step<T> {
    /// The call finished with this result.
    Done(T),
    /// The call was interrupted by an event. The application handles the event, then repeats the call.
    Event(Event),
    /// The call has blocked for as long as its caller allowed, without a result. Repeat the call to keep waiting.
    Pending,
}

impl Consumer {
    /// Waits up to `slice` for at least one record, and replaces the contents of `records` with the result. The records
    /// count toward `buffer.memory` until they are dropped. The call marks the records of earlier polls as processed.
    ///
    /// With [`Dialect::Java`], it is also done without a record if a position has advanced; see [`skipped`](Self::skipped).
    pub fn poll(&self, records: &mut Vec<Record>, limits: Limits, slice: Duration) -> Result<Step<()>> {
        let deadline = deadline(slice);
        loop {
            let changed = self.relay.events.changed.notified();
            match self.try_poll(records, limits)? {
                Step::Pending => {}
                step => return Ok(step),
            }
            let step = self.call(|| {
                let Some(mut reader) = self.reader.try_lock_until(deadline.into_std()) else {
                    return Ok(Step::Pending);
                };
                if self.is_departing() {
                    drop(reader);
                    self.block_until(deadline, changed);
                    return Ok(Step::Pending);
                }
                let left = deadline.saturating_duration_since(Instant::now());
                let limit = if left.is_zero() { deadline } else { deadline + POLL_MARGIN };
                let end = self.block_until(limit, async {
                    tokio::select! {
                        biased;
                        end = reader.poll(records, limits.records, limits.bytes, left) => end,
                        () = changed => Ok(None),
                    }
                });
                self.polled(records, end.unwrap_or(Ok(None)))
            })?;
            match step {
                Step::Pending if Instant::now() < deadline => {}
                Step::Pending => return Ok(self.take(Scope::All).map_or(Step::Pending, Step::Event)),
                step => return Ok(step),
            }
        }
    }

    /// Like [`poll`](Self::poll), but it returns only what is ready, at little cost. A rebalance advances only in `poll`.
    pub fn try_poll(&self, records: &mut Vec<Record>, limits: Limits) -> Result<Step<()>> {
        records.clear();
        self.call(|| {
            self.check_wakeup()?;
            if let Some(event) = self.take(Scope::All) {
                return Ok(Step::Event(event));
            }
            let Some(mut reader) = self.reader.try_lock().filter(|_| !self.is_departing()) else {
                return Ok(Step::Pending);
            };
            let end = reader.try_poll(records, limits.records, limits.bytes);
            match self.polled(records, end)? {
                Step::Pending => self.check_stopped().map(|()| Step::Pending).inspect_err(|_| {
                    // Advance the rebalance before returning an error, because an application whose polls always fail still
                    // has to take part in rebalances.
                    let _runtime = self.runtime.enter();
                    reader.advance();
                }),
                step => Ok(step),
            }
        })
    }

    /// Waits up to `slice` for the result of `request`. A wakeup leaves the request running, and does not interrupt
    /// [`unsubscribe`](Self::unsubscribe) or [`close`](Self::close).
    pub fn wait<T>(&self, request: &mut Request<T>, slice: Duration) -> Result<Step<T>> {
        let deadline = deadline(slice);
        let mut is_over = false;
        loop {
            let changed = self.relay.events.changed.notified();
            let is_running = matches!(request.state, State::Running(_));
            if is_running && request.scope != Scope::All {
                self.check_wakeup()?;
            }
            // After `unsubscribe` or `close` has ended, only the results of commits remain to be delivered.
            let event = match request.scope {
                Scope::Lookup if !is_running => None,
                Scope::All if !is_running => self.next_commit(),
                scope => self.take(scope),
            };
            if let Some(event) = event {
                return Ok(Step::Event(event));
            }
            let State::Running(result) = &mut request.state else {
                return match std::mem::replace(&mut request.state, State::Returned) {
                    State::Ended(result) => result.map(Step::Done),
                    _ => {
                        Err(Error::new(Kind::IllegalState, "the request's result has been returned already"))
                    }
                };
            };
            if is_over {
                return Ok(Step::Pending);
            }
            let waiting = async {
                tokio::select! {
                    biased;
                    result = result => Some(result),
                    () = changed => None,
                }
            };
            match guard(|| Ok(self.block_until(deadline, waiting))) {
                Ok(Some(Some(result))) => request.state = State::Ended(result),
                Ok(_) => is_over = Instant::now() >= deadline,
                Err(panic) => request.state = State::Ended(Err(panic)),
            }
        }
    }

    /// Makes the current or the next blocking call fail with [`Kind::Wakeup`].
    pub fn wakeup(&self) {
        self.is_woken.store(true, Ordering::Release);
        self.relay.events.changed.notify_waiters();
    }

    /// Passes the application's answer for the event `id` to the consumer. The answer is ignored if nothing waits for it any
    /// more.
    pub fn answer(&self, id: EventId, answer: Answer) -> Result<()> {
        let _logs = self.logs.enter();
        guard(|| {
            self.relay.events.answer(id, answer);
            // Remove revoked partitions right now, even if an exception from the callback ends the application's poll.
            if let Some(mut reader) = self.reader.try_lock().filter(|_| !self.is_departing()) {
                let _runtime = self.runtime.enter();
                reader.advance();
            }
            Ok(())
        })
    }

    /// Takes the oldest commit result ([`Event::Committed`]) that has not been delivered to the application.
    pub fn next_commit(&self) -> Option<Event> {
        self.taken(self.relay.events.take_if(|event| matches!(event, Event::Committed { .. })))
    }

    fn take(&self, scope: Scope) -> Option<Event> {
        self.taken(self.relay.events.take(scope))
    }

    fn taken(&self, event: Option<Event>) -> Option<Event> {
        if let Some(Event::Committed { offsets, .. }) = &event {
            self.relay.commits.release(offsets);
        }
        event
    }

    /// As in Java, closing disables wakeups, so that a callback can commit.
    fn check_wakeup(&self) -> Result<()> {
        if self.is_woken.load(Ordering::Acquire)
            && !self.lifecycle.is_closing.load(Ordering::Acquire)
            && self.is_woken.swap(false, Ordering::AcqRel)
        {
            return Err(Error::new(Kind::Wakeup, "the consumer was woken up"));
        }
        Ok(())
    }

    fn check_stopped(&self) -> Result<()> {
        if self.relay.dialect == Dialect::Java && self.may_be_stopped.load(Ordering::Relaxed) {
            match self.control.stopping_error() {
                Some(error) => return Err(error.into()),
                None => self.may_be_stopped.store(false, Ordering::Relaxed),
            }
        }
        Ok(())
    }

    fn polled(&self, records: &[Record], end: weir_client::Result<End>) -> Result<Step<()>> {
        match end.inspect_err(|_| self.may_be_stopped.store(true, Ordering::Relaxed))? {
            Some((partition, offset)) => Ok(Step::Event(Event::EndOfPartition { partition, offset })),
            None if records.is_empty() && self.skipped().is_empty() => Ok(Step::Pending),
            None => Ok(Step::Done(())),
        }
    }

    /// Runs `work` on this thread until `deadline`. If the deadline has already passed, `work` is still polled briefly, but
    /// without a timer, because a timer would add a millisecond.
    fn block_until<T>(&self, deadline: Instant, work: impl Future<Output = T>) -> Option<T> {
        if Instant::now() < deadline {
            return self
                .runtime
                .block_on(self.activity().waiting(async { timeout_at(deadline, work).await.ok() }));
        }
        let (_runtime, mut work) = (self.runtime.enter(), pin!(work));
        // Poll the future twice, because the client's poll may yield once before it begins.
        (0..2).find_map(|_| match work.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(output) => Some(output),
            Poll::Pending => None,
        })
    }
}
