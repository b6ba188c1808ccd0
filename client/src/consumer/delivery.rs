//! Chooses the partition whose records are delivered next: a deficit round robin in bytes.

use super::assignment::Assignment;
use super::decode::{Outcome, Position, Sink};
use super::memory::{Account, QUANTUM_BYTES, Shortage};
use super::partition::{Partition, Phase, Stop};
use super::quota::FetchQuota;
use super::record::Record;
use crate::{Error, TopicPartition};

/// The most rounds of the round robin over partitions in which a partition is skipped after it has delivered a large batch.
const MAX_DEBT_TURNS: isize = 8;

/// The follow-up actions that a poll must take after it has taken records from the prefetched data.
#[derive(Debug, Default)]
pub(super) struct Effects {
    pub(super) shortage: Option<Shortage>,
    /// Whether delivering records has made a partition need a new fetch or offset lookup.
    pub(super) needs_requests: bool,
    /// Whether the current poll must return the records that it has collected before any more can be delivered.
    pub(super) must_return: bool,
    pub(super) has_finished_chunk: bool,
}

impl Assignment {
    /// Moves prefetched records into `sink`, the result of poll number `poll`. Only Java's polls have a `quota`.
    pub(super) fn deliver(
        &mut self,
        sink: &mut Sink<'_>,
        quota: &mut Option<FetchQuota>,
        poll: u64,
        account: &Account,
    ) -> Effects {
        let (mut effects, mut postponed) = (Effects::default(), Vec::new());
        self.deliver_returned(sink, poll);
        while !sink.is_full() {
            let Some((id, _)) = self.decoder.current() else {
                if self.begin_next_chunk(sink, quota.as_ref(), &mut postponed, &mut effects) {
                    continue;
                } else {
                    break;
                }
            };
            // The map's own key stays borrowed while the decoder changes.
            let Some((id, partition)) = self.partitions.range_mut(id..).next().filter(|(key, _)| *key == id)
            else {
                break;
            };
            let (Some(position), None) = (&mut partition.position, partition.paused_since) else {
                let (id, is_paused) = (id.clone(), partition.paused_since.is_some());
                // A partly decompressed batch would have to be read again, so the decoder keeps it unless another partition
                // has records to deliver.
                let waits =
                    |it: &Partition| it.has_deliverable() || it.awaits_turn && it.paused_since.is_none();
                let is_waiting = |id: &TopicPartition| self.partitions.get(id).is_some_and(waits);
                if is_paused && !self.ready.iter().any(is_waiting) {
                    break;
                }
                self.put_back(&id);
                continue;
            };
            if partition.before_poll.is_none_or(|(number, _)| number != poll) {
                partition.before_poll = Some((poll, *position));
            }
            let (count, start_offset) = (sink.records.len(), position.offset);
            let unread_bytes = self.decoder.unread_bytes();
            let outcome = self.decoder.read(position, sink, account);
            if let Some(quota) = quota {
                let last = sink.records[count..].last();
                if position.offset > last.map_or(start_offset, |record| record.offset().saturating_add(1)) {
                    self.skipped.insert(id.clone());
                }
                quota.spend(id, partition.source(), unread_bytes.saturating_sub(self.decoder.unread_bytes()));
            }
            if sink.records.len() > count {
                for consumed in [&mut partition.consumed, &mut self.consumed] {
                    consumed.records += (sink.records.len() - count) as u64;
                    consumed.bytes += sink.parsed_bytes as u64;
                }
            }
            sink.parsed_bytes = 0;
            match outcome {
                Outcome::Finished => {
                    (self.may_have_end, effects.has_finished_chunk) = (true, true);
                    effects.needs_requests |= partition.rejoins();
                }
                Outcome::Full => {}
                Outcome::TurnEnded => {
                    partition.credit = -MAX_DEBT_TURNS * QUANTUM_BYTES;
                    let Some(id) = self.decoder.current().map(|(id, _)| id.clone()) else { break };
                    self.put_back(&id);
                }
                // Memory is short, so return the records collected so far. The application will probably drop them before it
                // polls again.
                Outcome::Short(_) if !sink.records.is_empty() => {
                    effects.must_return = true;
                    break;
                }
                Outcome::Short(shortage) if account.could_fit(shortage) && self.evict_longest_queue() => {
                    account.set_decoder_shortage(Some(shortage));
                    effects.needs_requests = true;
                }
                Outcome::Short(shortage) => {
                    effects.shortage = Some(shortage);
                    break;
                }
                Outcome::Failed(error) => {
                    let Some(id) = self.decoder.current().map(|(id, _)| id.clone()) else { break };
                    self.discard(&id);
                    self.decoder.release_unused();
                    self.stop(&id, Stop::Failed(error));
                }
            }
        }
        self.ready.extend(postponed);
        effects
    }

    /// Starts decoding the received batches of the next partition in the round-robin queue. Returns false if there is
    /// nothing to deliver now. Partitions that have used their `quota` move from that queue to `postponed`.
    fn begin_next_chunk(
        &mut self,
        sink: &Sink<'_>,
        quota: Option<&FetchQuota>,
        postponed: &mut Vec<TopicPartition>,
        effects: &mut Effects,
    ) -> bool {
        // A poll without a record ignores the quota, because nothing would wake it for the batches that it has left.
        let quota = quota.filter(|_| !sink.records.is_empty());
        while let Some(id) = self.ready.pop_front() {
            let Some(partition) = self.partitions.get_mut(&id) else { continue };
            partition.awaits_turn &= !partition.has_deliverable();
            if partition.awaits_turn && partition.credit > 0 {
                // It keeps its credit, and so takes this turn when its records arrive. Otherwise frequent seeks would starve it.
                (partition.awaits_turn, partition.is_ready, effects.needs_requests) = (false, false, true);
            } else if !partition.awaits_turn && !partition.has_deliverable() {
                (partition.is_ready, partition.credit) = (false, partition.credit.min(0));
            } else if let Some((quota, chunk)) = quota.zip(partition.queue.front())
                && !quota.allows(&id, partition.source(), chunk.unread_bytes())
            {
                postponed.push(id);
            } else if partition.credit <= 0 {
                partition.credit += QUANTUM_BYTES;
                self.ready.push_back(id);
            } else if let Some(chunk) = partition.queue.pop_front() {
                let bytes = chunk.charged_bytes();
                partition.queued_bytes -= bytes;
                partition.credit = (partition.credit - bytes as isize).max(-MAX_DEBT_TURNS * QUANTUM_BYTES);
                partition.taken_bytes = bytes;
                effects.needs_requests |= partition.rejoins();
                if partition.queue.is_empty() {
                    partition.queue.shrink_to(4);
                }
                self.ready.push_front(id.clone());
                self.decoder.begin(id, chunk);
                return true;
            } else if !sink.records.is_empty() || !self.skipped.is_empty() {
                // Return the poll's result first. The error stays with its partition until a poll returns it, so that a
                // seek or a revocation withdraws it.
                self.ready.push_front(id);
                effects.must_return = true;
                return false;
            } else {
                partition.is_ready = false;
                let offset = partition.fetch_offset;
                match partition.stop.take() {
                    Some(Stop::Failed(error)) => {
                        partition.phase = Phase::Stopped;
                        partition.failure = Some(Box::new(error.clone()));
                        self.errors.push_back(error);
                        return false;
                    }
                    _ => {
                        // Forget the topic id. If the topic was recreated, this offset reset already covers that, and the
                        // new id must not cause a second one.
                        partition.topic_id = Default::default();
                        self.is_metadata_stale = true;
                        tracing::warn!(partition = %id, offset, "the position is out of range; applying auto.offset.reset");
                        self.reset(&id, Error::OffsetOutOfRange { partition: id.clone(), offset });
                        effects.needs_requests = true;
                    }
                }
            }
        }
        false
    }

    /// Returns the batches that are being decoded to their partition's queue, so that the decoder can serve other
    /// partitions.
    pub(super) fn put_back(&mut self, id: &TopicPartition) {
        let unread_bytes = self.decoder.unread_bytes();
        match (self.decoder.interrupt(), self.partitions.get_mut(id)) {
            (Some(chunk), Some(partition)) => {
                chunk.mark_prefetched();
                partition.queued_bytes += chunk.charged_bytes();
                partition.queue.push_front(chunk);
            }
            _ => {
                self.pool.count_discarded(unread_bytes);
                self.discard(id);
            }
        }
        self.mark_ready(id);
    }
}

impl Assignment {
    /// Takes back `records` to deliver them again, and rewinds their partitions' positions. They must be the last records
    /// that poll number `poll` delivered from those partitions. Records of a partition that has had a seek or was revoked
    /// since then are dropped.
    pub(super) fn give_back(&mut self, records: Vec<Record>, poll: u64) {
        for record in records.into_iter().rev() {
            let id = record.topic_partition();
            let Some(partition) = self.partitions.get_mut(id) else { continue };
            let is_from_poll = partition.before_poll.is_some_and(|(number, _)| number == poll);
            let Some(position) = partition.position.as_mut().filter(|_| is_from_poll) else { continue };
            self.returned.ends.entry(id.clone()).or_insert((0, *position)).0 += 1;
            *position = Position { offset: record.offset(), epoch: record.leader_epoch().unwrap_or(-1) };
            self.returned.records.push_front(record);
        }
        let is_paused =
            |id: &&TopicPartition| self.partitions.get(*id).is_some_and(|p| p.paused_since.is_some());
        for id in Vec::from_iter(self.returned.ends.keys().filter(is_paused).cloned()) {
            self.discard(&id);
        }
    }

    pub(super) fn deliver_returned(&mut self, sink: &mut Sink<'_>, poll: u64) {
        while !sink.is_full() {
            let Some(record) = self.returned.records.pop_front() else { return };
            let id = record.topic_partition();
            let (Some(partition), Some((count, end))) =
                (self.partitions.get_mut(id), self.returned.ends.get_mut(id))
            else {
                continue;
            };
            if partition.before_poll.is_none_or(|(number, _)| number != poll) {
                partition.before_poll = partition.position.map(|position| (poll, position));
            }
            *count -= 1;
            if *count == 0 {
                partition.position = Some(*end);
                self.returned.ends.remove(id);
                self.may_have_end = true;
            } else {
                let epoch = record.leader_epoch().unwrap_or(-1);
                partition.position = Some(Position { offset: record.offset().saturating_add(1), epoch });
            }
            let size_bytes = record.size_bytes();
            sink.spend(size_bytes);
            sink.push(record, size_bytes);
        }
    }
}
