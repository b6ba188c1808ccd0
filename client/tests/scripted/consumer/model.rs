//! Makes random consumer calls with injected faults, and checks the consumer's positions against a model. `WEIR_SEED`
//! repeats a run's calls, though not its timing.

use std::collections::BTreeSet;

use fastrand::Rng;
use futures_util::FutureExt;

use super::support::*;

const BROKERS: i32 = 3;
const PARTITIONS: i32 = 6;
const BUDGET: usize = 3 * MIB;

struct Run {
    rng: Rng,
    consumer: Consumer,
    progress: Progress,
    assigned: BTreeSet<i32>,
    paused: BTreeSet<i32>,
    held: Vec<Record>,
}

fn random_batch(rng: &mut Rng) -> Data {
    let (records, value_bytes) = match rng.u8(..20) {
        0 => (1, rng.usize(100 * KIB..BUDGET / 3)),
        1..5 => (rng.usize(1..300), rng.usize(16..100)),
        5..8 => (1, 16),
        _ => (rng.usize(1..20), rng.usize(16..20_000)),
    };
    Data { codec: Codec::ALL[rng.usize(..5)], records, value_bytes, is_random: rng.bool() }
}

impl Run {
    async fn new(cluster: &Cluster, pool: &MemoryPool, mut rng: Rng) -> Self {
        let config = config(cluster, BUDGET)
            .memory_pool(pool.clone())
            .fetch_max_wait(Duration::from_millis(10))
            .max_poll_records([1, 17, 500][rng.usize(..3)])
            .max_partition_fetch_bytes([10 * KIB, MIB][rng.usize(..2)]);
        Self {
            rng,
            consumer: assigned(cluster, config).await,
            progress: Progress::default(),
            assigned: (0..PARTITIONS).collect(),
            paused: BTreeSet::new(),
            held: Vec::new(),
        }
    }

    fn accept(&mut self, polled: Result<Vec<Record>, Error>) {
        let records = match polled {
            Err(Error::BudgetHeld { .. }) => return,
            polled => polled.unwrap(),
        };
        for partition in records.iter().map(Record::partition) {
            assert!(
                self.assigned.contains(&partition) && !self.paused.contains(&partition),
                "from {partition}"
            );
        }
        self.progress.accept(&records);
        match self.rng.u8(..4) {
            0 => self.held.extend(records),
            1 => self.held.extend(records.into_iter().next()),
            _ => {}
        }
    }

    fn assign(&mut self, partitions: BTreeSet<i32>) {
        self.consumer.assign(tps(partitions.iter().copied())).unwrap();
        self.progress.0.retain(|partition, _| partitions.contains(partition));
        self.paused.retain(|partition| partitions.contains(partition));
        self.assigned = partitions;
    }

    async fn step(&mut self, cluster: &Cluster) {
        let (partition, node) = (self.rng.i32(0..PARTITIONS), self.rng.i32(0..BROKERS));
        let is_assigned = self.assigned.contains(&partition);
        let wait = Duration::from_millis(self.rng.u64(0..4));
        match self.rng.u8(..100) {
            0..40 => {
                let polled = self.consumer.poll(wait).await;
                self.accept(polled);
            }
            40..48 => {
                let polled = self.consumer.poll(TIMEOUT).now_or_never();
                self.accept(polled.unwrap_or(Ok(Vec::new())));
            }
            48..56 => {
                let received = tokio::time::timeout(wait, self.consumer.recv()).await;
                self.accept(received.into_iter().collect());
            }
            56..62 => {
                self.held.iter().for_each(verify);
                let keep_some = self.rng.bool();
                self.held.retain(|_| keep_some && self.rng.bool());
            }
            62..66 if is_assigned => {
                self.consumer.pause(&[tp(partition)]).unwrap();
                self.paused.insert(partition);
            }
            66..74 if is_assigned => {
                self.consumer.resume(&[tp(partition)]).unwrap();
                self.paused.remove(&partition);
            }
            74..78 if is_assigned => {
                let offset = self.rng.i64(0..=end_offsets(cluster)[partition as usize]);
                self.progress.seek(&self.consumer, partition, offset);
            }
            78..79 if is_assigned => {
                self.consumer.seek_to_beginning(&[tp(partition)]).unwrap();
                self.progress.0.remove(&partition);
            }
            79..82 if is_assigned => {
                assert_eq!(
                    self.consumer.position(&tp(partition)).await.unwrap(),
                    self.progress.of(partition)
                );
            }
            82..84 => {
                let partitions =
                    (0..PARTITIONS).filter(|other| *other == partition || self.rng.u8(..4) > 0).collect();
                self.assign(partitions);
            }
            84..86 => cluster.disconnect(node),
            86..88 => {
                let bytes = self.rng.usize(..300_000);
                cluster.intercept_once(ApiKey::Fetch, move |_| Action::Cut(bytes));
            }
            88..90 => cluster.move_leader(TOPIC, partition, node),
            90..91 => cluster.evict_fetch_sessions(),
            91..96 => random_batch(&mut self.rng).append(cluster, partition, 1),
            _ => tokio::time::sleep(wait).await,
        }
        let metrics = self.consumer.memory_pool().metrics();
        assert!(metrics.used_bytes + metrics.idle_bytes <= BUDGET, "{metrics:?}");
        assert!((value_bytes(&self.held)..=metrics.used_bytes).contains(&metrics.held_bytes), "{metrics:?}");
    }

    /// Drops all records that the test holds and resumes all partitions, then checks that every remaining record arrives.
    async fn drain(mut self, cluster: &Cluster) {
        self.held.iter().for_each(verify);
        self.held.clear();
        self.assign((0..PARTITIONS).collect());
        self.consumer.resume(&tps(0..PARTITIONS)).unwrap();
        self.progress.read_to_end(&mut self.consumer, cluster).await;
        self.consumer.close().await.unwrap();
    }
}

async fn check(consumers: usize) {
    for seed in weir_testkit::seeds(3) {
        let mut rng = Rng::with_seed(seed);
        let cluster = cluster(BROKERS as usize, PARTITIONS);
        (0..150).for_each(|index| random_batch(&mut rng).append(&cluster, index % PARTITIONS, 1));
        let pool = MemoryPool::new(BUDGET).unwrap();
        let mut runs = Vec::new();
        for _ in 0..consumers {
            runs.push(Run::new(&cluster, &pool, rng.fork()).await);
        }
        for _ in 0..1000 {
            runs[rng.usize(..consumers)].step(&cluster).await;
        }
        runs.iter_mut().for_each(|run| run.held.clear());
        for run in runs {
            run.drain(&cluster).await;
        }
        assert_released(&pool).await;
    }
}

#[tokio::test]
async fn every_offset_is_delivered_once_per_position_on_one_thread() {
    check(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_offset_is_delivered_once_per_position_on_several_threads() {
    check(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_offset_is_delivered_once_per_position_in_a_shared_pool() {
    check(3).await;
}
