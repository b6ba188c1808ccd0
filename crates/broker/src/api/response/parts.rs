//! A response that is encoded part by part while it is sent, through a buffer of fixed size.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use weir_budget::{Budget, BudgetError, Holder, Lease};
use weir_net::{Receiver, SMALL_BYTES};
use weir_protocol::wire::{EncodeError, Sink};

use super::header::ResponseHeader;
use super::memory::SEND_BYTES;
use super::sinks::{Bounded, note_error};
use crate::api::error::ConnectionError;
use crate::broker::Broker;
use crate::net::Holding;
use crate::runtime::lease_or_retry;
use crate::runtime::scheduling::yield_now;

/// Identifies one part of a response that is encoded incrementally: its head, one list item or its tail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// The response fields that precede the list of items, including the item count.
    Head,
    /// The element with this index in the response's list of items.
    Item(usize),
    /// The response fields that follow the list of items.
    Tail,
}

/// Lists the parts of a response in order: its head, `items` items and its tail.
fn parts(items: usize) -> impl Iterator<Item = Part> {
    std::iter::once(Part::Head).chain((0..items).map(Part::Item)).chain([Part::Tail])
}

/// How many bytes of a response are encoded before the task yields to other tasks.
const TURN_BYTES: usize = 64 * 1024;
/// The cost of looking up a part's content, expressed in bytes and added to its encoded size.
const PART_BYTES: usize = 1024;

/// Counts the response bytes encoded since the task last yielded to the runtime.
#[derive(Default)]
struct Turn(usize);

impl Turn {
    /// Counts a response part of size `bytes`, and yields to other tasks once `TURN_BYTES` have accumulated.
    async fn took(&mut self, bytes: usize) {
        self.0 += PART_BYTES + bytes;
        if self.0 >= TURN_BYTES {
            self.0 = 0;
            yield_now().await;
        }
    }
}

/// How long a response may keep a replaced metadata image alive without a lease.
const OUTDATED_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a response that is encoded part by part is checked while the client is not reading it.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Encodes the parts of a response one by one, and stops once they exceed `most` bytes. Leasing memory for that size then
/// fails with an error that gives the reason.
pub(in crate::api) async fn put_items(
    items: usize,
    encode: &impl Fn(Part, &mut dyn Sink) -> Result<(), EncodeError>,
    sink: &mut Bounded,
    most: u64,
) -> Result<(), EncodeError> {
    let mut turn = Turn::default();
    for part in parts(items) {
        let before = sink.wanted;
        encode(part, sink)?;
        if sink.wanted as u64 > most {
            break;
        }
        turn.took(sink.wanted - before).await;
    }
    Ok(())
}

/// The maximum size of a response body. With its header it must fit the frame's size field.
const MOST_BYTES: usize = i32::MAX as usize - 64;
/// The size of the buffer through which a response is sent while it is encoded part by part.
const WINDOW_BYTES: usize = 16 * 1024;

type EncodePart = Box<dyn Fn(Part, &mut dyn Sink) -> Result<(), EncodeError> + Send + Sync>;

/// A response that is encoded while it is sent.
pub(in crate::api) struct Parts {
    pub(in crate::api) broker: Arc<Broker>,
    /// The value of `Broker::image_changes` for the metadata image that the response is encoded from.
    pub(in crate::api) image_changes_at_start: u64,
    pub(in crate::api) image_bytes: u64,
    pub(in crate::api) work: Budget,
    pub(in crate::api) replies: Budget,
    pub(in crate::api) header: ResponseHeader,
    pub(in crate::api) items: usize,
    pub(in crate::api) body_bytes: usize,
    /// The temporary memory needed to encode one part of the response, in bytes.
    pub(in crate::api) work_bytes: u64,
    pub(in crate::api) encode: EncodePart,
    pub(in crate::api) throttle_ms: u32,
}

/// A sink that skips the bytes already sent, stores what fits, and counts all bytes.
struct Window<'a> {
    out: &'a mut Vec<u8>,
    skip: usize,
    capacity: usize,
    seen: usize,
    /// The last element of the part's long array that began before the end of a window.
    element: Element,
}

/// An element of a long array: its index, and its position in the part.
#[derive(Clone, Copy, Default)]
struct Element {
    index: usize,
    position: usize,
}

impl Sink for Window<'_> {
    fn put(&mut self, bytes: &[u8]) {
        let from = self.skip.saturating_sub(self.seen).min(bytes.len());
        let to = (self.skip + self.capacity).saturating_sub(self.seen).clamp(from, bytes.len());
        self.out.extend_from_slice(&bytes[from..to]);
        self.seen += bytes.len();
    }

    fn wanted_element(&mut self, index: usize) -> Option<usize> {
        if self.seen > self.skip + self.capacity {
            return None;
        }
        if index < self.element.index {
            self.seen = self.element.position;
        } else {
            self.element = Element { index, position: self.seen };
        }
        Some(self.element.index)
    }
}

/// A sink that counts the encoded bytes of a response and notes its first error code.
#[derive(Default)]
struct CountedResponse {
    bytes: usize,
    first_error: Option<i16>,
}

impl Sink for CountedResponse {
    fn put(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len();
    }

    fn put_error(&mut self, code: i16) {
        note_error(&mut self.first_error, code);
        self.bytes += 2;
    }
}

impl Parts {
    fn holder(&self) -> Holder {
        Holder::new("reply", self.header.connection)
    }

    /// Leases the temporary memory needed to encode one part of the response.
    async fn work(&self) -> Result<Option<Lease>, BudgetError> {
        match self.work_bytes {
            0 => Ok(None),
            bytes => lease_or_retry(&self.work, bytes, self.holder()).await.map(Some),
        }
    }

    /// Encodes the response only to count its bytes, and returns its first error code, if any.
    pub(in crate::api) async fn count(&mut self) -> Result<Option<i16>, ConnectionError> {
        let mut counted = CountedResponse::default();
        {
            let _work = self.work().await?;
            let mut turn = Turn::default();
            for part in parts(self.items) {
                let before = counted.bytes;
                (self.encode)(part, &mut counted)?;
                if counted.bytes > MOST_BYTES {
                    return Err(ConnectionError::TooLarge(self.header.api));
                }
                turn.took(counted.bytes - before).await;
            }
        }
        self.body_bytes = counted.bytes;
        Ok(counted.first_error)
    }

    pub(in crate::api) async fn send(&self, receiver: &Receiver) -> Result<(), ConnectionError> {
        let whole = self.header.size_bytes() + self.body_bytes;
        let (mut place, mut sent) = (Place::default(), 0);
        let mut outdated = None;
        while sent < whole {
            // Always lease the encoder's working memory before the send buffer. Only the send buffer is held while waiting
            // for the peer.
            let work = self.work().await?;
            let bytes = (whole - sent).min(WINDOW_BYTES);
            let _lease = match bytes {
                0..=SMALL_BYTES => None,
                bytes => Some(self.replies.lease(bytes as u64 + SEND_BYTES, self.holder()).await?),
            };
            let mut window = Vec::with_capacity(bytes);
            if sent == 0 {
                self.header.put(&mut window, self.body_bytes);
            }
            place.fill(&mut window, bytes, self.items, &self.encode)?;
            drop(work);
            if sent == 0 && self.throttle_ms > 0 {
                super::throttle_time::report(
                    &mut window,
                    self.header.api,
                    self.header.version,
                    self.throttle_ms,
                );
            }
            if window.is_empty() {
                return Err(ConnectionError::ResponseChanged(self.header.api));
            }
            let _owes_progress = receiver.state.holds(Holding::Replies);
            sent += window.len();
            let mut sending =
                std::pin::pin!(receiver.transport.send_bytes(&receiver.state, &window, sent < whole));
            loop {
                match tokio::time::timeout(LOOK_EVERY, &mut sending).await {
                    Ok(result) => break result?,
                    Err(_) => self.check_age(&mut outdated)?,
                }
            }
            self.check_age(&mut outdated)?;
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }

    /// Fails if the response's metadata image has been outdated for `OUTDATED_TIMEOUT`, and there is no memory to keep it.
    /// Old images leave half of the `waiting` budget to delayed fetches.
    fn check_age(&self, outdated: &mut Option<Box<(Instant, Lease)>>) -> Result<(), ConnectionError> {
        if self.broker.metadata.image_changes.load(Ordering::Relaxed) == self.image_changes_at_start {
            return Ok(());
        }
        let waiting = &self.broker.memory.budgets.waiting;
        let (since, lease) = &mut **outdated
            .get_or_insert_with(|| Box::new((Instant::now(), waiting.empty_lease(self.holder()))));
        let missing_bytes = self.image_bytes - lease.bytes();
        let may_continue = since.elapsed() < OUTDATED_TIMEOUT
            || (waiting.stays_within(missing_bytes, waiting.limit() / 2)
                && lease.try_cover(self.image_bytes).is_ok());
        may_continue.then_some(()).ok_or(ConnectionError::Outdated(self.header.api))
    }
}

/// The progress of a response in parts: the next part to encode, counted from `Part::Head`, and how many of its bytes were
/// already sent.
#[derive(Default)]
struct Place {
    part: usize,
    skip: usize,
    element: Element,
}

impl Place {
    /// Encodes the response from here on into the buffer `window`, until that holds `most` bytes or the response is complete.
    fn fill(
        &mut self,
        window: &mut Vec<u8>,
        most: usize,
        items: usize,
        encode: &impl Fn(Part, &mut dyn Sink) -> Result<(), EncodeError>,
    ) -> Result<(), EncodeError> {
        while window.len() < most && self.part < items + 2 {
            let part = match self.part {
                0 => Part::Head,
                at if at <= items => Part::Item(at - 1),
                _ => Part::Tail,
            };
            let capacity = most - window.len();
            let mut sink = Window { out: window, skip: self.skip, capacity, seen: 0, element: self.element };
            encode(part, &mut sink)?;
            *self = if sink.seen > self.skip + capacity {
                Place { part: self.part, skip: self.skip + capacity, element: sink.element }
            } else {
                Place { part: self.part + 1, ..Place::default() }
            };
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use weir_protocol::wire::put_long_array;

    use super::*;

    #[test]
    fn windows_of_any_size_give_the_whole_response_and_encode_each_element_about_once() {
        let mut random = weir_testkit::rng();
        for _ in 0..200 {
            let mut array =
                || Vec::from_iter((0..random.usize(..300)).map(|index| vec![index as u8; index % 7]));
            let (arrays, calls) = ([array(), array(), array()], std::cell::Cell::new(0));
            let encode = |part, w: &mut dyn Sink| {
                w.put(b"start");
                if let Part::Item(index) = part {
                    put_long_array(w, true, &arrays[index], |w, element| {
                        calls.set(calls.get() + 1);
                        w.put(element);
                        Ok(())
                    })?;
                }
                w.put(b"end");
                Ok(())
            };
            let mut whole = Vec::new();
            parts(arrays.len()).for_each(|part| encode(part, &mut whole).unwrap());
            let elements = calls.replace(0);
            let (mut place, mut windows, most) =
                (Place::default(), Vec::<Vec<u8>>::new(), random.usize(1..100));
            while windows.len() * most < whole.len() {
                place.fill(windows.push_mut(Vec::new()), most, arrays.len(), &encode).unwrap();
            }
            assert_eq!(windows.concat(), whole);
            assert!(calls.get() <= elements + windows.len(), "{} calls for {elements} elements", calls.get());
        }
    }

    #[test]
    fn a_response_of_very_many_items_yields_and_fails_when_it_can_never_fit() {
        let calls = std::cell::Cell::new(0);
        let encode = |_, w: &mut dyn Sink| -> Result<(), EncodeError> {
            calls.set(calls.get() + 1);
            w.put(&[0; 1000]);
            Ok(())
        };
        let turns = |items, most| {
            calls.set(0);
            let mut sink = Bounded::new(Vec::new(), 0);
            let mut work = std::pin::pin!(put_items(items, &encode, &mut sink, most));
            let mut context = std::task::Context::from_waker(std::task::Waker::noop());
            let mut turns = 1;
            while work.as_mut().poll(&mut context).is_pending() {
                turns += 1;
            }
            turns
        };
        assert_eq!((turns(3, 10_000), calls.get()), (1, 5));
        let count = turns(1000, u64::MAX);
        assert!(count > 10, "{count}");
        assert_eq!(calls.get(), 1002);
        turns(1_000_000, 10_000);
        assert_eq!(calls.get(), 11, "one more than fit");
    }
}
