//! Seeded runs of a whole standalone server whose power fails at any call to its disk, from the first formatting on.
//!
//! Clients create and delete topics, commit offsets and run transactions while the coordinators' logs are compacted. No startup
//! may be refused, and topics always survive. At default settings, so does everything else that was
//! acknowledged; with syncs switched off, the offsets that were flushed. A seed gives the steps, but not the schedule of the server's threads.

mod process;
mod requests;
mod transactor;

use std::sync::Arc;

use fastrand::Rng;
use weir_budget::Budget;
use weir_metadata::properties::{BrokerConfig, PropertySet};
use weir_storage::CleanerConfig;
use weir_storage::faults::SimulatedDisk;

use self::process::{Died, Process};
use self::transactor::Transactor;
use crate::runtime::now_ms;

const TOPIC: &str = "data";
/// The run compacts the logs itself, because the cleaner's thread would rarely get to it.
const PROPERTIES: &str = "node.id=1\nlisteners=PLAINTEXT://127.0.0.1:0\nhttp.listener=\nlog.retention.ms=-1\n\
    log.cleaner.enable=false\noffsets.topic.num.partitions=1\ntransaction.state.log.num.partitions=1\n\
    metadata.log.max.record.bytes.between.snapshots=1000";

/// The values that a restart may find of an offset or a partition count, oldest first. -1 stands for none.
#[derive(Debug)]
struct Register(Vec<i64>);

impl Default for Register {
    fn default() -> Self {
        Register(vec![-1])
    }
}

impl Register {
    fn exists(&self) -> bool {
        self.0.last() != Some(&-1)
    }

    fn note_durable(&mut self) {
        self.0.drain(..self.0.len() - 1);
    }

    #[track_caller]
    fn verify(&mut self, found: i64) {
        assert!(self.0.contains(&found), "found {found} instead of one of {:?}", self.0);
        self.0 = vec![found];
    }
}

struct Clients {
    /// Whether the server syncs each record before it acknowledges it.
    is_synced: bool,
    /// The last value that was written.
    value: i64,
    topics: [Register; 2],
    offsets: [Register; 4],
    transactors: [Transactor; 2],
    compactions: usize,
}

impl Clients {
    fn verify(&mut self, process: &Process) -> Result<(), Died> {
        let image = process.broker().image();
        if image.topics().by_name(TOPIC).is_none() {
            assert_eq!(self.value, 0, "the topic {TOPIC} is lost");
            process.create_topic(TOPIC, self.transactors.len() as i32)?;
        }
        process.find_coordinators()?;
        for (index, topic) in self.topics.iter_mut().enumerate() {
            topic.verify(
                image
                    .topics()
                    .by_name(&format!("topic-{index}"))
                    .map_or(-1, |it| it.partitions().len() as i64),
            );
        }
        for (index, offset) in self.offsets.iter_mut().enumerate() {
            offset.verify(process.fetch_offset(&format!("group-{index}"), true)?);
        }
        self.transactors.iter_mut().try_for_each(|it| it.verify(process, self.is_synced))
    }

    fn step(&mut self, process: &Process, rng: &mut Rng) -> Result<(), Died> {
        self.value += 1;
        match rng.u32(..24) {
            0 => self.change_topic(process, rng),
            1 => process.expect(process.broker().replicas.logs.checkpoint()),
            2..4 => {
                let mut logs = process.broker().replicas.logs.logs();
                logs.push(Arc::clone(&process.broker().metadata.log));
                logs.iter().filter(|_| rng.bool()).try_for_each(|log| process.expect(log.roll(now_ms())))
            }
            4..6 => self.compact(process, rng),
            6..13 => self.change_offset(process, rng),
            _ => self.transactors[rng.usize(..2)].step(process, self.value, rng.u32(..3) > 0),
        }
    }

    fn change_topic(&mut self, process: &Process, rng: &mut Rng) -> Result<(), Died> {
        let (index, partitions) = (rng.usize(..self.topics.len()), rng.i32(1..3));
        let (topic, name) = (&mut self.topics[index], format!("topic-{index}"));
        if topic.exists() {
            topic.0.push(-1);
            process.delete_topic(&name)?;
        } else {
            topic.0.push(partitions.into());
            process.create_topic(&name, partitions)?;
        }
        topic.note_durable();
        Ok(())
    }

    fn change_offset(&mut self, process: &Process, rng: &mut Rng) -> Result<(), Died> {
        let index = rng.usize(..self.offsets.len());
        let (offset, group) = (&mut self.offsets[index], format!("group-{index}"));
        if offset.exists() && rng.u32(..4) == 0 {
            offset.0.push(-1);
            process.delete_group(&group)?;
        } else {
            offset.0.push(self.value);
            process.commit_offset(&group, self.value)?;
        }
        if self.is_synced {
            offset.note_durable();
        }
        Ok(())
    }

    fn compact(&mut self, process: &Process, rng: &mut Rng) -> Result<(), Died> {
        let config = CleanerConfig {
            // Tombstones and markers can expire by the next pass.
            delete_retention_ms: if rng.bool() { 0 } else { 60_000 },
            ..CleanerConfig::default()
        };
        for log in process.broker().replicas.logs.logs().iter().filter(|it| it.config().compact) {
            process.expect(log.flush(now_ms()))?;
            let cleaned = process.expect(log.clean(
                &config,
                &Budget::root("cleaner", 8 << 20),
                now_ms(),
                &mut |_| true,
            ))?;
            self.compactions += usize::from(cleaned.retained_bytes < cleaned.read_bytes);
        }
        self.offsets.iter_mut().for_each(Register::note_durable);
        Ok(())
    }
}

fn simulate(flush_messages: Option<i64>) {
    let is_synced = flush_messages != Some(i64::MAX);
    let (mut power_failures, mut compactions, mut commits) = (0, 0, 0);
    for seed in weir_testkit::seeds(3) {
        // The simulated disk decides what is durable, so real syncs would only take time.
        let scratch = weir_testkit::memory_tempdir();
        let (mut seeds, disk) = (Rng::with_seed(seed), Arc::new(SimulatedDisk::new(scratch.path()).unwrap()));
        let setting = flush_messages.map_or_default(|it| format!("log.flush.interval.messages={it}"));
        let text = format!("{PROPERTIES}\nlog.dirs={}/logs\n{setting}", scratch.path().display());
        let config =
            BrokerConfig::from_properties(&PropertySet::parse(text.as_bytes()).unwrap()).unwrap().config;
        let (topics, offsets) = Default::default();
        let transactors = [0, 1].map(Transactor::new);
        let mut clients = Clients { is_synced, value: 0, topics, offsets, transactors, compactions: 0 };
        for _ in 0..12 {
            let mut rng = seeds.fork();
            let (most_calls, is_only_killed) =
                ([100, 600, 600][rng.usize(..3)], is_synced && rng.u32(..4) == 0);
            if let Ok(process) = Process::start(config.clone(), &disk, rng.i64(0..most_calls)) {
                // A server that outlives its steps is shut down, and may die during that.
                let _ = clients
                    .verify(&process)
                    .and_then(|()| (0..40).try_for_each(|_| clients.step(&process, &mut rng)));
                process.stop();
            }
            if !is_only_killed {
                disk.cut_power(|bound| rng.usize(..bound)).unwrap();
                power_failures += 1;
            }
        }
        let process = Process::start(config, &disk, i64::MAX).unwrap();
        clients.verify(&process).unwrap();
        process.stop();
        compactions += clients.compactions;
        commits += clients.transactors.iter().map(|it| it.committed.len()).sum::<usize>();
    }
    println!("{power_failures} power failures, {compactions} compactions, {commits} committed transactions");
    weir_testkit::assert_on_fixed_seeds!(compactions > 0 && commits > 0);
}

#[test]
fn with_a_sync_of_each_record_all_acknowledged_offsets_and_transactions_survive() {
    simulate(Some(1));
}

#[test]
fn at_default_settings_all_acknowledged_offsets_and_transactions_survive() {
    simulate(None);
}

#[test]
fn without_syncs_topics_and_flushed_offsets_survive_and_no_transaction_hangs() {
    simulate(Some(i64::MAX));
}
