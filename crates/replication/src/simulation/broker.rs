//! One incarnation of a simulated broker: a real log, led by a [`Leader`] or filled by `fetcher`.

use std::io::IoSlice;
use std::sync::Arc;

use fastrand::Rng;
use weir_budget::Budget;
use weir_protocol::messages::ErrorCode;
use weir_protocol::records::HEADER_SIZE_BYTES;
use weir_storage::{AppendOptions, AppendOrigin, CleanerConfig, Log, LogManager, StorageError};

use super::controller::Image;
use super::history::{Batch, read_bytes};
use super::machine::Machine;
use super::network::{Fetch, Fetched, Message};
use super::{CONTROLLER, LAG_MS, Planted, SESSION_MS, Violation};
use crate::EpochEnd;
use crate::leader::{Committed, Follower, Leader, Moment, Proposal, divergence};

const REQUEST_TIMEOUT_MS: i64 = 25;
const FETCH_BYTES: u32 = 1200;
/// Admission counts each byte this many times, so that small batches reach its limits.
const ADMISSION_SCALE: usize = 4096;

/// A request whose response is awaited. Any other response is from a connection that was closed.
#[derive(Debug)]
pub(super) struct InFlight<T> {
    correlation_id: u64,
    sent_ms: i64,
    request: T,
}

/// A batch whose producer waits for the high watermark.
pub(super) struct Unacknowledged {
    pub(super) offset: i64,
    pub(super) batch_id: i64,
    /// Whether a later leader had already taken over when the batch was appended.
    pub(super) was_deposed: bool,
}

pub(super) struct Broker {
    pub(super) id: i32,
    pub(super) planted: Option<Planted>,
    pub(super) logs: LogManager,
    pub(super) log: Arc<Log>,
    incarnation: u32,
    pub(super) broker_epoch: Option<i64>,
    pub(super) image: Image,
    pub(super) leader: Option<Leader>,
    unacknowledged: Vec<Unacknowledged>,
    pub(super) correlation_id: u64,
    /// The fetcher's request. A ListOffsets request has the offset of its reset.
    pub(super) fetching: Option<InFlight<Option<i64>>>,
    /// Whether the log is known to agree with the leader's in this leader epoch.
    pub(super) is_checked: bool,
    altering: Option<InFlight<Proposal>>,
    /// The messages that this simulated broker has yet to send, each with its destination's id.
    pub(super) outbox: Vec<(i32, Message)>,
    /// The offset up to which this replica has acknowledged records, to its leader or to producers.
    pub(super) promised_end: i64,
    /// The offset up to which the log has been compared with the committed history.
    pub(super) compared_end: i64,
    /// The events that the simulation has yet to count.
    pub(super) events: Vec<&'static str>,
}

impl Broker {
    pub(super) fn start(
        id: i32,
        machine: &mut Machine,
        planted: Option<Planted>,
        now_ms: i64,
    ) -> Result<Self, StorageError> {
        let was_kafka = planted == Some(Planted::IgnoresGap) || machine.incarnation % 4 == 3;
        let (logs, log) = machine.open(was_kafka, now_ms)?;
        Ok(Broker {
            id,
            planted,
            logs,
            log,
            incarnation: machine.incarnation,
            broker_epoch: None,
            image: Image::default(),
            leader: None,
            unacknowledged: Vec::new(),
            correlation_id: u64::from(machine.incarnation) << 32,
            fetching: None,
            is_checked: false,
            altering: None,
            outbox: Vec::new(),
            promised_end: machine.promised_end,
            compared_end: 0,
            events: Vec::new(),
        })
    }

    pub(super) fn log_end(&self) -> i64 {
        self.log.log_end_offset().get()
    }

    pub(super) fn high_watermark(&self) -> i64 {
        self.log.high_watermark().get()
    }

    fn at(&self, now_ms: i64) -> Moment {
        Moment { log_end: self.log_end(), now_ms, max_lag_ms: LAG_MS }
    }

    pub(super) fn epoch_end(&self, epoch: i32) -> Option<EpochEnd> {
        self.log.end_offset_for_epoch(epoch).map(|(epoch, end_offset)| EpochEnd { epoch, end_offset })
    }

    /// Appends a batch if this broker believes that it leads, and admits it. A sync that the batch needs follows later.
    pub(super) fn produce(
        &mut self,
        batch: &Batch,
        is_acks_all: bool,
        was_deposed: bool,
        now_ms: i64,
    ) -> Result<(), StorageError> {
        let (at, bytes) = (self.at(now_ms), batch.bytes.len() * ADMISSION_SCALE);
        let Some(leader) =
            self.leader.as_mut().filter(|it| !is_acks_all || it.isr_size() >= self.image.min_isr)
        else {
            return Ok(());
        };
        let is_fetching = |it: &Follower| now_ms.saturating_sub(it.last_fetch_ms()) <= REQUEST_TIMEOUT_MS;
        if leader.admit(bytes, is_acks_all, at, is_fetching).is_err() {
            self.events.push("batches that admission delayed");
            return Ok(());
        }
        let options =
            AppendOptions { leader_epoch: leader.epoch(), origin: AppendOrigin::Coordinator, now_ms };
        let body = [IoSlice::new(&batch.bytes[HEADER_SIZE_BYTES..])];
        let offset = self.log.append_as_leader(&batch.header, &body, &options)?.first_offset;
        self.events.extend(was_deposed.then_some("appends of a deposed leader"));
        self.unacknowledged.extend(is_acks_all.then(|| Unacknowledged {
            offset,
            batch_id: batch.id(),
            was_deposed,
        }));
        Ok(())
    }

    /// Tells the log whether it is the only copy, and returns the offset that the high watermark may reach.
    fn acknowledgeable_end(&self) -> i64 {
        let is_alone = |leader: &Leader| match self.planted {
            Some(Planted::SyncsOnlyAfterShrinking) => leader.isr_size() == 1,
            planted => leader.is_alone() && planted != Some(Planted::TrustsOnlyCopy),
        };
        self.log.set_only_copy(self.leader.as_ref().is_some_and(is_alone));
        self.log.acknowledgeable_end()
    }

    /// Advances the high watermark, and returns the writes that can now be acknowledged to their producers.
    pub(super) fn acknowledge(&mut self) -> Vec<Unacknowledged> {
        let end = self.acknowledgeable_end();
        let Some(high_watermark) = self.leader.as_mut().and_then(|leader| leader.advance(end)) else {
            return Vec::new();
        };
        self.log.advance_high_watermark(high_watermark);
        self.promised_end = self.promised_end.max(high_watermark);
        let count = self.unacknowledged.partition_point(|it| it.offset < high_watermark);
        self.unacknowledged.drain(..count).collect()
    }

    /// Does, by chance, some work of the broker's other threads.
    pub(super) fn maintain(&mut self, rng: &mut Rng, now_ms: i64) -> Result<(), Violation> {
        match rng.u32(..600) {
            0..4 => _ = self.log.flush(now_ms)?,
            4..7 => self.logs.checkpoint()?,
            7..10 if self.log.config().compact => {
                let cleaned = self.log.clean(
                    &CleanerConfig::default(),
                    &Budget::root("cleaner", 8 << 20),
                    now_ms,
                    &mut |_| true,
                )?;
                self.events.extend((cleaned.retained_bytes < cleaned.read_bytes).then_some("compactions"));
                self.compared_end = 0;
            }
            7..10 => _ = self.log.apply_retention(now_ms)?,
            10..40 if self.log.is_read_only() => self.logs.tick(now_ms),
            400.. if self.leader.is_some() && self.log.awaits_sync() => _ = self.log.flush(now_ms)?,
            _ => {}
        }
        Ok(())
    }

    pub(super) fn begin<T>(&mut self, request: T, sent_ms: i64) -> Option<InFlight<T>> {
        self.correlation_id += 1;
        Some(InFlight { correlation_id: self.correlation_id, sent_ms, request })
    }

    pub(super) fn tick(&mut self, now_ms: i64) -> Result<(), StorageError> {
        if now_ms % (SESSION_MS / 8) == 0 {
            let (incarnation, clean_epoch) = (self.incarnation, self.log.log_dir().previous_broker_epoch());
            self.outbox.push((CONTROLLER, Message::Heartbeat { incarnation, clean_epoch }));
        }
        let Some(broker_epoch) = self.broker_epoch else { return Ok(()) };
        self.fetching.take_if(|it| now_ms - it.sent_ms > REQUEST_TIMEOUT_MS);
        self.altering.take_if(|it| now_ms - it.sent_ms > REQUEST_TIMEOUT_MS);
        let at = self.at(now_ms);
        if let Some(leader) = &mut self.leader {
            leader.check_lag(at, |id| self.image.active.get(&id).copied());
        }
        if let Some(leader) = &self.leader {
            let proposal = leader.safe_proposal(self.acknowledgeable_end());
            if let Some(proposal) = proposal.filter(|_| self.altering.is_none()).cloned() {
                self.altering = self.begin(proposal.clone(), now_ms);
                self.outbox.push((CONTROLLER, Message::Alter(self.correlation_id, broker_epoch, proposal)));
            }
        } else if let Some(leader) = self.image.leader.filter(|_| self.fetching.is_none()) {
            self.fetch(leader, broker_epoch, now_ms)?;
        }
        Ok(())
    }

    pub(super) fn receive(&mut self, from: i32, message: Message, now_ms: i64) -> Result<(), StorageError> {
        match message {
            Message::Metadata { incarnation, broker_epoch, image } => {
                if incarnation == self.incarnation && image.version > self.image.version {
                    self.broker_epoch = Some(broker_epoch);
                    self.apply(image, now_ms)?;
                }
            }
            Message::Fetch(correlation_id, Fetch { leader_epoch, .. })
            | Message::ListOffsets(correlation_id, leader_epoch)
                if self.leader.as_ref().is_none_or(|leader| leader.epoch() != leader_epoch) =>
            {
                self.outbox
                    .push((from, Message::Fetched(correlation_id, Err(ErrorCode::NOT_LEADER_OR_FOLLOWER))));
            }
            Message::Fetch(correlation_id, fetch) => {
                let response = self.serve(fetch, now_ms)?;
                self.outbox.push((from, Message::Fetched(correlation_id, response)));
            }
            Message::ListOffsets(correlation_id, _) => {
                self.outbox.push((from, Message::Fetched(correlation_id, Ok(self.offsets()))));
            }
            Message::Fetched(correlation_id, response) => {
                let sent = self.fetching.take_if(|it| it.correlation_id == correlation_id);
                if let (Some(sent), Ok(fetched)) = (sent, response) {
                    self.follow(fetched, sent.request, now_ms)?;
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
        Ok(())
    }

    fn apply(&mut self, image: Image, now_ms: i64) -> Result<(), StorageError> {
        let old = std::mem::replace(&mut self.image, image);
        let state = self.image.state();
        if state.leader_epoch != old.leader_epoch {
            (self.leader, self.fetching, self.is_checked) = (None, None, false);
            self.unacknowledged.clear();
            if self.image.leader == Some(self.id) {
                // Like the real broker, this one leads even if its log cannot record the epoch.
                let begun = self.log.begin_leader_epoch(state.leader_epoch);
                let mut leader = Leader::new(
                    self.id,
                    state,
                    self.image.min_isr as i32,
                    self.log_end(),
                    self.high_watermark(),
                    now_ms,
                );
                if let Some(Planted::InLeader(bug)) = self.planted {
                    leader.bug = Some(bug);
                }
                self.leader = Some(leader);
                return begun;
            }
        } else if let Some(leader) = &mut self.leader {
            leader.update(state, now_ms);
        }
        Ok(())
    }

    fn offsets(&self) -> Fetched {
        Fetched::Offsets { log_start: self.log.log_start_offset().get(), log_end: self.log_end() }
    }

    fn serve(&mut self, fetch: Fetch, now_ms: i64) -> Result<Result<Fetched, ErrorCode>, StorageError> {
        let Fetch { position, last_fetched_epoch, .. } = fetch;
        let (offset, log_start, at) =
            (position.fetch_offset, self.log.log_start_offset().get(), self.at(now_ms));
        match last_fetched_epoch
            .map_or(Ok(None), |epoch| divergence(epoch, offset, log_start, self.epoch_end(epoch)))
        {
            Ok(None) if (log_start..=at.log_end).contains(&offset) => {}
            Ok(Some(end)) => return Ok(Ok(Fetched::Diverging(end))),
            _ => return Ok(Ok(self.offsets())),
        }
        let (bytes, high_watermark) = (read_bytes(&self.log, offset, FETCH_BYTES)?, self.high_watermark());
        let leader = self.leader.as_mut().unwrap();
        let active_epoch = || self.image.active.get(&position.replica_id).copied();
        Ok(leader.fetched(position, at, log_start, active_epoch).map(|_| {
            if !bytes.is_empty() {
                leader.note_served(position.replica_id);
            }
            Fetched::Records { bytes, high_watermark, log_start }
        }))
    }
}
