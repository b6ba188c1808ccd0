//! Chooses a run's settings and faults, within what Kafka promises to survive, and stops and starts its brokers.

use fastrand::Rng;
use weir_storage::LogConfig;

use super::broker::Broker;
use super::machine::{Crash, PROBE_MS};
use super::{CONTROLLER, Simulation, Violation};

/// The crashes that a run's replicas survive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tolerance {
    /// One broker at a time may lose its power or its disk, repeatedly, until it is back in the ISR.
    OneLoss,
    /// All brokers may be killed at once, but the power stays on.
    AllKilled,
    /// All brokers may lose their power at once, because the topic has `flush.messages=1`.
    AllLosePower,
    /// With `min.insync.replicas=1` and the default of `flush.messages`, one broker at a time may lose its power, even the only one
    /// in the ISR. The others stay unfenced, because losing one of them too would be a second fault.
    AnyLosesPower,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub(super) replicas: i32,
    pub(super) tolerance: Tolerance,
    pub(super) is_compacted: bool,
    /// Whether connections break within a Fetch response.
    pub(super) breaks_responses: bool,
    pub(super) fails_syncs: bool,
    flush_messages: Option<i64>,
    segment_bytes: u32,
}

impl Settings {
    pub(super) fn random(rng: &mut Rng) -> Self {
        let (tolerance, flush_messages) = match rng.u32(..8) {
            0..3 => (Tolerance::AllLosePower, 1),
            3 => (Tolerance::AllKilled, i64::MAX),
            4 => (Tolerance::OneLoss, 7),
            _ => (Tolerance::OneLoss, i64::MAX),
        };
        Settings {
            replicas: [2, 3, 3, 4][rng.usize(..4)],
            tolerance,
            is_compacted: rng.bool(),
            breaks_responses: rng.bool(),
            fails_syncs: rng.bool(),
            flush_messages: Some(flush_messages),
            segment_bytes: [1000, 4000][rng.usize(..2)],
        }
    }

    pub(super) fn at_defaults(rng: &mut Rng) -> Self {
        let (tolerance, replicas) = (Tolerance::AnyLosesPower, rng.i32(1..=3));
        Settings { tolerance, replicas, flush_messages: None, ..Self::random(rng) }
    }

    pub(super) fn min_isr(self) -> usize {
        if self.tolerance == Tolerance::AnyLosesPower { 1 } else { 2 }
    }

    pub(super) fn log_config(self) -> LogConfig {
        LogConfig {
            segment_bytes: self.segment_bytes,
            index_interval_bytes: 300,
            delete: !self.is_compacted,
            compact: self.is_compacted,
            flush_messages: self.flush_messages,
            ..LogConfig::default()
        }
    }
}

impl Simulation {
    pub(super) fn inject_fault(&mut self) -> Result<(), Violation> {
        let count = self.settings.replicas;
        let anyone = self.rng.i32(1..=count);
        let id = self.controller.image.leader.filter(|_| self.rng.u32(..3) == 0).unwrap_or(anyone);
        let (other, until_ms) = (self.rng.i32(0..=count), self.now_ms + self.rng.i64(10..250));
        let stays_unfenced = self.settings.tolerance == Tolerance::AnyLosesPower;
        match self.rng.u32(..28) {
            0..12 if stays_unfenced => self.network.cut(id, other.max(1), until_ms),
            0..2 => (0..=count).for_each(|other| {
                self.network.cut(id, other, until_ms);
                self.network.cut(other, id, until_ms);
            }),
            // Drop the controller's messages to this broker, so that the broker stays unfenced while its metadata becomes
            // stale.
            2..4 => self.network.cut(CONTROLLER, id, until_ms),
            4..10 => self.network.cut(id, other, until_ms),
            10..12 => self.shut_down(id)?,
            12..16 => self.plan_crash(id),
            16 => (1..=count).for_each(|id| self.plan_crash(id)),
            17..22 if self.settings.fails_syncs && self.brokers.contains_key(&id) => {
                self.machines[&id].disk.fail_sync_after(self.rng.u64(..3));
                if self.rng.u32(..3) == 0 {
                    self.plan_crash(id);
                }
            }
            22..24 if !self.settings.is_compacted => self.delete_records(id)?,
            _ => self.controller.prefer(anyone),
        }
        Ok(())
    }

    fn delete_records(&mut self, id: i32) -> Result<(), Violation> {
        let Some(broker) = self.brokers.get(&id).filter(|it| it.leader.is_some()) else { return Ok(()) };
        let committed = self.history.committed.range(..broker.high_watermark());
        let Some((_, last)) = committed.rev().nth(self.rng.usize(..3) * 10) else { return Ok(()) };
        let offset = last.header.next_offset();
        self.history.deleted_end = self.history.deleted_end.max(offset);
        self.act(id, |broker, _, _| Ok(broker.log.delete_records(offset).map(drop)?))
    }

    /// Whether the run's tolerance allows an unclean end of this broker, which then counts as crashed.
    fn claim_crash(&mut self, id: i32) -> bool {
        matches!(self.settings.tolerance, Tolerance::AllKilled | Tolerance::AllLosePower)
            || *self.crashed.get_or_insert(id) == id
    }

    /// Lets another broker crash once the last one is back in the ISR.
    pub(super) fn release_crash(&mut self) {
        let image = &self.controller.image;
        self.crashed.take_if(|id| {
            let is_registered =
                self.brokers.get(id).is_some_and(|it| self.controller.has_registered(*id, it.broker_epoch));
            is_registered
                && image.isr.len() >= self.settings.min_isr()
                && image.isr.contains(id)
                && self.machines[&*id].planned_crash.is_none()
        });
    }

    /// Makes a broker crash at one of its next calls to the disk, or earlier by chance.
    fn plan_crash(&mut self, id: i32) {
        if self.claim_crash(id) {
            let machine = self.machines.get_mut(&id).unwrap();
            machine.disk.stop_after(self.rng.u64(..25));
            machine.planned_crash = Some(match (self.settings.tolerance, self.rng.u32(..10)) {
                (Tolerance::AllKilled, _) | (_, 0..3) => Crash::Kill,
                (Tolerance::OneLoss, 3) => Crash::DiskLoss,
                _ => Crash::PowerFailure,
            });
        }
    }

    /// Ends a broker's process with its planned crash, or after a clean shutdown.
    pub(super) fn end_process(&mut self, id: i32) {
        let (machine, tolerance) = (self.machines.get_mut(&id).unwrap(), self.settings.tolerance);
        if let Some(broker) = self.brokers.remove(&id) {
            machine.promised_end = broker.promised_end;
        }
        let planned = machine.planned_crash.take();
        let crash = match planned {
            _ if tolerance == Tolerance::AllKilled => Crash::Kill,
            // No process can learn that an earlier one saw a sync fail, so it would trust pages that are not on the disk.
            Some(Crash::Kill) if machine.disk.failed_syncs() > 0 => Crash::PowerFailure,
            planned => planned.unwrap_or(Crash::PowerFailure),
        };
        if planned.is_some() && crash != Crash::Kill && tolerance != Tolerance::AllLosePower {
            machine.promised_end = 0;
        }
        machine.crash(crash, &mut self.rng);
        self.note(
            id,
            match crash {
                _ if planned.is_none() => "clean shutdowns",
                Crash::Kill => "kills",
                Crash::PowerFailure => "power failures",
                Crash::DiskLoss => "lost disks",
            },
        );
    }

    fn shut_down(&mut self, id: i32) -> Result<(), Violation> {
        let Some(broker) = self.brokers.get(&id) else { return Ok(()) };
        // The controller takes the shutdown of an unregistered broker for a crash. A read-only log may fail to close.
        if (broker.broker_epoch.is_none() || broker.log.is_read_only()) && !self.claim_crash(id) {
            return Ok(());
        }
        let (broker, machine) = (&self.brokers[&id], self.machines.get_mut(&id).unwrap());
        if machine.planned_crash.is_none() {
            machine.disk.resume();
        }
        let was_read_only = broker.log.is_read_only();
        match broker.logs.close(broker.broker_epoch.unwrap_or(-1), self.now_ms + PROBE_MS) {
            Ok(()) => machine.planned_crash = None,
            Err(error) if machine.planned_crash.is_none() && !was_read_only => return Err(error.into()),
            Err(_) => _ = machine.planned_crash.get_or_insert(Crash::PowerFailure),
        }
        self.end_process(id);
        Ok(())
    }

    /// Starts a broker. It may crash during recovery, or stop again before it has fetched.
    pub(super) fn start(&mut self, id: i32) -> Result<(), Violation> {
        let fate = self.has_faults().then(|| self.rng.u32(..6)).filter(|_| self.now_ms > 0);
        if fate == Some(0) {
            self.plan_crash(id);
        }
        let machine = self.machines.get_mut(&id).unwrap();
        let started = Broker::start(id, machine, self.planted, self.now_ms);
        if machine.disk.is_stopped() {
            drop(started);
            self.note(id, "crashes during recovery");
            self.end_process(id);
            return Ok(());
        }
        let broker = started?;
        let log_end = broker.log_end();
        let has_lost = log_end < broker.promised_end && self.history.deleted_end < broker.promised_end;
        let kind = if broker.log.unverified_gap().is_some() { "startups with a gap" } else { "startups" };
        self.history.gaps.extend(broker.log.unverified_gap().map(|gap| gap..log_end));
        self.brokers.insert(id, broker);
        self.note(id, kind);
        if has_lost {
            return Err(Violation::Forgotten(log_end));
        }
        if fate == Some(1) { self.shut_down(id) } else { Ok(()) }
    }
}
