//! Apache Kafka opens logs that were recovered after power failures, and serves the same records.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use weir_storage::TopicPartition;
use weir_storage::checkpoint::{self, LOG_START_OFFSET_CHECKPOINT, OffsetMap, RECOVERY_POINT_CHECKPOINT};
use weir_storage::disk::Disk;
use weir_storage::log_dir::CLEAN_SHUTDOWN_FILE;
use weir_storage::partition_metadata::PARTITION_METADATA;

use super::world::World;
use super::{check, plan, run};
use crate::jvm::{Broker, Kafka, format_directory};

const PARTITIONS: i32 = 50;

/// The lines that `ReadAll.java` must print for the log of `world`, and those that it may print too.
///
/// Kafka deletes the producer snapshot at the log start offset. It can then forget where an open transaction began, and
/// serve the committed records before the first batch of it that is still stored.
fn expected_lines(partition: i32, world: &World) -> (Vec<String>, Vec<String>) {
    let (log, history) = (world.log(), &world.model.history);
    let (mut required, mut permitted) = (Vec::new(), Vec::new());
    let mut may_be_stable = history.unstable().any(|it| it.offset < log.log_start_offset().get());
    for header in check::stored(&log).unwrap().iter().filter(|it| !it.is_control()) {
        let entry = history.0.iter().find(|it| it.offset == header.base_offset).unwrap();
        may_be_stable &= history.is_committed(entry).is_some();
        // A batch's records have one key, so compaction keeps the last one.
        for offset in header.next_offset() - i64::from(header.record_count)..header.next_offset() {
            let record = format!("{partition} {offset} {} {}", entry.timestamp, entry.key().unwrap());
            required.push(format!("read_uncommitted {record}"));
            let is_stable = offset < log.last_stable_offset().get();
            if (is_stable || may_be_stable) && history.is_committed(entry) == Some(true) {
                let lines = if is_stable { &mut required } else { &mut permitted };
                lines.push(format!("read_committed {record}"));
            }
        }
    }
    (required, permitted)
}

#[test]
#[ignore = "needs a JVM"]
fn kafka_serves_the_same_records_from_recovered_logs() {
    let (kafka, root, disk) = (Kafka::find(), tempfile::tempdir().unwrap(), Disk::new());
    let (properties, address) = format_directory(&kafka, root.path());
    let read_all = || kafka.run(&["tests/jvm/ReadAll.java", &address, "t", &PARTITIONS.to_string()]).0;
    let broker = Broker::start(&kafka, &properties, &address);
    assert!(!read_all().contains("read_"));
    broker.stop();

    let worlds = weir_testkit::seeds(1000).map(|seed| plan(seed, seed % 4 == 0));
    let worlds = worlds.map(|(settings, steps)| run(settings, &steps, None).unwrap());
    let worlds = worlds.filter(|world| expected_lines(0, world).0.len() >= 10);
    let (data, mut required, mut permitted) = (root.path().join("data"), BTreeSet::new(), BTreeSet::new());
    let mut checkpoints = BTreeMap::<_, OffsetMap>::new();
    for (partition, world) in (0..PARTITIONS).zip(worlds) {
        let (log, name) = (world.log(), TopicPartition::new("t", partition));
        let target = data.join(name.dir_name());
        let files =
            |dir| disk.list(dir).unwrap().into_iter().map(|it| it.0).filter(|it| it != PARTITION_METADATA);
        files(&target).for_each(|file| fs::remove_file(target.join(file)).unwrap());
        files(log.dir()).for_each(|file| _ = fs::copy(log.dir().join(&file), target.join(file)).unwrap());
        for file in [RECOVERY_POINT_CHECKPOINT, LOG_START_OFFSET_CHECKPOINT] {
            let offset = log.log_dir().read_checkpoint(file).remove(log.topic_partition());
            checkpoints.entry(file).or_default().extend(offset.map(|offset| (name.clone(), offset)));
        }
        let lines = expected_lines(partition, &world);
        required.extend(lines.0);
        permitted.extend(lines.1);
    }
    assert_eq!(checkpoints[RECOVERY_POINT_CHECKPOINT].len(), PARTITIONS as usize);
    for (file, offsets) in checkpoints {
        checkpoint::write_offsets(&disk, &data.join(file), offsets.iter().map(|(name, it)| (name, *it)))
            .unwrap();
    }
    fs::remove_file(data.join(CLEAN_SHUTDOWN_FILE)).unwrap();

    let _broker = Broker::start(&kafka, &properties, &address);
    let served: BTreeSet<_> =
        read_all().lines().filter(|it| it.starts_with("read_")).map(str::to_owned).collect();
    let (missing, surplus) = (&required - &served, &(&served - &required) - &permitted);
    assert!(missing.is_empty() && surplus.is_empty(), "Kafka omits {missing:#?} and adds {surplus:#?}");
    println!("{} records agree", served.len());
}
