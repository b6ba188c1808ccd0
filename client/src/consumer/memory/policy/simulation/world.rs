//! Advances the simulated time, in which modelled consumers share a policy, a network and the threads of an application.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use fastrand::Rng;

use super::super::{Holding, Need, Policy, Purpose};
use super::consumer::{Consumer, Kind};
use super::spec::Spec;

/// The pools' part of a process's 32 MiB.
pub(crate) const LIMIT_BYTES: usize = 24 << 20;

/// What all consumers share on the way to their brokers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Network {
    /// The round trip, which is also one step of the simulation.
    pub(crate) tick: Duration,
    pub(crate) bytes_per_tick: usize,
}

/// A thread of the application, which polls its consumers in a cycle.
struct Thread {
    consumers: VecDeque<usize>,
    timeout: Duration,
    /// When the current poll began, or when the next one will.
    poll_at: Instant,
}

pub(crate) struct World {
    pub(crate) consumers: Vec<Consumer>,
    pub(crate) ticks: usize,
    /// The limit that the last warning named.
    pub(crate) advice: Option<usize>,
    kind: Kind,
    policy: Policy,
    now: Instant,
    rng: Rng,
    threads: Vec<Thread>,
    network: Network,
    /// The bytes that the network has yet to carry, and the consumer that has its next turn.
    network_debt: usize,
    next_consumer: usize,
}

impl World {
    pub(crate) fn new(kind: Kind, limit_bytes: usize, network: Network, seed: u64) -> Self {
        let now = Instant::now();
        Self {
            consumers: Vec::new(),
            ticks: 0,
            advice: None,
            kind,
            policy: Policy::new(limit_bytes, now),
            now,
            rng: Rng::with_seed(seed),
            threads: Vec::new(),
            network,
            network_debt: 0,
            next_consumer: 0,
        }
    }

    /// Returns the number of a new thread whose polls have this timeout.
    pub(crate) fn add_thread(&mut self, timeout: Duration) -> usize {
        self.threads.push(Thread { consumers: VecDeque::new(), timeout, poll_at: self.now });
        self.threads.len() - 1
    }

    pub(crate) fn add_consumer(&mut self, spec: Spec, thread: usize) {
        self.threads[thread].consumers.push_back(self.consumers.len());
        self.consumers.push(Consumer::new(spec, self.kind, thread, &mut self.policy, self.now));
    }

    /// Runs one tick, and checks the limit.
    pub(crate) fn step(&mut self) {
        (self.now, self.ticks) = (self.now + self.network.tick, self.ticks + 1);
        self.run_network();
        let mut threads = Vec::from_iter(0..self.threads.len());
        self.rng.shuffle(&mut threads);
        threads.into_iter().for_each(|thread| self.run_thread(thread));
        let mut used_bytes = 0;
        for it in &mut self.consumers {
            it.longest_wait = it.longest_wait.max(self.now - it.delivered_at);
            it.report(&mut self.policy, self.now);
            it.fetch(&self.policy, self.now);
            used_bytes += it.usage(self.now).working();
        }
        self.advice = self.policy.take_advice().or(self.advice);
        assert!(
            self.kind == Kind::Stock
                || used_bytes == self.policy.used() && self.policy.peak <= self.policy.limit
        );
    }

    /// Continues the buffers that arrive slowly. Then the consumers take turns to begin their next ones.
    fn run_network(&mut self) {
        self.consumers.iter_mut().for_each(|it| it.receive(&mut self.policy, self.now));
        let (mut idle, bytes_per_tick) = (0, self.network.bytes_per_tick);
        self.network_debt = self.network_debt.saturating_sub(bytes_per_tick);
        while idle < self.consumers.len() && self.network_debt < bytes_per_tick {
            self.next_consumer = (self.next_consumer + 1) % self.consumers.len();
            let index = self.next_consumer;
            idle += 1;
            let it = &mut self.consumers[index];
            let purpose = |it: &Consumer| if it.needs_batch() { Purpose::Batch } else { Purpose::Prefetch };
            if let Some(bytes) = it.next_buffer_bytes(&mut self.policy, self.now)
                && self.borrow(index, purpose(&self.consumers[index]), bytes)
            {
                self.consumers[index].begin_buffer(bytes, &mut self.policy, self.now);
                self.network_debt += bytes;
                idle = 0;
            }
        }
    }

    /// Asks for memory, and takes from the other consumers what the policy allows.
    fn borrow(&mut self, index: usize, purpose: Purpose, bytes: usize) -> bool {
        let (it, now) = (&self.consumers[index], self.now);
        let (id, thread) = (it.id, &self.threads[it.thread]);
        let is_polling = thread.consumers.len() > 1 && thread.consumers[0] == index;
        let own = Holding {
            thread: is_polling.then_some(it.thread),
            blocks_thread_for: now - thread.poll_at,
            ..Holding::default()
        };
        while self.kind != Kind::Stock && !self.policy.borrow(id, purpose, bytes, now) {
            if purpose == Purpose::Prefetch
                || own.blocked_thread().is_none() && !self.policy.is_near_head(id, now)
            {
                return false;
            }
            let others = self.consumers.iter().filter(|other| other.id != id);
            let others = others.map(|other| (other.id, other.holding(&self.policy, now)));
            let holdings = Vec::from_iter([(id, own)].into_iter().chain(others));
            let Some((at, release)) = self.policy.next_release(Need::default(), &holdings, now) else {
                return false;
            };
            self.consumers[at - usize::from(at <= index)].release(release, &mut self.policy, now);
        }
        true
    }

    /// Polls until the thread is busy for the rest of the tick, a poll waits, or no consumer has records.
    fn run_thread(&mut self, number: usize) {
        let mut empty_polls = 0;
        while let Thread { ref consumers, timeout, poll_at } = self.threads[number]
            && poll_at < self.now + self.network.tick
            && empty_polls < consumers.len()
            && !self.consumers[consumers[0]].is_leaked()
        {
            let index = consumers[0];
            let work = self.poll(index);
            if work.is_none() && self.now - poll_at < timeout {
                return;
            }
            let (it, thread) = (&mut self.consumers[index], &mut self.threads[number]);
            it.needless_empty_polls += usize::from(work.is_none() && it.has_records());
            empty_polls = if work.is_some() { 0 } else { empty_polls + 1 };
            thread.poll_at = self.now.max(poll_at) + work.unwrap_or_default();
            thread.consumers.rotate_left(1);
        }
    }

    /// Returns how long the thread works on the records, if there are any.
    fn poll(&mut self, index: usize) -> Option<Duration> {
        let it = &mut self.consumers[index];
        it.begin_poll(&mut self.policy, self.now);
        let Spec { state_bytes, output_bytes, .. } = it.spec;
        if state_bytes > 0 && it.has_records() {
            let has_state = it.has_state || self.borrow(index, Purpose::State, state_bytes);
            let is_blocked = !has_state || !self.borrow(index, Purpose::Output, output_bytes);
            let it = &mut self.consumers[index];
            (it.has_state, it.is_blocked) = (has_state, is_blocked);
            if is_blocked {
                return None;
            }
        }
        self.consumers[index].poll(&mut self.policy, self.now)
    }
}
