//! A delayed request's registration with the partitions that it waits for.

use std::sync::Arc;

use tokio::sync::Notify;

use super::Partition;

/// A long poll's registration with the partitions that it waits for. Dropping it ends the registration.
#[derive(Debug, Default)]
pub(crate) struct Watch {
    notify: Arc<Notify>,
    partitions: Vec<Arc<Partition>>,
}

impl Watch {
    /// Starts watching `partition`. Any append to it after this call wakes the task that waits in `changed`.
    pub(crate) fn add(&mut self, partition: Arc<Partition>) {
        partition.watchers.add(&self.notify);
        self.partitions.push(partition);
    }

    /// Waits until one of the watched partitions has changed since it was added, or since this method last returned.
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
