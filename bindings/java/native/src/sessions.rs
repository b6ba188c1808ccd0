//! The open consumers and their running requests, by the numbers that Java holds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use weir_bridge::{Consumer, Copies, Error, Kind, Record, Request, Result, Step};

use crate::wire::Writer;

static SESSIONS: RwLock<BTreeMap<i64, Arc<Session>>> = RwLock::new(BTreeMap::new());
static NEXT_NUMBER: AtomicI64 = AtomicI64::new(1);

pub(crate) struct Session {
    pub(crate) consumer: Consumer,
    requests: Mutex<BTreeMap<i64, Request<Writer>>>,
    /// The records of the last poll's current round, which are kept while Java deserializes their copies.
    polled: Mutex<Vec<Record>>,
    /// The number of records in that poll's earlier rounds.
    released: AtomicUsize,
    /// The memory charged for the Java heap copies of the last poll's records, if the process has a limit.
    copies: Mutex<Option<Copies>>,
}

pub(crate) fn open(consumer: Consumer) -> i64 {
    let handle = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
    let session = Session {
        consumer,
        requests: Mutex::default(),
        polled: Mutex::default(),
        released: AtomicUsize::new(0),
        copies: Mutex::default(),
    };
    SESSIONS.write().insert(handle, Arc::new(session));
    handle
}

pub(crate) fn get(handle: i64) -> Result<Arc<Session>> {
    SESSIONS.read().get(&handle).cloned().ok_or_else(|| Error::new(Kind::Closed, "the consumer is closed"))
}

/// Unregisters the consumer `handle`. It stops once other threads' calls on it have returned.
pub(crate) fn free(handle: i64) {
    let session = SESSIONS.write().remove(&handle);
    drop(session);
}

impl Session {
    /// Stores a background request until Java sends `forget` for it, and returns its number, encoded for Java.
    pub(crate) fn start<T: Send + 'static>(
        &self,
        request: Request<T>,
        write: impl FnOnce(&mut Writer, T) -> &mut Writer + Send + 'static,
    ) -> Writer {
        let number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
        self.requests.lock().insert(number, request.map(|result| Writer::of(|out| write(out, result))));
        Writer::of(|out| out.i64(number))
    }

    /// Waits for the request `number`. Holding the lock meanwhile delays nobody, because only the thread that is inside the
    /// Java consumer uses its requests.
    pub(crate) fn wait(&self, number: i64, timeout: Duration) -> Result<Step<Writer>> {
        self.consumer.wait(self.requests.lock().get_mut(&number).expect("the request was forgotten"), timeout)
    }

    /// Takes the vector that held the last poll's records, so that the next poll reuses its capacity.
    pub(crate) fn take_polled(&self) -> Vec<Record> {
        std::mem::take(&mut *self.polled.lock())
    }

    /// Replaces `records` with the next round of their poll.
    pub(crate) fn next_round(&self, records: &mut Vec<Record>) -> Result<()> {
        self.released.fetch_add(records.len(), Ordering::Relaxed);
        self.consumer.next_round(records)
    }

    /// As in a fetch (KIP-74), a record that alone exceeds the poll's size limit is returned only as the first record of a poll.
    pub(crate) fn postpone_oversized(&self, records: &mut Vec<Record>, max_bytes: usize) -> Result<()> {
        let has_others = self.released.load(Ordering::Relaxed) + records.len() > 1;
        let oversized = records.pop_if(|last| has_others && crate::records::payload_bytes(last) > max_bytes);
        oversized.map_or(Ok(()), |last| self.consumer.give_back(vec![last]))
    }

    /// Charges the memory limit for the copies of `records` on the Java heap, until Java calls `settle`.
    pub(crate) fn charge_copies(&self, records: &[Record]) {
        let process = self.consumer.process();
        if process.copy_share_bytes() < usize::MAX {
            let bytes: usize = records.iter().map(crate::records::payload_bytes).sum();
            *self.copies.lock() = process.charge_copies(bytes * crate::memory::COPIES);
        }
    }

    pub(crate) fn hold(&self, records: Vec<Record>) {
        *self.polled.lock() = records;
    }

    /// Releases the first `delivered` records of the last poll, and gives the others back to be polled again. Unlike a seek,
    /// that needs no fetch, and an auto commit still does not cover the delivered records. If Java has lost records of an earlier
    /// round, as it does after an `Error`, it delivers none, and the whole poll is fetched again.
    pub(crate) fn settle(&self, delivered: usize) -> Result<()> {
        self.copies.lock().take();
        let mut records = self.take_polled();
        let mut result = Ok(());
        match delivered.checked_sub(self.released.swap(0, Ordering::Relaxed)) {
            None => self.consumer.take_back(),
            Some(count) if count < records.len() => {
                result = self.consumer.give_back(records.split_off(count))
            }
            Some(_) => {}
        }
        records.clear();
        self.hold(records);
        result
    }

    pub(crate) fn forget(&self, number: i64) {
        self.requests.lock().remove(&number);
    }
}
