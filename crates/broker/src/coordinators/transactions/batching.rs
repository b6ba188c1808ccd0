//! Combines what many transactions send to one broker: one request is in flight, and the next takes what has queued.
//!
//! A response waits for the replication of every partition in its request. So that a stalled partition does not hold up
//! the others, the next request is also sent when the previous one is overdue, and retries never travel with first attempts.

use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use weir_budget::Lease;

use crate::net::peer::{PeerRequest, Peers};
use crate::telemetry::Telemetry;

const MAX_ITEMS: usize = 256;
/// A request to another broker takes no further transaction once the memory leased for those in it adds up to this many
/// bytes.
const MAX_BYTES: u64 = 256 * 1024;
const OVERDUE_AFTER: Duration = Duration::from_millis(100);
/// The maximum number of first-attempt requests in flight to one broker.
const MAX_IN_FLIGHT: usize = 4;
const MAX_RETRIES_IN_FLIGHT: usize = 2;

/// One transaction's part of a request to another broker. The parts of several transactions are sent together.
pub(super) trait Item: Send + Sync + Sized + 'static {
    type Request: PeerRequest + Send;
    type Outcome: Send + 'static;

    /// The key by which this item's result is found in the response to a batched request.
    fn key(&self) -> impl Hash;
    /// Whether an earlier attempt to send this item has failed.
    fn is_retry(&self) -> bool {
        false
    }
    /// Whether this item would stall like the overdue request that carries the items `_overdue`. That is the case if it
    /// needs everything that the request may be waiting for.
    fn would_stall_like(&self, _overdue: &[Self]) -> bool {
        false
    }
    fn request(items: &[Self]) -> Self::Request;
    /// Returns this item's outcome from a broker's response, or `None` if the response omits it. The response is untrusted.
    fn outcome(&self, response: &<Self::Request as PeerRequest>::Response) -> Option<Self::Outcome>;
}

/// The channel for a queued item's outcome, and the memory lease that covers the item, its copy in the request, and the
/// outcome.
type Waiter<T> = (oneshot::Sender<<T as Item>::Outcome>, Lease);
type Queue<T> = VecDeque<(T, Waiter<T>)>;
/// A queue, paired with a notification that fires when an item is added.
type WatchedQueue<T> = (Queue<T>, Arc<Notify>);

pub(super) struct Batcher<T: Item> {
    peers: Peers,
    timeout: Duration,
    telemetry: Arc<Telemetry>,
    /// The queues of items by destination broker. A broker has a queue exactly while a task sends to it.
    queues: Mutex<HashMap<i32, WatchedQueue<T>>>,
}

impl<T: Item> Batcher<T> {
    pub(super) fn new(peers: &Peers, timeout: Duration, telemetry: &Arc<Telemetry>) -> Arc<Self> {
        Arc::new(Self {
            peers: peers.clone(),
            timeout,
            telemetry: Arc::clone(telemetry),
            queues: Mutex::default(),
        })
    }

    /// Sends one transaction's part of a request, `item`, to a broker without retrying, once all earlier items with the same
    /// key have their responses. The returned channel closes if the item gets no outcome; dropping the channel withdraws an
    /// item that has not been sent.
    pub(super) fn send(
        self: &Arc<Self>,
        node_id: i32,
        item: T,
        lease: Lease,
    ) -> oneshot::Receiver<T::Outcome> {
        let (sender, receiver) = oneshot::channel();
        let mut queues = self.queues.lock();
        let (queue, added) = queues.entry(node_id).or_insert_with(|| {
            let added = Arc::new(Notify::new());
            tokio::spawn(Arc::clone(self).drain(node_id, Arc::clone(&added)));
            (VecDeque::new(), added)
        });
        queue.push_back((item, (sender, lease)));
        added.notify_one();
        receiver
    }

    async fn drain(self: Arc<Self>, node_id: i32, added: Arc<Notify>) {
        let (mut exchanges, mut in_flight) = (FuturesUnordered::new(), Vec::new());
        while let Some((items, waiters)) = self.next_batch(node_id, &in_flight) {
            let done = if items.is_empty() {
                tokio::select! {
                    done = exchanges.next() => done,
                    () = added.notified() => None,
                }
            } else {
                let items = Arc::<[T]>::from(items);
                in_flight.push(Arc::clone(&items));
                exchanges.push(self.exchange(node_id, items, waiters));
                tokio::time::timeout(OVERDUE_AFTER, exchanges.next()).await.ok().flatten()
            };
            if let Some(done) = done {
                in_flight.retain(|it| !Arc::ptr_eq(it, &done));
            }
        }
    }

    /// Sends the `items` of several transactions to a broker in one request, and passes each item's outcome to the caller
    /// that waits for it. Returns `items` again.
    async fn exchange(&self, node_id: i32, items: Arc<[T]>, waiters: Vec<Waiter<T>>) -> Arc<[T]> {
        match self.peers.call(node_id, &T::request(&items), self.timeout).await {
            Ok(response) => {
                for (item, (sender, _lease)) in items.iter().zip(waiters) {
                    if let Some(outcome) = item.outcome(&response) {
                        let _ = sender.send(outcome);
                    }
                }
            }
            Err(error) => {
                if let Some(suppressed) = self.telemetry.group_log.allow() {
                    let api = <T::Request as PeerRequest>::KEY.name();
                    tracing::warn!(broker = node_id, suppressed, "{api} failed, will retry: {error}");
                }
            }
        }
        items
    }

    /// Takes the next batch of queued items to send to the broker `node_id`. `None` tells the task that sends to that broker
    /// to end.
    fn next_batch(&self, node_id: i32, in_flight: &[Arc<[T]>]) -> Option<(Vec<T>, Vec<Waiter<T>>)> {
        let mut queues = self.queues.lock();
        let batch = take_batch(&mut queues.get_mut(&node_id)?.0, in_flight);
        if batch.0.is_empty() && in_flight.is_empty() {
            queues.remove(&node_id);
            return None;
        }
        Some(batch)
    }
}

/// Takes the queued transaction items that can be sent to a broker now. If no request is in flight, the result is empty only
/// if all queued items were withdrawn.
fn take_batch<T: Item>(queue: &mut Queue<T>, in_flight: &[Arc<[T]>]) -> (Vec<T>, Vec<Waiter<T>>) {
    let has_slot = [false, true].map(|is_retry| {
        let count = in_flight.iter().filter(|items| items[0].is_retry() == is_retry).count();
        count < if is_retry { MAX_RETRIES_IN_FLIGHT } else { MAX_IN_FLIGHT }
    });
    let hasher = RandomState::new();
    let hash = |item: &T| hasher.hash_one(item.key());
    let mut earlier_keys: HashSet<u64> = in_flight.iter().flat_map(|items| items.iter()).map(hash).collect();
    let (mut items, mut waiters, mut skipped, mut bytes) = (Vec::<T>::new(), Vec::new(), Vec::new(), 0);
    while items.len() < MAX_ITEMS
        && bytes < MAX_BYTES
        && let Some((item, waiter)) = queue.pop_front()
    {
        if waiter.0.is_closed() {
            continue;
        }
        if earlier_keys.insert(hash(&item))
            && has_slot[usize::from(item.is_retry())]
            && items.first().is_none_or(|first| first.is_retry() == item.is_retry())
            && !in_flight.iter().any(|overdue| item.would_stall_like(overdue))
        {
            bytes += waiter.1.bytes();
            items.push(item);
            waiters.push(waiter);
        } else {
            skipped.push((item, waiter));
        }
    }
    skipped.into_iter().rev().for_each(|it| queue.push_front(it));
    (items, waiters)
}

#[cfg(test)]
mod tests {
    use weir_budget::{Budget, Holder};
    use weir_protocol::messages::{WriteTxnMarkersRequest, WriteTxnMarkersResponse};

    use super::*;

    /// A test item: a key, which is negative for a retry, and a partition.
    type Pair = (i32, char);

    impl Item for Pair {
        type Request = WriteTxnMarkersRequest;
        type Outcome = ();

        fn key(&self) -> impl Hash {
            self.0.abs()
        }
        fn is_retry(&self) -> bool {
            self.0 < 0
        }
        fn would_stall_like(&self, overdue: &[Pair]) -> bool {
            overdue.iter().all(|it| it.1 == self.1)
        }
        fn request(_: &[Pair]) -> WriteTxnMarkersRequest {
            WriteTxnMarkersRequest::default()
        }
        fn outcome(&self, _: &WriteTxnMarkersResponse) -> Option<()> {
            None
        }
    }

    /// Splits `items` into the batches that can be sent while the `overdue` items are in flight, and returns each batch's
    /// keys. An item with the partition `-` is one whose caller has stopped waiting.
    fn batches(items: impl IntoIterator<Item = Pair>, bytes: u64, overdue: &[Pair]) -> Vec<Vec<i32>> {
        let (budget, mut queue, mut receivers) = (Budget::root("test", 1 << 30), Queue::new(), Vec::new());
        for item in items {
            let (sender, receiver) = oneshot::channel();
            queue.push_back((item, (sender, budget.try_lease(bytes, Holder::default()).unwrap())));
            receivers.extend((item.1 != '-').then_some(receiver));
        }
        let in_flight: Vec<Arc<[Pair]>> = overdue.iter().map(|it| Arc::from([*it])).collect();
        let next = || take_batch(&mut queue, &in_flight).0.iter().map(|it| it.0).collect::<Vec<_>>();
        let all = std::iter::repeat_with(next).take_while(|it| !it.is_empty()).collect();
        assert_eq!(budget.used(), queue.len() as u64 * bytes);
        all
    }

    #[test]
    fn a_batch_has_no_key_twice_and_no_withdrawn_item_and_keeps_retries_apart() {
        let items = [(1, 'a'), (2, '-'), (2, 'a'), (1, 'a'), (3, 'a'), (4, '-')];
        assert_eq!(batches(items, 1, &[]), [vec![1, 2, 3], vec![1]]);
        let items = [(1, 'a'), (-2, 'a'), (2, 'a'), (3, 'a'), (-4, 'a')];
        assert_eq!(batches(items, 1, &[]), [vec![1, 3], vec![-2, -4], vec![2]]);
    }

    #[test]
    fn a_batch_is_limited_in_items_and_bytes() {
        let sizes = |bytes| {
            batches((0..300).map(|key| (key, 'a')), bytes, &[]).iter().map(Vec::len).collect::<Vec<_>>()
        };
        assert_eq!(sizes(1), [MAX_ITEMS, 300 - MAX_ITEMS]);
        assert_eq!(sizes(MAX_BYTES / 100 + 1), [100; 3]);
    }

    #[test]
    fn an_overdue_request_holds_back_only_its_keys_and_its_partition() {
        // The second item with key 2 must not overtake the first.
        let items = [(1, 'b'), (2, 'a'), (2, 'b'), (3, 'b')];
        assert_eq!(batches(items, 1, &[(1, 'a')]), [[3]]);
    }

    #[test]
    fn first_attempts_and_retries_have_their_own_limits() {
        let overdue =
            |count: usize, sign: i32| (1..=count as i32).map(|key| (sign * key, 'a')).collect::<Vec<_>>();
        let items = [(10, 'b'), (-11, 'b')];
        assert_eq!(batches(items, 1, &overdue(MAX_IN_FLIGHT, 1)), [[-11]]);
        assert_eq!(batches(items, 1, &overdue(MAX_RETRIES_IN_FLIGHT, -1)), [[10]]);
    }
}
