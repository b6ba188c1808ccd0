//! Tells the memory's policy what a consumer holds and how it is polled, and frees what the policy takes back.

use std::time::Duration;

use tokio::time::Instant;

use super::memory::{Holding, Paused, Reclaim, Release};
use super::partition::Partition;
use super::shared::{Shared, State};

impl State {
    /// Notes how the application polls. Its previous poll ended at `idle_since`.
    pub(super) fn observe_poll(&mut self, idle_since: Option<Instant>) {
        if self.is_hosted {
            self.caller.begin_poll();
        }
        let absence = idle_since.filter(|_| self.is_dormant && self.polls > 1).map(|since| since.elapsed());
        let pause = std::mem::take(&mut self.assignment.resumed_after);
        self.assignment.longest_break =
            self.assignment.longest_break.max(pause).max(absence.unwrap_or_default());
    }
}

impl Reclaim for Shared {
    fn needs_batch(&self) -> bool {
        let State { assignment, is_suspended, .. } = &*self.state.lock();
        let mut ready = assignment.ready.iter().filter_map(|id| assignment.partitions.get(id));
        !is_suspended
            && !assignment.is_decoding_unpaused()
            && !ready.any(Partition::has_deliverable)
            && assignment.has_active_partition()
    }

    fn paused(&self) -> Paused {
        self.state.lock().assignment.paused()
    }

    fn holding(&self, may_block: bool) -> Holding {
        let state = if may_block { Some(self.state.lock()) } else { self.state.try_lock() };
        let Some(state) = state else { return Holding::default() };
        let (State { assignment, caller, .. }, now) = (&*state, Instant::now());
        let age = |since: Option<Instant>| since.map_or(Duration::ZERO, |since| now - since);
        let with_data = || assignment.partitions.iter().filter(|(id, it)| assignment.has_data(id, it));
        let paused_since = with_data().filter_map(|(_, partition)| partition.paused_since).min();
        let shares = paused_since.map(|_| self.shares(assignment));
        let current_wait = age(caller.waiting_since.filter(|_| state.idle_since.is_none()));
        Holding {
            has_batches: with_data().next().is_some(),
            excess: shares
                .and_then(|shares| assignment.loads().filter_map(|load| shares.excess(&load)).max()),
            round_bytes: shares.map_or(0, |shares| shares.round_bytes),
            has_had_turn: state.has_progressed || state.is_dormant,
            has_unused_state: assignment.decoder.has_unused_state(),
            restart_bytes: assignment.decoder.restart_bytes(),
            is_blocked: self.account.is_decoder_waiting(),
            is_suspended: state.is_suspended || state.polls == 0,
            idle_for: age(state.idle_since),
            paused_for: paused_since.map(|since| now - since),
            longest_break: assignment.longest_break,
            thread: caller.thread.filter(|_| !caller.has_changed_threads),
            blocks_thread_for: if caller.polls_others {
                current_wait.max(caller.waited)
            } else {
                Duration::ZERO
            },
            unread_bytes: assignment.decoder.unread_bytes()
                + assignment.partitions.values().map(|it| it.queued_bytes).sum::<usize>(),
        }
    }

    fn release(&self, release: Release) {
        let mut state = self.state.lock();
        let assignment = &mut state.assignment;
        let has_changed = match release {
            Release::Unused => false,
            Release::State => match assignment.decoder.current().zip(assignment.decoder.restart_bytes()) {
                Some(((id, _), bytes)) => {
                    assignment.put_back(&id.clone());
                    state.repeated_bytes = state.repeated_bytes.max(bytes);
                    true
                }
                None => false,
            },
            Release::Excess(excess) => {
                let shares = self.shares(assignment);
                assignment.halve_largest(&self.account, |_, load| shares.excess(load) >= Some(excess))
            }
            Release::Half { paused_for } => assignment.halve_largest(&self.account, |partition, _| {
                partition.paused_since.map(|since| since.elapsed()) >= paused_for
            }),
            Release::Batches => assignment.evict_all(),
        };
        state.has_progressed &= release != Release::Batches;
        state.assignment.decoder.release_unused();
        drop(state);
        if has_changed {
            self.update(|_| ());
        }
    }
}
