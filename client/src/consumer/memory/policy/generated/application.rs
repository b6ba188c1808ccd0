//! Reads the applications that `tests/weirtest/applications.py` generates and documents. The real consumers run the same ones.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use super::super::simulation::spec::{PARTITION_BYTES, Pattern, Spec};

const GENERATOR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/weirtest/applications.py");

#[derive(Debug, Clone, Copy)]
pub(super) struct Application {
    pub(super) seed: u64,
    pub(super) consumers: usize,
    pub(super) threads: usize,
    pub(super) spec: Spec,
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
        let Spec { hot_partitions, backlog_batches, batch_records, batch_bytes, .. } = self.spec;
        self.consumers
            * hot_partitions
            * (PARTITION_BYTES / batch_bytes).clamp(1, backlog_batches)
            * batch_records
    }

    fn parse(line: &str) -> Self {
        let words: BTreeMap<_, _> = line.split(' ').filter_map(|word| word.split_once('=')).collect();
        let number = |name: &str| words[name].parse::<usize>().unwrap();
        let spec = Spec {
            pattern: match words["pattern"] {
                "steady" => Pattern::Steady,
                "workers" => Pattern::Workers,
                "aligned" => Pattern::Aligned,
                "seeking" => Pattern::Seeking,
                "idling" => Pattern::Idling,
                "restarting" => Pattern::Restarting,
                other => panic!("the simulation lacks the pattern {other}"),
            },
            brokers: number("brokers"),
            partitions: number("partitions"),
            hot_partitions: number("hot_partitions"),
            backlog_batches: number("backlog_batches"),
            batch_records: number("batch_records"),
            batch_bytes: number("batch_records") * number("record_bytes") / number("ratio"),
            is_compressed: words["codec"] != "none",
            state_bytes: 0,
            output_bytes: 0,
            link_bytes: usize::MAX,
            poll_records: number("poll_records"),
            record_work: Duration::from_millis(number("poll_ms") as u64) / number("poll_records") as u32,
            period_polls: number("period_polls"),
        };
        Self { seed: number("seed") as u64, consumers: number("consumers"), threads: number("threads"), spec }
    }
}
