//! A simulated broker: a log in memory, driven by [`Leader`] and the functions of [`follower`].

use weir_protocol::messages::ErrorCode;

use super::controller::Image;
use super::network::{Fetch, Fetched, Message};
use super::{CONTROLLER, LAG_MS, MIN_ISR, SESSION_MS};
use crate::EpochEnd;
use crate::follower::{self, Reset, Verdict};
use crate::leader::{Bug, Committed, Leader, Moment, Position, Proposal, divergence};

const REQUEST_TIMEOUT_MS: i64 = 25;
const RECORDS_PER_FETCH: usize = 8;

/// A batch of one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) epoch: i32,
    pub(super) value: u32,
}

/// A request whose response is awaited. Any other response is from a connection that was closed.
#[derive(Debug)]
struct InFlight<T> {
    correlation_id: u64,
    sent_ms: i64,
    request: T,
}

#[derive(Debug, Default)]
pub(super) struct Broker {
    id: i32,
    bug: Option<Bug>,
    pub(super) log: Vec<Record>,
    pub(super) high_watermark: i64,
    /// The log end offset and the high watermark that the simulated broker has flushed to disk.
    flushed: (usize, i64),
    incarnation: u32,
    was_clean: bool,
    pub(super) is_down: bool,
    pub(super) broker_epoch: Option<i64>,
    image: Image,
    pub(super) leader: Option<Leader>,
    /// Offsets whose producers wait for the high watermark.
    unacknowledged: Vec<i64>,
    correlation_id: u64,
    fetching: Option<InFlight<i32>>,
    altering: Option<InFlight<Proposal>>,
    /// The messages that this simulated broker has yet to send, each with its destination's id.
    pub(super) outbox: Vec<(i32, Message)>,
    pub(super) truncations: u32,
}

impl Broker {
    pub(super) fn new(id: i32, bug: Option<Bug>) -> Self {
        Broker { id, bug, ..Broker::default() }
    }

    fn log_end(&self) -> i64 {
        self.log.len() as i64
    }

    fn at(&self, now_ms: i64) -> Moment {
        Moment { log_end: self.log_end(), now_ms, max_lag_ms: LAG_MS }
    }

    /// Finds where a leader epoch ends in the simulated log, as a real log's epoch cache does. A leader knows its own epoch
    /// even before it has written a record.
    fn epoch_end(&self, epoch: i32) -> Option<EpochEnd> {
        let latest = self.leader.as_ref().map(Leader::epoch).or(self.log.last().map(|it| it.epoch))?;
        let end = self.log.partition_point(|record| record.epoch <= epoch);
        let found = self.log[..end].last().filter(|_| epoch != latest).map_or(epoch, |record| record.epoch);
        (epoch <= latest).then_some(EpochEnd { epoch: found, end_offset: end as i64 })
    }

    fn truncate(&mut self, offset: i64) {
        self.log.truncate(offset as usize);
        self.high_watermark = self.high_watermark.min(offset);
        self.flushed = (self.flushed.0.min(offset as usize), self.flushed.1.min(offset));
    }

    pub(super) fn flush(&mut self) {
        self.flushed = (self.log.len(), self.high_watermark);
    }

    pub(super) fn wipe(&mut self) {
        self.flushed = (0, 0);
    }

    /// Stops the simulated broker, which keeps only the state that it has flushed to disk. A clean stop flushes first.
    pub(super) fn stop(&mut self, is_clean: bool) {
        if is_clean {
            self.flush();
        }
        let Broker { id, bug, flushed, correlation_id, truncations, .. } = *self;
        let (log, high_watermark) = (self.log[..flushed.0].to_vec(), flushed.1);
        let (incarnation, was_clean) = (self.incarnation + 1, is_clean);
        let stopped = Broker { incarnation, was_clean, is_down: true, truncations, ..Broker::new(id, bug) };
        *self = Broker { log, high_watermark, flushed, correlation_id, ..stopped };
    }

    /// Appends with `acks=all`, if this broker believes that it is a leader with enough replicas.
    pub(super) fn produce(&mut self, value: u32) -> Option<Record> {
        let leader = self.leader.as_ref().filter(|it| it.isr_size() >= MIN_ISR)?;
        let record = Record { epoch: leader.epoch(), value };
        self.unacknowledged.push(self.log_end());
        self.log.push(record);
        Some(record)
    }

    /// Advances the high watermark, and returns the writes that can now be acknowledged to their producers.
    pub(super) fn acknowledge(&mut self) -> Vec<(i64, Record)> {
        let log_end = self.log_end();
        if let Some(high_watermark) = self.leader.as_mut().and_then(|leader| leader.advance(log_end)) {
            self.high_watermark = high_watermark;
        }
        let count = self.unacknowledged.partition_point(|offset| *offset < self.high_watermark);
        self.unacknowledged.drain(..count).map(|offset| (offset, self.log[offset as usize])).collect()
    }

    fn begin<T>(&mut self, request: T, sent_ms: i64) -> Option<InFlight<T>> {
        self.correlation_id += 1;
        Some(InFlight { correlation_id: self.correlation_id, sent_ms, request })
    }

    pub(super) fn tick(&mut self, now_ms: i64) {
        if now_ms % (SESSION_MS / 8) == 0 {
            let Broker { incarnation, was_clean, .. } = *self;
            self.outbox.push((CONTROLLER, Message::Heartbeat { incarnation, was_clean }));
        }
        let Some(broker_epoch) = self.broker_epoch else { return };
        self.fetching.take_if(|it| now_ms - it.sent_ms > REQUEST_TIMEOUT_MS);
        self.altering.take_if(|it| now_ms - it.sent_ms > REQUEST_TIMEOUT_MS);
        let at = self.at(now_ms);
        if let Some(leader) = &mut self.leader {
            leader.check_lag(at, |id| self.image.active.get(&id).copied());
            if let Some(proposal) = leader.proposal().filter(|_| self.altering.is_none()).cloned() {
                self.altering = self.begin(proposal.clone(), now_ms);
                self.outbox.push((CONTROLLER, Message::Alter(self.correlation_id, broker_epoch, proposal)));
            }
        } else if let Some(leader) = self.image.leader.filter(|_| self.fetching.is_none()) {
            let leader_epoch = self.image.leader_epoch;
            let position =
                Position { replica_id: self.id, broker_epoch, fetch_offset: at.log_end, log_start_offset: 0 };
            let fetch =
                Fetch { position, leader_epoch, last_fetched_epoch: self.log.last().map(|it| it.epoch) };
            self.fetching = self.begin(leader_epoch, now_ms);
            self.outbox.push((leader, Message::Fetch(self.correlation_id, fetch)));
        }
    }

    pub(super) fn receive(&mut self, from: i32, message: Message, now_ms: i64) {
        match message {
            Message::Metadata { incarnation, broker_epoch, image } => {
                if incarnation == self.incarnation && image.version > self.image.version {
                    self.broker_epoch = Some(broker_epoch);
                    self.apply(image, now_ms);
                }
            }
            Message::Fetch(correlation_id, fetch) => {
                let response = self.serve(fetch, now_ms);
                self.outbox.push((from, Message::Fetched(correlation_id, response)));
            }
            Message::Fetched(correlation_id, response) => {
                let sent = self.fetching.take_if(|it| it.correlation_id == correlation_id);
                if let (Some(sent), Ok(fetched)) = (sent, response) {
                    self.follow(sent.request, fetched);
                }
            }
            Message::Altered(correlation_id, response) => {
                let sent = self.altering.take_if(|it| it.correlation_id == correlation_id);
                if let (Some(sent), Some(leader)) = (sent, &mut self.leader) {
                    let response = response.as_ref().map_err(|code| *code).map(|new| Committed {
                        leader_epoch: new.leader_epoch,
                        partition_epoch: new.partition_epoch,
                        isr: &new.isr,
                    });
                    leader.resolve(&sent.request, response, now_ms);
                }
            }
            Message::Heartbeat { .. } | Message::Alter(..) => unreachable!("for the controller"),
        }
    }

    fn apply(&mut self, image: Image, now_ms: i64) {
        if image.leader_epoch != self.image.leader_epoch {
            (self.fetching, self.unacknowledged) = (None, Vec::new());
            self.leader = (image.leader == Some(self.id)).then(|| {
                let (log_end, high_watermark) = (self.log_end(), self.high_watermark);
                let mut leader =
                    Leader::new(self.id, image.state(), MIN_ISR as i32, log_end, high_watermark, now_ms);
                leader.bug = self.bug;
                leader
            });
        } else if let Some(leader) = &mut self.leader {
            leader.update(image.state(), now_ms);
        }
        self.image = image;
    }

    fn serve(&mut self, fetch: Fetch, now_ms: i64) -> Result<Fetched, ErrorCode> {
        let Fetch { position, leader_epoch, last_fetched_epoch } = fetch;
        if self.leader.as_ref().is_none_or(|leader| leader.epoch() != leader_epoch) {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        let (offset, at) = (position.fetch_offset, self.at(now_ms));
        match last_fetched_epoch.map_or(Ok(None), |epoch| divergence(epoch, offset, 0, self.epoch_end(epoch)))
        {
            Ok(None) => {}
            Ok(Some(end)) => return Ok(Fetched::Diverging(end)),
            Err(_) => return Ok(Fetched::OutOfRange { log_end: at.log_end }),
        }
        let active_epoch = || self.image.active.get(&position.replica_id).copied();
        self.leader.as_mut().unwrap().fetched(position, at, active_epoch)?;
        let records = self.log[offset as usize..].iter().take(RECORDS_PER_FETCH).copied().collect();
        Ok(Fetched::Records { offset, records, high_watermark: self.high_watermark })
    }

    fn follow(&mut self, request_epoch: i32, fetched: Fetched) {
        match fetched {
            Fetched::Diverging(end) => {
                let own = self.epoch_end(end.epoch);
                self.truncations += 1;
                self.truncate(follower::truncation_offset(end, own, self.log_end(), self.high_watermark));
            }
            Fetched::OutOfRange { log_end } => {
                if let Reset::Truncate(offset) = follower::out_of_range(self.log_end(), 0, log_end) {
                    self.truncate(offset);
                }
            }
            Fetched::Records { offset, records, high_watermark } => {
                for (offset, record) in (offset..).zip(records) {
                    if follower::check_batch(request_epoch, self.log_end(), record.epoch, offset)
                        != Verdict::Append
                    {
                        return;
                    }
                    self.log.push(record);
                }
                self.high_watermark =
                    follower::high_watermark(self.high_watermark, high_watermark, self.log_end());
            }
        }
    }
}
