//! The partitions of a follower's fetch session that have changed, so that a fetch need not look at the others.

use std::sync::Arc;

use parking_lot::Mutex;
use weir_net::ConnectionState;

use super::admission::Contact;
use crate::replica::wakeup::{Waiter, Wakeup};

/// The kind of change in a partition, ordered from least to most urgent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    /// The partition has not changed, but the follower's next fetch must check it again.
    #[default]
    None,
    /// The high watermark or the log start offset has moved.
    Offsets,
    /// Records were appended, or the leadership has ended.
    Urgent,
}

#[derive(Debug)]
struct Posts {
    is_posted: Box<[bool]>,
    /// The session positions of the partitions that were marked as changed. Each appears at most once, so the list never
    /// outgrows its capacity.
    slots: Vec<u32>,
    most_urgent: Urgency,
    /// The waiting follower fetch is woken when a partition has a change of at least this urgency.
    awaited: Option<Urgency>,
}

/// The changed partitions of one fetch session. A partition is identified by its slot, which is its position in
/// the session.
#[derive(Debug)]
pub(crate) struct Inbox {
    posts: Mutex<Posts>,
    wakeup: Wakeup<Self>,
    pub(super) contact: Mutex<Contact>,
}

impl Waiter for Inbox {
    fn wakeup(&self) -> &Wakeup<Self> {
        &self.wakeup
    }
}

impl Inbox {
    pub(crate) fn new(slot_count: usize) -> Self {
        let posts = Posts {
            is_posted: vec![false; slot_count].into(),
            slots: Vec::with_capacity(slot_count),
            most_urgent: Urgency::None,
            awaited: None,
        };
        Inbox { posts: Mutex::new(posts), wakeup: Wakeup::new(), contact: Mutex::default() }
    }

    /// Notes that a response with `record_bytes` of records is about to be sent to the follower on `connection`.
    pub(crate) fn note_response(&self, connection: &Arc<ConnectionState>, record_bytes: u64) {
        *self.contact.lock() = Contact::new(connection, record_bytes);
    }

    /// Marks a slot as changed. Returns whether the caller must wake the fetch, which is never the case for
    /// [`Urgency::None`].
    pub(crate) fn post(&self, slot: u32, urgency: Urgency) -> bool {
        let mut posts = self.posts.lock();
        if !std::mem::replace(&mut posts.is_posted[slot as usize], true) {
            posts.slots.push(slot);
        }
        posts.most_urgent = posts.most_urgent.max(urgency);
        posts.awaited.take_if(|awaited| urgency >= *awaited).is_some()
    }

    /// Empties the inbox, and calls `each` with the slot number of every posted partition, oldest first.
    pub(crate) fn drain(&self, mut each: impl FnMut(u32)) {
        let posts = &mut *self.posts.lock();
        (posts.most_urgent, posts.awaited) = (Urgency::None, None);
        for slot in posts.slots.drain(..) {
            posts.is_posted[slot as usize] = false;
            each(slot);
        }
    }

    /// Waits until the inbox holds a change that is at least as urgent as `awaited`. May return early.
    pub(crate) async fn wait(&self, awaited: Urgency) {
        {
            let mut posts = self.posts.lock();
            if posts.most_urgent >= awaited {
                return;
            }
            posts.awaited = Some(awaited);
            self.wakeup.clear();
        }
        self.wakeup.wait().await;
    }
}
