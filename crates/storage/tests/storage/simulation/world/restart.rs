//! Starts the partition again after a crash or from a copy, and checks what it has.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use weir_storage::faults::SimulatedDisk;
use weir_testkit::Rng;

use super::{DIRS, World};
use crate::common::NOW;
use crate::simulation::check::{self, require};
use crate::simulation::model::Model;
use crate::simulation::step::Step;

impl World {
    pub(super) fn cut_power(&mut self, random: &mut Rng) {
        self.process = None;
        self.disk.cut_power(|bound| random.usize(..bound)).unwrap();
        self.model.written_end = self.model.synced_end;
        self.power_failures += 1;
    }

    /// Ends the process and starts it again. The power may fail during that startup too.
    pub(super) fn restart(&mut self, cuts_power: bool, seed: u64) -> Result<(), String> {
        // No process can learn that an earlier one saw a sync fail, so only a power failure may follow that.
        let (mut random, mut cuts_power) = (Rng::with_seed(seed), cuts_power || self.disk.failed_syncs() > 0);
        loop {
            self.process = None;
            self.disk.resume();
            if cuts_power {
                self.cut_power(&mut random);
            }
            DIRS.iter().try_for_each(|(name, _)| {
                check::vital_files(&self.root.join(name), self.model.has_flushed)
            })?;
            if random.u8(..3) == 0 {
                self.disk.stop_after(random.u64(..45));
            }
            let started = self.start();
            if !self.disk.is_stopped() {
                self.disk.resume();
                started.map_err(|error| format!("the startup fails: {error}"))?;
                // A broker may be restarted again before it has served a request.
                if random.u8(..4) == 0 {
                    self.manager().flush_due(NOW, &|_| true);
                    let ended = if random.bool() {
                        self.manager().close(1, NOW)
                    } else {
                        self.manager().checkpoint()
                    };
                    ended.map_err(|error| {
                        format!("a shutdown or checkpoint fails without a fault: {error}")
                    })?;
                    continue;
                }
                self.begin_epoch();
                return self.verify(cuts_power);
            }
            cuts_power = true;
        }
    }

    /// Lists the files and then copies them in any order, as rsync and tar do.
    pub(super) fn restore(&mut self, seed: u64) -> Result<(), String> {
        self.disk.resume();
        let (mut random, log, copy) = (Rng::with_seed(seed), self.log(), self.scratch.path().join("copy"));
        let files = |dir: &Path| -> BTreeSet<PathBuf> {
            fs::read_dir(dir).unwrap().map(|it| it.unwrap().path()).filter(|it| it.is_file()).collect()
        };
        let others = DIRS.iter().flat_map(|(name, _)| files(&self.root.join(name)));
        let mut order: Vec<_> = files(log.dir()).into_iter().chain(others).collect();
        random.shuffle(&mut order);
        let copied_end = log.log_end_offset().get();
        drop(log);
        for path in &order {
            (0..random.u8(..3)).try_for_each(|_| self.run(Step::random_write(&mut random)))?;
            let target = copy.join(path.strip_prefix(&self.root).unwrap());
            fs::create_dir_all(target.parent().unwrap()).unwrap();
            if path.exists() {
                fs::copy(path, target).unwrap();
            }
        }
        self.process = None;
        fs::remove_dir_all(&self.root).and_then(|()| fs::rename(&copy, &self.root)).unwrap();
        self.disk = Arc::new(SimulatedDisk::new(&self.root).unwrap());
        self.model.synced_end = copied_end;
        self.restart(true, seed)
    }

    /// Checks the log after a startup, and continues the model from what the log has.
    fn verify(&mut self, was_power_cut: bool) -> Result<(), String> {
        let log = self.log();
        let (start, end) = (log.log_start_offset().get(), log.log_end_offset().get());
        let time_indexes = check::sealed_time_indexes(&log);
        check::files_end_with_log(&log)?;
        let Model { written_end, synced_end, lowest_start, highest_start, .. } = self.model;
        // If all unsynced records were deleted, nothing is left from which to rebuild their producers' state.
        let is_deleted = start == end && start > synced_end && start <= highest_start;
        let is_before_remote_end =
            self.model.remote.as_ref().is_some_and(|it| {
                it.is_log_start && log.local_start_offset() == end && written_end <= it.end
            });
        if self.model.is_emptied || is_deleted || is_before_remote_end {
            return self.empty_log(end.max(highest_start)).map_err(|error| error.to_string());
        }
        require!(end >= written_end, "records are lost: the log ends at {end} instead of {written_end}");
        let is_allowed = (lowest_start..=highest_start).contains(&start);
        require!(is_allowed, "the log starts at {start}, outside of {lowest_start}..={highest_start}");
        let local_start = log.local_start_offset();
        require!(
            local_start <= self.model.highest_local_start(),
            "records are lost below offset {local_start}"
        );
        check::sealed_segments(&log)?;
        let stored = check::stored(&log)?;
        let history = check::history_of(&log, &stored, &self.model)?;
        let missing = check::first_missing(&log, &stored, &history, &self.model);
        let before = std::mem::replace(&mut self.model.history, history.clone());
        self.model.truncated.push(before);
        require!(missing.is_none(), "records are lost: the log lacks offset {missing:?}");
        for header in &stored {
            let (offset, epoch) = (header.base_offset, log.epoch_for_offset(header.base_offset));
            let is_right = epoch == Some(header.partition_leader_epoch);
            require!(is_right, "the leader epoch of offset {offset} is wrong: {epoch:?}");
            // Kafka takes the last entry for the largest timestamp of the segment, and deletes the segment by it.
            let is_indexed = time_indexes
                .iter()
                .all(|(range, last)| !range.contains(&offset) || *last >= Some(header.max_timestamp));
            require!(is_indexed, "the time index of a sealed segment ends before offset {offset}");
        }
        check::read_committed(&log, &stored, &history)?;
        check::deduplication(&log, &history)?;
        self.model.written_end = end;
        self.model.compacted_end = self.model.compacted_end.min(end);
        if was_power_cut {
            (self.model.truncated, self.model.synced_end) = (Vec::new(), end);
        }
        self.model.note_synced(log.recovery_point().get());
        self.check_high_watermark(&log)
    }
}
