//! Measures the `-stray` directories, which hold disk space until an operator deletes them.
//!
//! A log without a readable `partition.metadata` becomes a stray because it may belong to a deleted topic of
//! the same name. The replica is then copied from its leader. A replica that the controller may elect as it
//! is, such as the last one of an ISR, keeps its records instead.

use std::fs::read_dir;
use std::sync::atomic::Ordering;

use weir_storage::{DirName, parse_dir_name};

use crate::broker::Broker;

/// Measures the stray directories in the online log directories. It blocks. Entries that cannot be read are
/// not counted.
pub(super) fn measure(broker: &Broker) {
    let (mut count, mut bytes) = (0, 0);
    let online = broker.replicas.logs.dirs().iter().filter(|dir| dir.is_online() && !dir.is_hung());
    for entry in online.filter_map(|dir| read_dir(dir.path()).ok()).flatten().flatten() {
        if entry.file_name().to_str().is_some_and(|name| parse_dir_name(name) == DirName::Stray) {
            let files = read_dir(entry.path()).into_iter().flatten().flatten();
            count += 1;
            bytes += files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum::<u64>();
        }
    }
    let metrics = &broker.telemetry.metrics;
    metrics.stray_partitions.store(count, Ordering::Relaxed);
    metrics.stray_bytes.store(bytes, Ordering::Relaxed);
}
