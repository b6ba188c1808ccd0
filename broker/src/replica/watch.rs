//! A delayed fetch's registration with the partitions that it waits for.

use std::sync::Arc;

use tokio::sync::Notify;

use super::Partition;

/// A long poll's registration with the partitions that it waits for; ends with its drop.
#[derive(Debug, Default)]
pub(crate) struct Watch {
    notify: Arc<Notify>,
    partitions: Vec<Arc<Partition>>,
}

impl Watch {
    /// Registers with `partition`. Whatever is appended after this call wakes the poll.
    pub(crate) fn add(&mut self, partition: Arc<Partition>) {
        partition.watchers.add(&self.notify);
        self.partitions.push(partition);
    }

    /// Whether one of the partitions was deleted: another one of its name would not wake the poll.
    pub(crate) fn is_stale(&self) -> bool {
        self.partitions.iter().any(|partition| partition.is_out_of_service())
    }

    /// Waits until one of the partitions has changed since the registration or the last call.
    pub(crate) async fn changed(&self) {
        self.notify.notified().await;
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        for partition in &self.partitions {
            partition.watchers.remove(&self.notify);
        }
    }
}

#[cfg(test)]
mod tests {
    use weir_protocol::wire::Uuid;
    use weir_storage::disk::Disk;
    use weir_storage::{LogManager, LogManagerConfig, TopicPartition};

    use super::*;
    use crate::replica::Leadership;
    use crate::replica::disk::DiskQueues;

    #[tokio::test]
    async fn a_poll_learns_that_a_partition_it_watches_was_deleted_also_when_it_looks_too_late() {
        let root = tempfile::tempdir().unwrap();
        let paths = [root.path().to_path_buf()];
        let logs = LogManager::lock(&Disk::new(), &paths, &LogManagerConfig::default()).unwrap();
        let name = TopicPartition::new("t", 0);
        let make = |id| logs.get_or_create(&name, Some(id), None, Arc::default(), 0).unwrap();
        let old = Arc::new(Partition::new(
            make(Uuid([1; 16])),
            DiskQueues::for_test(&logs.dirs()[0]),
            Arc::default(),
            Leadership { is_leader: true, epoch: 0 },
        ));
        let mut watch = Watch::default();
        watch.add(Arc::clone(&old));
        assert!(!watch.is_stale());
        logs.delete(&name, std::time::Instant::now()).unwrap();
        old.wake();
        // By the time that the poll runs there is a new partition, which knows nothing of it.
        let new = Arc::new(Partition::new(
            make(Uuid([2; 16])),
            DiskQueues::for_test(&logs.dirs()[0]),
            Arc::default(),
            Leadership { is_leader: true, epoch: 0 },
        ));
        watch.changed().await;
        assert!(watch.is_stale());
        let mut watch = Watch::default();
        watch.add(Arc::clone(&new));
        assert!(!watch.is_stale());
        new.wake();
        watch.changed().await;
    }
}
