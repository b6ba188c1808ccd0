//! Records how much coordinator state a running broker has, so that the next startup need not read it to choose a budget.
//!
//! The coordinators' logs can be a thousand times larger than their state, because active segments are not compacted. The
//! record is only a hint and is not synced: without it, startup measures the logs.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use weir_metadata::image::MetadataImage;
use weir_metadata::properties::BrokerConfig;
use weir_storage::disk::Disk;

use crate::broker::Broker;
use crate::coordinators::failover::Forecast;

pub(super) const FILE_NAME: &str = "weir-coordinator-sizes";
const MAX_FILE_BYTES: u64 = 128;
/// Sizes are rounded up to the next step, so that the file rarely changes.
const STEP_BYTES: u64 = 256 << 10;
/// A file with a larger value is corrupt.
const MAX_VALUE: u64 = 1 << 60;

/// The most state that a broker's replicas of the coordinators' topics have held in one run, as leaders or followers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CoordinatorSizes {
    broker_epoch: u64,
    budget_bytes: u64,
    /// Includes the state of share partitions.
    pub(super) group_bytes: u64,
    pub(super) transaction_bytes: u64,
}

impl CoordinatorSizes {
    /// The recorded sizes, if a startup with `budget_bytes` can rely on them. They must be from the node's last run, which may
    /// have been Kafka's. That run must have had no larger budget, because the state may have filled it just before a crash.
    pub(super) fn of_last_run(
        config: &BrokerConfig,
        image: &MetadataImage,
        budget_bytes: u64,
    ) -> Option<Self> {
        let last_epoch = u64::try_from(image.cluster().broker(config.node_id())?.broker_epoch).ok()?;
        Self::read(config).filter(|it| it.broker_epoch == last_epoch && it.budget_bytes <= budget_bytes)
    }

    fn read(config: &BrokerConfig) -> Option<Self> {
        Self::parse(&Disk::new().read_small(&path(config), MAX_FILE_BYTES).ok()??)
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let fields = std::str::from_utf8(bytes).ok()?.strip_suffix('\n')?.split(' ');
        let values: Option<Vec<u64>> =
            fields.map(|it| it.parse().ok().filter(|it| *it <= MAX_VALUE)).collect();
        let [broker_epoch, budget_bytes, group_bytes, transaction_bytes] = values?.try_into().ok()?;
        Some(Self { broker_epoch, budget_bytes, group_bytes, transaction_bytes })
    }

    fn text(self) -> String {
        let Self { broker_epoch, budget_bytes, group_bytes, transaction_bytes } = self;
        format!("{broker_epoch} {budget_bytes} {group_bytes} {transaction_bytes}\n")
    }

    fn current(broker: &Broker, forecast: &Forecast) -> Self {
        let (followed_group_bytes, followed_transaction_bytes) = forecast.followed_bytes();
        let rounded = |led: usize, followed: u64| (led as u64 + followed + 1).next_multiple_of(STEP_BYTES);
        Self {
            broker_epoch: broker.role.broker_epoch().unsigned_abs(),
            budget_bytes: broker.node.static_config.memory_budget_bytes(),
            group_bytes: rounded(broker.coordinators.groups.usage().bytes(), followed_group_bytes),
            transaction_bytes: rounded(
                broker.coordinators.transactions.usage().bytes(),
                followed_transaction_bytes,
            ),
        }
    }

    fn at_least(self, earlier: Self) -> Self {
        Self {
            group_bytes: self.group_bytes.max(earlier.group_bytes),
            transaction_bytes: self.transaction_bytes.max(earlier.transaction_bytes),
            ..self
        }
    }
}

fn path(config: &BrokerConfig) -> PathBuf {
    Path::new(&config.metadata_log_dir()).join(FILE_NAME)
}

/// Keeps the file up to date, once this run has seen all of its state. Until then the file has an earlier broker epoch, so
/// that no startup relies on it.
#[derive(Default)]
pub(super) struct Recorder {
    recorded: Option<CoordinatorSizes>,
}

impl Recorder {
    /// Writes the file if the sizes have changed, or removes it if they cannot be known.
    pub(super) async fn update(&mut self, broker: &Arc<Broker>, forecast: &Forecast) {
        let shards = broker.coordinators.partitions_by_state();
        let is_complete = shards.iter().all(|it| it.loading == 0) && forecast.has_caught_up();
        let current = CoordinatorSizes::current(broker, forecast);
        let sizes = if shards.iter().any(|it| it.failed > 0) || forecast.gap().is_some() {
            None
        } else if let Some(earlier) = self.recorded {
            Some(current.at_least(earlier))
        } else {
            is_complete.then_some(current)
        };
        if std::mem::replace(&mut self.recorded, sizes) != sizes {
            let broker = Arc::clone(broker);
            let _ = tokio::task::spawn_blocking(move || write(&broker, sizes)).await;
        }
    }
}

fn write(broker: &Broker, sizes: Option<CoordinatorSizes>) {
    // Shutdown waits for this lock before it releases the directories.
    let is_stopping = broker.lifecycle.is_stopping.read();
    if *is_stopping {
        return;
    }
    let (disk, path) = (Disk::new(), path(&broker.node.static_config));
    if sizes.is_none_or(|it| disk.replace(&path, it.text().as_bytes(), false).is_err()) {
        // The logs report a failing disk.
        let _ = disk.remove_file(&path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_record_is_read() {
        for seed in weir_testkit::seeds(50) {
            let mut random = weir_testkit::Rng::with_seed(seed);
            let [broker_epoch, budget_bytes, group_bytes, transaction_bytes] =
                [(); 4].map(|()| random.u64(..=MAX_VALUE) >> random.u32(..60));
            let sizes = CoordinatorSizes { broker_epoch, budget_bytes, group_bytes, transaction_bytes };
            let mut bytes = sizes.text().into_bytes();
            assert_eq!(CoordinatorSizes::parse(&bytes), Some(sizes));
            let position = random.usize(..bytes.len());
            assert_eq!(CoordinatorSizes::parse(&bytes[..position]), None);
            bytes[position] = random.u8(b':'..);
            assert_eq!(CoordinatorSizes::parse(&bytes), None);
            let too_large = CoordinatorSizes { group_bytes: MAX_VALUE + 1, ..sizes };
            assert_eq!(CoordinatorSizes::parse(too_large.text().as_bytes()), None);
        }
    }
}
