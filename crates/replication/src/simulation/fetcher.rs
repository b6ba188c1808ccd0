//! The replica fetcher of a simulated broker. Its decisions are those of [`FollowerLog`] and [`follower`], as in the real broker.

use weir_storage::StorageError;

use super::Planted;
use super::broker::Broker;
use super::network::{Fetch, Fetched, Message};
use crate::fetch_offset::{Cause, FollowerLog};
use crate::follower::{self, Reset};
use crate::leader::Position;

impl Broker {
    fn follower_log(&self) -> FollowerLog {
        let log = &self.log;
        FollowerLog {
            log_start: log.log_start_offset().get(),
            local_start: log.local_start_offset(),
            high_watermark: self.high_watermark(),
            log_end: self.log_end(),
            last_epoch: log.epoch_for_offset(self.log_end() - 1),
            unverified_gap: log.unverified_gap().filter(|_| self.planted != Some(Planted::IgnoresGap)),
            awaits_sync: log.is_end_unsettled() && self.planted != Some(Planted::FetchesPastUnsynced),
            is_electable: self.image.is_electable(self.id),
        }
    }

    /// Sends the next request to the leader, or repairs the log if that needs no request.
    pub(super) fn fetch(&mut self, leader: i32, broker_epoch: i64, now_ms: i64) -> Result<(), StorageError> {
        let (state, leader_epoch) = (self.follower_log(), self.image.leader_epoch);
        if state.is_electable {
            self.log.forget_unverified_gap();
        }
        let offset = match state.fetch_offset(self.is_checked) {
            Ok(fetch_offset) => {
                let position = Position {
                    replica_id: self.id,
                    broker_epoch,
                    fetch_offset,
                    log_start_offset: state.log_start,
                };
                let fetch = Fetch { position, leader_epoch, last_fetched_epoch: state.last_epoch };
                (self.fetching, self.promised_end) = (self.begin(None, now_ms), fetch_offset);
                self.outbox.push((leader, Message::Fetch(self.correlation_id, fetch)));
                return Ok(());
            }
            Err(Cause::Unsynced) => {
                self.events.push("fetches that waited for a sync");
                return self.log.settle_end(now_ms);
            }
            Err(Cause::Gap(gap)) => {
                self.events.push("resets at a gap");
                gap
            }
            Err(Cause::NoEpoch) => state.high_watermark,
            Err(Cause::Empty) => state.log_end,
            Err(Cause::OutOfRange | Cause::Tiered) => unreachable!("only a leader reports these"),
        };
        if !state.is_unverifiable_at(offset) {
            return self.truncate(offset, now_ms);
        }
        self.fetching = self.begin(Some(offset), now_ms);
        self.outbox.push((leader, Message::ListOffsets(self.correlation_id, leader_epoch)));
        Ok(())
    }

    /// Applies the leader's response. `reset_offset` is that of a reset that has asked for the leader's offsets.
    pub(super) fn follow(
        &mut self,
        fetched: Fetched,
        reset_offset: Option<i64>,
        now_ms: i64,
    ) -> Result<(), StorageError> {
        match fetched {
            Fetched::Diverging(end) => {
                let own = self.epoch_end(end.epoch);
                self.events.push("divergences");
                self.is_checked = false;
                self.truncate(
                    follower::truncation_offset(end, own, self.log_end(), self.high_watermark()),
                    now_ms,
                )?;
            }
            Fetched::Offsets { log_start, log_end } => {
                let offset = match (reset_offset, follower::out_of_range(self.log_end(), log_start, log_end))
                {
                    (Some(offset), _) | (None, Reset::Truncate(offset) | Reset::Restart(offset)) => offset,
                    (None, Reset::Retry) => return Ok(()),
                };
                let is_emptied = self.follower_log().is_unverifiable_at(offset);
                self.events.push("resets by the leader's offsets");
                self.truncate(if is_emptied { offset.min(log_start) } else { offset }, now_ms)?;
                self.is_checked = is_emptied;
            }
            Fetched::Broken(bytes) => {
                _ = self.log.append_replicated(&bytes, self.image.leader_epoch, now_ms)?
            }
            Fetched::Records { bytes, high_watermark, log_start } => {
                if self.log.append_replicated(&bytes, self.image.leader_epoch, now_ms)?.needs_flush {
                    self.log.flush(now_ms)?;
                }
                let must_persist = follower::must_persist_log_start(log_start, self.high_watermark());
                let high_watermark =
                    follower::high_watermark(self.high_watermark(), high_watermark, self.log_end());
                self.log.advance_high_watermark(high_watermark);
                let old_start = self.log.log_start_offset().get();
                let new_start = follower::log_start_offset(old_start, log_start, high_watermark);
                if new_start > old_start {
                    let moved = self.log.move_log_start(new_start)?;
                    if must_persist {
                        self.log.persist_log_start(moved)?;
                    }
                }
                self.is_checked = true;
            }
        }
        Ok(())
    }

    fn truncate(&mut self, offset: i64, now_ms: i64) -> Result<(), StorageError> {
        (self.promised_end, self.compared_end) =
            (self.promised_end.min(offset), self.compared_end.min(offset));
        if (self.log.local_start_offset()..=self.log_end()).contains(&offset) {
            self.log.truncate_to(offset, now_ms)?;
        } else {
            self.promised_end = 0;
            self.log.truncate_fully_and_start_at(offset, now_ms)?;
        }
        Ok(())
    }
}
