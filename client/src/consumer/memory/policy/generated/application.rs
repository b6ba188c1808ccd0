//! Reads the applications that `tests/weirtest/applications.py` generates and documents. The real consumers run the same ones.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use super::consumer::PARTITION_BYTES;

const GENERATOR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/weirtest/applications.py");

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pattern {
    Steady,
    Workers,
    Aligned,
    Seeking,
    Idling,
    Restarting,
}

#[derive(Debug)]
pub(super) struct Application {
    pub(super) seed: usize,
    pub(super) pattern: Pattern,
    pub(super) consumers: usize,
    pub(super) threads: usize,
    pub(super) brokers: usize,
    pub(super) partitions: usize,
    pub(super) hot_partitions: usize,
    pub(super) backlog_batches: usize,
    pub(super) batch_records: usize,
    /// The size of a batch as it is stored.
    pub(super) batch_bytes: usize,
    pub(super) is_compressed: bool,
    pub(super) poll_records: usize,
    pub(super) record_work: Duration,
    pub(super) period_polls: usize,
}

impl Application {
    pub(super) fn generate(first_seed: u64, count: u64) -> Vec<Self> {
        let arguments = ["-I", GENERATOR, &first_seed.to_string(), &count.to_string()];
        let output = Command::new("python3").args(arguments).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().lines().map(Self::parse).collect()
    }

    /// The records of one whole fetch of each partition with a backlog, by each consumer.
    pub(super) fn round_records(&self) -> usize {
        let batches = (PARTITION_BYTES / self.batch_bytes).clamp(1, self.backlog_batches);
        self.consumers * self.hot_partitions * batches * self.batch_records
    }

    fn parse(line: &str) -> Self {
        let words: BTreeMap<_, _> = line.split(' ').filter_map(|word| word.split_once('=')).collect();
        let number = |name: &str| words[name].parse::<usize>().unwrap();
        Self {
            seed: number("seed"),
            pattern: match words["pattern"] {
                "steady" => Pattern::Steady,
                "workers" => Pattern::Workers,
                "aligned" => Pattern::Aligned,
                "seeking" => Pattern::Seeking,
                "idling" => Pattern::Idling,
                "restarting" => Pattern::Restarting,
                other => panic!("the simulation lacks the pattern {other}"),
            },
            consumers: number("consumers"),
            threads: number("threads"),
            brokers: number("brokers"),
            partitions: number("partitions"),
            hot_partitions: number("hot_partitions"),
            backlog_batches: number("backlog_batches"),
            batch_records: number("batch_records"),
            batch_bytes: number("batch_records") * number("record_bytes") / number("ratio"),
            is_compressed: words["codec"] != "none",
            poll_records: number("poll_records"),
            record_work: Duration::from_millis(number("poll_ms") as u64) / number("poll_records") as u32,
            period_polls: number("period_polls"),
        }
    }
}
