//! The events that background tasks send to the application's thread, and the responses that they wait for.
//!
//! The event queue needs no limit of its own: the group's task has one event outstanding at a time, only one OAUTHBEARER
//! token is requested at a time, and the `commits` module limits the number of commit results.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use crate::{ClusterInfo, Error, GroupMember, Offsets, TopicPartition};

/// Identifies the event that a call to [`Consumer::answer`](crate::Consumer::answer) responds to.
pub type EventId = u64;

/// Something for the application's thread to do. An event with an [`EventId`] needs an [`Answer`], even if its callback fails.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A rebalance has added `partitions`, which may be none. None of their records has been delivered yet.
    Assigned { id: EventId, partitions: Vec<TopicPartition> },
    /// A rebalance is about to revoke `partitions`. Commits that the application makes before it responds to this event are
    /// sent first.
    Revoked { id: EventId, partitions: Vec<TopicPartition> },
    /// The consumer has lost `partitions`, and another member may own them already.
    Lost { id: EventId, partitions: Vec<TopicPartition> },
    /// An offset commit has ended. `id` identifies an asynchronous commit, and is `None` for an automatic commit.
    Committed { id: Option<u64>, offsets: Offsets, error: Option<Error> },
    /// The partition has been read up to its end, `offset`.
    EndOfPartition { partition: TopicPartition, offset: i64 },
    /// The consumer needs a new OAUTHBEARER token through [`Consumer::set_token`](crate::Consumer::set_token).
    Token,
    /// Asks which of the new `topics` match the subscription's pattern; respond with [`Answer::Topics`]. Each topic comes
    /// with whether it is internal.
    MatchTopics { id: EventId, topics: Vec<(Arc<str>, bool)> },
    /// Asks for the encoded subscriptions to join the group with; respond with [`Answer::Subscriptions`].
    Join { id: EventId, topics: Vec<Arc<str>>, owned: Vec<TopicPartition>, generation: i32 },
    /// Asks the application, as the group's leader, to compute the assignments and respond with [`Answer::Assignments`].
    /// `cluster` describes the topics that `members` subscribe to.
    Assign { id: EventId, assignor: String, members: Vec<GroupMember>, cluster: ClusterInfo },
    /// Passes this member's encoded assignment, which may be empty, to the binding's assignor. It comes after `Revoked` and
    /// before `Assigned`.
    Assignment { id: EventId, assignor: String, assignment: Vec<u8> },
}

/// The application's answer to an [`Event`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The application's callback for the event has run.
    Done,
    /// The topics that match the subscription's pattern.
    Topics(Vec<String>),
    /// An encoded subscription for each of the consumer's assignors, in the order in which the assignors are configured.
    Subscriptions(Vec<Vec<u8>>),
    /// Encoded assignments by member id.
    Assignments(Vec<(String, Vec<u8>)>),
    /// The application's callback failed. If the group needs the callback's result, the event is sent again.
    Failed,
}

/// Which events a blocking call may return. Each variant also includes the events of the variants before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    /// The call returns only the events that a pending request needs in order to finish, and that run none of the
    /// application's listeners.
    Lookup,
    Commit,
    All,
}

impl Event {
    fn scope(&self) -> Scope {
        match self {
            Self::Token | Self::MatchTopics { .. } => Scope::Lookup,
            Self::Committed { .. } => Scope::Commit,
            _ => Scope::All,
        }
    }
}

#[derive(Default)]
pub(crate) struct Events {
    state: Mutex<State>,
    /// Whether the event queue may be non-empty. When this is false, a poll need not lock the queue.
    has_waiting: AtomicBool,
    /// Wakes blocking calls, so that they check the consumer's state again.
    pub(crate) changed: Notify,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<(EventId, Event)>,
    questions: HashMap<EventId, oneshot::Sender<Answer>>,
    last_id: EventId,
}

/// Withdraws an event when the task that waits for its response is cancelled.
struct Asking<'a>(&'a Events, EventId);

impl Drop for Asking<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        if state.questions.remove(&self.1).is_some() {
            state.waiting.retain(|(id, _)| *id != self.1);
        }
    }
}

impl Events {
    /// Queues an event for the application, without waiting for an answer.
    pub(crate) fn tell(&self, event: Event) {
        self.push(|_| event, None);
    }

    pub(crate) async fn ask(&self, event: impl FnOnce(EventId) -> Event) -> Answer {
        let (sender, receiver) = oneshot::channel();
        let _asking = Asking(self, self.push(event, Some(sender)));
        receiver.await.unwrap_or(Answer::Failed)
    }

    fn push(&self, event: impl FnOnce(EventId) -> Event, sender: Option<oneshot::Sender<Answer>>) -> EventId {
        let mut state = self.state.lock();
        state.last_id += 1;
        let id = state.last_id;
        state.waiting.push_back((id, event(id)));
        state.questions.extend(sender.map(|sender| (id, sender)));
        self.has_waiting.store(true, Ordering::Release);
        drop(state);
        self.changed.notify_waiters();
        id
    }

    /// Takes the oldest queued event of the kinds that `scope` allows.
    pub(crate) fn take(&self, scope: Scope) -> Option<Event> {
        self.take_if(|event| event.scope() <= scope)
    }

    pub(crate) fn take_if(&self, is_wanted: impl Fn(&Event) -> bool) -> Option<Event> {
        if !self.has_waiting.load(Ordering::Acquire) {
            return None;
        }
        let mut state = self.state.lock();
        let index = state.waiting.iter().position(|(_, event)| is_wanted(event));
        let taken = index.and_then(|index| state.waiting.remove(index));
        self.has_waiting.store(!state.waiting.is_empty(), Ordering::Release);
        taken.map(|(_, event)| event)
    }

    pub(crate) fn answer(&self, id: EventId, answer: Answer) {
        let sender = self.state.lock().questions.remove(&id);
        if let Some(sender) = sender {
            let _ = sender.send(answer);
        }
    }

    /// Stops waiting for responses to the events that the application has already taken from the queue.
    pub(crate) fn abandon_taken(&self) {
        let State { waiting, questions, .. } = &mut *self.state.lock();
        questions.retain(|id, _| waiting.iter().any(|(waiting, _)| waiting == id));
    }
}
