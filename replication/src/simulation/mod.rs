//! A seeded simulation of one replicated partition under network faults, crashes and elections.
//!
//! A run checks that no acknowledged record is lost or moved, that replicas agree below their high watermarks, that a deposed
//! leader acknowledges nothing, and that all replicas converge once the faults end.

mod broker;
mod controller;
mod network;

use std::collections::BTreeMap;

use fastrand::Rng;

use self::broker::{Broker, Record};
use self::controller::Controller;
use self::network::{Message, Network};
use crate::leader::Bug;

const CONTROLLER: i32 = 0;
const MIN_ISR: usize = 2;
const SESSION_MS: i64 = 80;
const LAG_MS: i64 = 50;
/// The simulated times at which fault injection stops, the producers stop, and the run ends, in that order.
const PHASES_MS: [i64; 3] = [2000, 2700, 2900];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Violation {
    /// A leader lacks the acknowledged record at this offset.
    Lost(i64),
    /// Two replicas considered different records committed at this offset.
    Disagreement(i64),
    /// A leader acknowledged a record that it had accepted after its successor took over.
    DeposedLeader(i64),
    NoConvergence,
}

/// Counts of the events that the runs exercised.
#[derive(Debug, Default)]
struct Coverage {
    acknowledged: usize,
    elections: i32,
    elr_elections: u32,
    truncations: u32,
    /// The number of committed records that simulated crashes removed from a replica's log.
    lost_in_crashes: i64,
    accepted_by_deposed: usize,
    refused_proposals: u32,
}

struct Simulation {
    rng: Rng,
    now_ms: i64,
    network: Network,
    controller: Controller,
    brokers: BTreeMap<i32, Broker>,
    /// The latest AlterPartition request of each broker that the controller has seen.
    latest_alters: BTreeMap<i32, u64>,
    /// The id of the broker that has crashed and is not back in the ISR, if any. A second crash meanwhile could destroy the
    /// last copy of a record.
    crashed: Option<i32>,
    /// The latest leader epoch in which any broker has begun to lead the partition.
    latest_epoch: i32,
    accepted_by_deposed: Vec<Record>,
    acknowledged: Vec<(i64, Record)>,
    /// The records that have been below any replica's high watermark.
    committed: Vec<Record>,
    /// The number of records in each broker's log that have already been compared with `committed`, by broker id.
    compared: BTreeMap<i32, usize>,
}

impl Simulation {
    fn new(seed: u64, bug: Option<Bug>) -> Self {
        let mut rng = Rng::with_seed(seed);
        let ids = 1..=rng.i32(3..=4);
        let mut network = Network::default();
        network.fault_percent = rng.u32(0..15);
        Simulation {
            rng,
            now_ms: 0,
            network,
            controller: Controller::new(ids.clone().collect()),
            brokers: ids.map(|id| (id, Broker::new(id, bug))).collect(),
            latest_alters: BTreeMap::new(),
            crashed: None,
            latest_epoch: 0,
            accepted_by_deposed: Vec::new(),
            acknowledged: Vec::new(),
            committed: Vec::new(),
            compared: BTreeMap::new(),
        }
    }

    fn run(mut self, coverage: &mut Coverage) -> Result<(), Violation> {
        let [faults_end_ms, producers_end_ms, end_ms] = PHASES_MS;
        while self.now_ms < end_ms {
            self.now_ms += 1;
            if self.now_ms >= faults_end_ms {
                self.network.fault_percent = 0;
            } else if self.rng.u32(..30) == 0 {
                self.inject_fault(coverage);
            }
            self.controller.fence_silent_brokers(self.now_ms);
            for network::Envelope { from, to, message } in self.network.arrivals(self.now_ms) {
                match self.brokers.get_mut(&to) {
                    None => self.ask_controller(from, message, coverage),
                    Some(broker) if broker.is_down => {}
                    Some(broker) => broker.receive(from, message, self.now_ms),
                }
            }
            for id in 1..=self.brokers.len() as i32 {
                self.step(id, self.now_ms < producers_end_ms)?;
            }
        }
        coverage.acknowledged += self.acknowledged.len();
        coverage.elections += self.controller.image.leader_epoch;
        coverage.elr_elections += self.controller.elr_elections;
        coverage.truncations += self.brokers.values().map(|broker| broker.truncations).sum::<u32>();
        coverage.accepted_by_deposed += self.accepted_by_deposed.len();
        self.brokers.values().try_for_each(|broker| check_kept(&self.acknowledged, broker, i32::MAX))?;
        let is_complete = |it: &Broker| it.log == self.committed && it.high_watermark == it.log.len() as i64;
        let has_converged =
            self.controller.image.isr.len() == self.brokers.len() && self.brokers.values().all(is_complete);
        if has_converged { Ok(()) } else { Err(Violation::NoConvergence) }
    }

    fn inject_fault(&mut self, coverage: &mut Coverage) {
        let count = self.brokers.len() as i32;
        let anyone = self.rng.i32(1..=count);
        let id = self.controller.image.leader.filter(|_| self.rng.u32(..3) == 0).unwrap_or(anyone);
        let (other, until_ms) = (self.rng.i32(0..=count), self.now_ms + self.rng.i64(10..250));
        let broker = self.brokers.get_mut(&id).unwrap();
        match self.rng.u32(..10) {
            0 => (0..=count).for_each(|other| {
                self.network.cut(id, other, until_ms);
                self.network.cut(other, id, until_ms);
            }),
            // Drop the controller's messages to this broker, so that the broker stays unfenced while its metadata becomes
            // stale.
            1 => self.network.cut(CONTROLLER, id, until_ms),
            2..=4 => self.network.cut(id, other, until_ms),
            5 if broker.broker_epoch.is_some() => broker.stop(true),
            6 if self.crashed.is_none() => {
                if self.rng.u32(..4) == 0 {
                    broker.wipe();
                }
                let high_watermark = broker.high_watermark;
                broker.stop(false);
                coverage.lost_in_crashes += (high_watermark - broker.log.len() as i64).max(0);
                self.crashed = Some(id);
            }
            _ => self.controller.prefer(anyone),
        }
    }

    fn ask_controller(&mut self, from: i32, message: Message, coverage: &mut Coverage) {
        let response = match message {
            Message::Heartbeat { incarnation, was_clean } => {
                let Some(broker_epoch) = self.controller.heartbeat(from, incarnation, was_clean, self.now_ms)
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
                coverage.refused_proposals += u32::from(response.is_err());
                Message::Altered(id, response)
            }
            _ => unreachable!("for a broker"),
        };
        self.network.send(&mut self.rng, CONTROLLER, from, response, self.now_ms);
    }

    /// Simulates one millisecond of a broker, and checks the replication invariants on its state.
    fn step(&mut self, id: i32, produces: bool) -> Result<(), Violation> {
        let broker = self.brokers.get_mut(&id).unwrap();
        let compared = self.compared.entry(id).or_default();
        *compared = (*compared).min(broker.high_watermark as usize);
        broker.is_down &= self.now_ms < PHASES_MS[0] && self.rng.u32(..60) > 0;
        if broker.is_down {
            return Ok(());
        }
        let image = &self.controller.image;
        let is_back = image.isr.len() >= MIN_ISR
            && image.isr.contains(&id)
            && image.active.get(&id) == broker.broker_epoch.as_ref();
        self.crashed.take_if(|crashed| *crashed == id && is_back);
        if let Some(epoch) = broker.leader.as_ref().map(|it| it.epoch()).filter(|it| *it > self.latest_epoch)
        {
            self.latest_epoch = epoch;
            check_kept(&self.acknowledged, broker, epoch)?;
        }
        if self.rng.u32(..100) == 0 {
            broker.flush();
        }
        if produces && self.rng.u32(..3) == 0 {
            let accepted = broker.produce(self.now_ms as u32);
            self.accepted_by_deposed.extend(accepted.filter(|record| record.epoch < self.latest_epoch));
        }
        for (offset, record) in broker.acknowledge() {
            if self.accepted_by_deposed.contains(&record) {
                return Err(Violation::DeposedLeader(offset));
            }
            self.acknowledged.push((offset, record));
        }
        for offset in *compared..broker.high_watermark as usize {
            match self.committed.get(offset) {
                None => self.committed.push(broker.log[offset]),
                Some(record) if *record == broker.log[offset] => {}
                Some(_) => return Err(Violation::Disagreement(offset as i64)),
            }
        }
        *compared = broker.high_watermark as usize;
        broker.tick(self.now_ms);
        for (to, message) in broker.outbox.drain(..) {
            self.network.send(&mut self.rng, id, to, message, self.now_ms);
        }
        Ok(())
    }
}

/// Checks that a log has every record that was acknowledged before `epoch`, at its offset.
fn check_kept(acknowledged: &[(i64, Record)], broker: &Broker, epoch: i32) -> Result<(), Violation> {
    let is_lost = |(offset, record): &&(i64, Record)| {
        record.epoch < epoch && broker.log.get(*offset as usize) != Some(record)
    };
    acknowledged.iter().find(is_lost).map_or(Ok(()), |(offset, _)| Err(Violation::Lost(*offset)))
}

#[test]
fn nothing_acknowledged_is_lost_and_replicas_converge() {
    let mut coverage = Coverage::default();
    for seed in weir_testkit::seeds(200) {
        assert_eq!(Simulation::new(seed, None).run(&mut coverage), Ok(()), "seed {seed}");
    }
    println!("{coverage:?}");
    let Coverage { acknowledged, elr_elections, truncations, lost_in_crashes, .. } = coverage;
    assert!(acknowledged > 0 && elr_elections > 0 && truncations > 0 && lost_in_crashes > 0, "{coverage:?}");
    assert!(coverage.accepted_by_deposed > 0 && coverage.refused_proposals > 0, "{coverage:?}");
}

#[test]
fn each_planted_high_watermark_bug_is_caught() {
    for bug in [Bug::IgnoresPendingExpansion, Bug::TrustsPendingShrink, Bug::IgnoresMinIsr] {
        let run = |seed, bug| Simulation::new(seed, bug).run(&mut Coverage::default());
        let is_unsafe = |violation: &Violation| *violation != Violation::NoConvergence;
        let caught = (0..2000).find_map(|seed| Some((seed, run(seed, Some(bug)).err().filter(is_unsafe)?)));
        let (seed, violation) = caught.unwrap_or_else(|| panic!("{bug:?} was not caught"));
        println!("{bug:?}: seed {seed}: {violation:?}");
        assert_eq!(run(seed, None), Ok(()), "seed {seed} without the bug");
    }
}
