//! A seeded simulation of one replicated partition with real logs, under network faults, disk faults, crashes and elections.
//!
//! A run checks that every replica that the controller may elect has the bytes of every committed batch, that no replica
//! forgets what it has acknowledged, that a deposed leader acknowledges nothing, and that all replicas converge once the faults
//! end. `faults` keeps the crashes within Kafka's guarantees.

mod broker;
mod controller;
mod faults;
mod fetcher;
mod history;
mod machine;
mod network;
mod tests;

use std::collections::BTreeMap;

use fastrand::Rng;

use self::broker::Broker;
use self::controller::Controller;
use self::faults::Settings;
use self::history::History;
use self::machine::Machine;
use self::network::{Envelope, Message, Network};
use crate::leader::Bug;

const CONTROLLER: i32 = 0;
const SESSION_MS: i64 = 80;
const LAG_MS: i64 = 50;
/// The simulated times at which fault injection stops, the producers stop, and the run ends, in that order.
const PHASES_MS: [i64; 3] = [2000, 2700, 3000];

/// A deliberate bug, which the simulation must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Planted {
    InLeader(Bug),
    /// A follower fetches at its log end although its last records await their sync.
    FetchesPastUnsynced,
    /// A follower takes every gap between its segments for the work of compaction.
    IgnoresGap,
    /// A leader that is alone in the ISR commits records without a sync.
    TrustsOnlyCopy,
    /// A leader syncs only once it knows that the controller has shrunk the ISR to it.
    SyncsOnlyAfterShrinking,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Violation {
    /// A replica that must have the committed batch at this offset lacks it.
    Lost(i64),
    /// A replica has other bytes than the committed ones at this offset.
    Disagreement(i64),
    /// A restarted replica's log ends at this offset, before records that it had acknowledged.
    Forgotten(i64),
    /// A replica's leader epoch cache contradicts its batch at this offset.
    WrongEpoch(i64),
    /// A replica is wrong about the outcome of the transaction at this offset.
    WrongOutcome(i64),
    /// A leader acknowledged a record that it had accepted after its successor took over.
    DeposedLeader(i64),
    /// A call to the log failed without a fault.
    Storage(String),
    NoConvergence,
}

impl<E: std::error::Error> From<E> for Violation {
    fn from(error: E) -> Self {
        Violation::Storage(error.to_string())
    }
}

/// An entry of a run's trace.
#[derive(Debug, PartialEq, Eq)]
struct Event {
    now_ms: i64,
    node: i32,
    /// The name under which such events are counted.
    kind: &'static str,
    /// The log start offset, high watermark and log end offset of a running broker.
    offsets: Option<[i64; 3]>,
}

struct Simulation {
    rng: Rng,
    settings: Settings,
    planted: Option<Planted>,
    now_ms: i64,
    network: Network,
    controller: Controller,
    /// The running brokers.
    brokers: BTreeMap<i32, Broker>,
    machines: BTreeMap<i32, Machine>,
    /// The latest AlterPartition request of each broker that the controller has seen.
    latest_alters: BTreeMap<i32, u64>,
    /// The id of the broker that has crashed and is not back in the ISR, if a second crash meanwhile could destroy the last
    /// copy of a record.
    crashed: Option<i32>,
    /// The latest leader epoch in which any broker has begun to lead the partition.
    latest_epoch: i32,
    last_acknowledged_ms: i64,
    history: History,
    trace: Vec<Event>,
    _scratch: tempfile::TempDir,
}

impl Simulation {
    fn new(seed: u64, choose: fn(&mut Rng) -> Settings, planted: Option<Planted>) -> Self {
        let mut rng = Rng::with_seed(seed);
        let settings = choose(&mut rng);
        let mut network = Network::default();
        (network.fault_percent, network.breaks_responses) = (rng.u32(0..15), settings.breaks_responses);
        // The simulated disks decide what is durable, so real syncs would only take time.
        let scratch = weir_testkit::memory_tempdir();
        let machine =
            |id: i32| (id, Machine::new(scratch.path().join(id.to_string()), settings.log_config()));
        Simulation {
            rng,
            settings,
            planted,
            now_ms: 0,
            network,
            controller: Controller::new((1..=settings.replicas).collect(), settings.min_isr()),
            brokers: BTreeMap::new(),
            machines: (1..=settings.replicas).map(machine).collect(),
            latest_alters: BTreeMap::new(),
            crashed: None,
            latest_epoch: 0,
            last_acknowledged_ms: 0,
            history: History::default(),
            trace: Vec::new(),
            _scratch: scratch,
        }
    }

    fn has_faults(&self) -> bool {
        self.now_ms < PHASES_MS[0]
    }

    fn note(&mut self, node: i32, kind: &'static str) {
        let offsets = self
            .brokers
            .get(&node)
            .map(|it| [it.log.log_start_offset().get(), it.high_watermark(), it.log_end()]);
        self.trace.push(Event { now_ms: self.now_ms, node, kind, offsets });
    }

    fn run(&mut self) -> Result<(), Violation> {
        let [faults_end_ms, _, end_ms] = PHASES_MS;
        (1..=self.settings.replicas).try_for_each(|id| self.start(id))?;
        while self.now_ms < end_ms {
            self.now_ms += 1;
            if self.now_ms == faults_end_ms {
                self.network.fault_percent = 0;
                for machine in self.machines.values_mut() {
                    machine.planned_crash = None;
                    machine.disk.resume();
                }
            } else if self.has_faults() && self.rng.u32(..30) == 0 {
                self.inject_fault()?;
            }
            self.controller.fence_silent_brokers(self.now_ms);
            for Envelope { from, to, message } in self.network.arrivals(self.now_ms) {
                match to {
                    CONTROLLER => self.ask_controller(from, message),
                    _ => self.act(to, |broker, _, now_ms| Ok(broker.receive(from, message, now_ms)?))?,
                }
            }
            std::mem::take(&mut self.controller.events).into_iter().for_each(|it| self.note(CONTROLLER, it));
            self.release_crash();
            (1..=self.settings.replicas).try_for_each(|id| self.step(id))?;
        }
        let end = self.history.end();
        let has_converged = self.controller.image.isr.len() == self.machines.len()
            && self.last_acknowledged_ms > faults_end_ms
            && self.brokers.values().all(|it| (it.high_watermark(), it.log_end()) == (end, end));
        self.brokers.values_mut().for_each(|it| it.compared_end = 0);
        (1..=self.settings.replicas).try_for_each(|id| self.settle(id, Ok(())))?;
        if has_converged { Ok(()) } else { Err(Violation::NoConvergence) }
    }

    fn ask_controller(&mut self, from: i32, message: Message) {
        let response = match message {
            Message::Heartbeat { incarnation, clean_epoch } => {
                let Some(broker_epoch) =
                    self.controller.heartbeat(from, incarnation, clean_epoch, self.now_ms)
                else {
                    return;
                };
                Message::Metadata { incarnation, broker_epoch, image: self.controller.image.clone() }
            }
            // Requests of one broker are not reordered, and a connection duplicates none.
            Message::Alter(id, ..) if self.latest_alters.get(&from) >= Some(&id) => return,
            Message::Alter(id, broker_epoch, proposal) => {
                self.latest_alters.insert(from, id);
                let response = self.controller.alter(from, broker_epoch, &proposal);
                self.note(from, if response.is_ok() { "ISR changes" } else { "refused ISR changes" });
                Message::Altered(id, response)
            }
            _ => unreachable!("for a broker"),
        };
        self.network.send(&mut self.rng, CONTROLLER, from, response, self.now_ms);
    }

    /// Simulates one millisecond of a broker.
    fn step(&mut self, id: i32) -> Result<(), Violation> {
        let Some(broker) = self.brokers.get(&id) else {
            return if self.has_faults() && self.rng.u32(..40) > 0 { Ok(()) } else { self.start(id) };
        };
        if self.machines[&id].planned_crash.is_some() && self.rng.u32(..50) == 0 {
            self.end_process(id);
            return Ok(());
        }
        let mean_pause_ms = if self.has_faults() { 3 } else { 12 };
        if broker.leader.is_some() && self.now_ms < PHASES_MS[1] && self.rng.u32(..mean_pause_ms) == 0 {
            let is_deposed = broker.image.leader_epoch < self.latest_epoch;
            let batch = self.history.next_batch(self.settings.is_compacted, is_deposed, &mut self.rng);
            self.act(id, |broker, rng, now_ms| {
                Ok(broker.produce(&batch, rng.u32(..5) > 0, is_deposed, now_ms)?)
            })?;
        }
        self.act(id, Broker::maintain)?;
        self.act(id, |broker, _, now_ms| Ok(broker.tick(now_ms)?))
    }

    /// Runs `action` on a broker, unless the broker is down.
    fn act(
        &mut self,
        id: i32,
        action: impl FnOnce(&mut Broker, &mut Rng, i64) -> Result<(), Violation>,
    ) -> Result<(), Violation> {
        let Some(broker) = self.brokers.get_mut(&id) else { return Ok(()) };
        let disk = &self.machines[&id].disk;
        let (failed_syncs, was_read_only) = (disk.failed_syncs(), broker.log.is_read_only());
        let outcome = action(broker, &mut self.rng, self.now_ms);
        let has_failed = disk.failed_syncs() > failed_syncs;
        broker.events.extend(has_failed.then_some("failed syncs"));
        self.settle(id, if has_failed || was_read_only { Ok(()) } else { outcome })
    }

    /// Checks a broker after an action and sends its messages, unless it has crashed during that action.
    fn settle(&mut self, id: i32, outcome: Result<(), Violation>) -> Result<(), Violation> {
        let is_stopped = |this: &Self| this.machines[&id].disk.is_stopped();
        let outcome = outcome.and_then(|()| if is_stopped(self) { Ok(()) } else { self.check(id) });
        let broker = self.brokers.get_mut(&id).unwrap();
        let outbox = std::mem::take(&mut broker.outbox);
        std::mem::take(&mut broker.events).into_iter().for_each(|it| self.note(id, it));
        if is_stopped(self) {
            self.end_process(id);
            return Ok(());
        }
        for (to, message) in outbox {
            self.network.send(&mut self.rng, id, to, message, self.now_ms);
        }
        outcome.inspect_err(|_| self.note(id, "violations"))
    }

    /// Lets a leader acknowledge what it can, and checks the replication invariants on the broker's log.
    fn check(&mut self, id: i32) -> Result<(), Violation> {
        let broker = self.brokers.get_mut(&id).unwrap();
        if broker.leader.is_some() && broker.image.leader_epoch > self.latest_epoch {
            (self.latest_epoch, broker.compared_end) = (broker.image.leader_epoch, 0);
            broker.events.push("new leaders");
        }
        let acknowledged = broker.acknowledge();
        self.history.extend(&broker.log)?;
        for write in acknowledged {
            if write.was_deposed {
                return Err(Violation::DeposedLeader(write.offset));
            } else if self.history.committed.get(&write.offset).is_none_or(|it| it.id() != write.batch_id) {
                return Err(Violation::Disagreement(write.offset));
            }
            self.last_acknowledged_ms = self.now_ms;
        }
        let is_electable =
            self.controller.image.is_electable(id) && self.controller.has_registered(id, broker.broker_epoch);
        let end = match broker.log.unverified_gap() {
            _ if is_electable => self.history.end(),
            gap => broker.high_watermark().min(gap.unwrap_or(i64::MAX)),
        };
        if end > broker.compared_end {
            self.history.compare(&broker.log, broker.compared_end..end)?;
            if broker.compared_end == 0 && end >= broker.high_watermark() {
                self.history.check_transactions(&broker.log)?;
            }
            broker.compared_end = end;
        }
        Ok(())
    }
}
