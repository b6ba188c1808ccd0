//! The image against Apache Kafka's: seeded sequences of every record type go through both, and every field must agree.
//!
//! `WEIR_ORACLE_CLASSPATH` must name directories of Kafka's jars, separated by `:`; each is an oracle of its own.

mod records;

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use records::Generator;
use weir_metadata::image::{MetadataImage, MetadataReplay};
use weir_metadata::{MetadataRecord, VersionedRecord};
use weir_protocol::messages::ClearElrRecord;

const SEQUENCES: u64 = 24;
const BATCHES: usize = 50;

/// A separate JVM process that runs Kafka's metadata classes as the reference for comparisons.
struct Oracle {
    process: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Oracle {
    fn start(jars: &str) -> Self {
        let program = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/oracle/ImageOracle.java");
        let classpath = format!("{}/*", jars.trim_end_matches("/*"));
        let mut process = Command::new("java")
            .args(["-Xmx256m", "-XX:TieredStopAtLevel=1", "-cp", &classpath, program])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("java starts");
        let (input, output) = (process.stdin.take().unwrap(), BufReader::new(process.stdout.take().unwrap()));
        Self { process, input, output }
    }

    /// Sends a command to the Kafka process, and returns the words of its response, or the reason why Kafka refused.
    fn ask(&mut self, command: &str, records: &[VersionedRecord]) -> Result<Vec<String>, String> {
        let words: String = records.iter().map(|it| format!(" {}", hex(&it.to_bytes().unwrap()))).collect();
        self.input.write_all(format!("{command}{words}\n").as_bytes()).expect("the oracle lives");
        let mut line = String::new();
        self.output.read_line(&mut line).expect("the oracle responds");
        match line.split_whitespace().collect::<Vec<_>>().split_first() {
            Some((&"ok", words)) => Ok(words.iter().map(|word| (*word).to_owned()).collect()),
            Some((&"refused", _)) => Err(line),
            _ => panic!("the oracle responds {line:?} to {command}"),
        }
    }

    /// The snapshot records of the metadata image that Kafka has after it has replayed `records`.
    fn image(&mut self, command: &str, records: &[VersionedRecord]) -> Result<Vec<VersionedRecord>, String> {
        let decode = |word: &String| VersionedRecord::decode(&unhex(word), 1 << 20).unwrap();
        Ok(self.ask(command, records)?.iter().map(decode).collect())
    }
}

impl Drop for Oracle {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(text: &str) -> Vec<u8> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap()).collect()
}

/// Normalizes a snapshot record for comparison: sorts its sets, and removes what Kafka's metadata image does not keep.
fn canonical(mut versioned: VersionedRecord, is_kafka_4: bool) -> Option<VersionedRecord> {
    match &mut versioned.record {
        MetadataRecord::RegisterBroker(broker) => {
            broker.end_points.sort_by(|a, b| a.name.cmp(&b.name));
            broker.features.sort_by(|a, b| a.name.cmp(&b.name));
            broker.log_dirs.sort();
        }
        MetadataRecord::RegisterController(controller) => {
            controller.end_points.sort_by(|a, b| a.name.cmp(&b.name));
            controller.features.sort_by(|a, b| a.name.cmp(&b.name));
        }
        MetadataRecord::ClientQuota(quota) => quota.entity.sort_by(|a, b| a.entity_type.cmp(&b.entity_type)),
        MetadataRecord::ProducerIds(ids) => (ids.broker_id, ids.broker_epoch) = (-1, -1),
        // Leave the ZooKeeper migration state out of the comparison where Kafka's releases differ. weir keeps it like 3.9,
        // which also writes its default.
        MetadataRecord::ZkMigrationState(it) if is_kafka_4 || it.zk_migration_state == 0 => return None,
        // Leave `kraft.version` out of the comparison with Kafka 3.9, because weir ignores its record like Kafka 4.
        MetadataRecord::FeatureLevel(it) if !is_kafka_4 && it.name == "kraft.version" => return None,
        _ => {}
    }
    Some(versioned)
}

/// Describes the records that are in only one of the two metadata images, weir's and Kafka's.
fn differences(ours: &MetadataImage, kafkas: &[VersionedRecord], is_kafka_4: bool) -> Vec<String> {
    let ours: Vec<_> = ours.snapshot_records().filter_map(|it| canonical(it, is_kafka_4)).collect();
    let kafkas: Vec<_> = kafkas.iter().filter_map(|it| canonical(it.clone(), is_kafka_4)).collect();
    let only_ours = ours.iter().filter(|it| !kafkas.contains(it)).map(|it| format!("weir:  {it:?}"));
    only_ours
        .chain(kafkas.iter().filter(|it| !ours.contains(it)).map(|it| format!("Kafka: {it:?}")))
        .collect()
}

/// Replays one random sequence of metadata records in weir and in Kafka, and compares the resulting images. Returns the
/// record types that occurred.
fn run(oracle: &mut Oracle, types: &[i16], seed: u64) -> BTreeSet<i16> {
    let is_kafka_4 = types.contains(&ClearElrRecord::KEY);
    let compare = |ours: &MetadataImage, kafkas: &[VersionedRecord], after: &[VersionedRecord]| {
        let found = differences(ours, kafkas, is_kafka_4);
        assert!(found.is_empty(), "seed {seed}:\n{}\nafter {after:?}", found.join("\n"));
    };
    let mut generator = Generator::new(seed, types, if is_kafka_4 { 33 } else { 21 });
    let (mut replay, mut seen) = (MetadataReplay::default(), BTreeSet::new());
    oracle.ask("reset", &[]).unwrap();
    for number in 0..BATCHES {
        let batch = generator.batch(&mut replay);
        seen.extend(batch.iter().map(|it| it.record.key()));
        let kafkas = oracle.image("load", &batch).unwrap_or_else(|why| panic!("seed {seed}: {why}{batch:?}"));
        compare(replay.image(), &kafkas, &batch);
        if replay.open_transaction().is_some() {
            continue;
        }
        // Try a record that may be inconsistent with the image. If Kafka applies it, weir must too, or a broker would stop
        // while its cluster goes on.
        let stray = [generator.stray(replay.image())];
        if let Ok(kafkas) = oracle.image("try", &stray) {
            let mut image = replay.image().clone();
            image.apply(&stray[0].record, 0).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            compare(&image, &kafkas, &stray);
        }
        // Sometimes restart the replay from a snapshot, alternating between Kafka's and weir's.
        let snapshot = match number % 16 {
            7 => kafkas,
            15 => replay.image().snapshot_records().collect(),
            _ => continue,
        };
        let loaded = MetadataImage::from_snapshot(snapshot.into_iter().map(Ok), replay.provenance());
        replay = MetadataReplay::new(loaded.unwrap());
    }
    seen
}

#[test]
#[ignore = "needs a JVM"]
fn every_record_type_changes_the_image_as_it_changes_kafkas() {
    let classpath = weir_testkit::required_variable("WEIR_ORACLE_CLASSPATH");
    for jars in classpath.split(':') {
        println!("comparing with {jars}");
        let mut oracle = Oracle::start(jars);
        let types: Vec<i16> =
            oracle.ask("types", &[]).unwrap().iter().map(|it| it.parse().unwrap()).collect();
        let seen: BTreeSet<i16> =
            weir_testkit::seeds(SEQUENCES).flat_map(|seed| run(&mut oracle, &types, seed)).collect();
        assert_eq!(seen, types.into_iter().collect(), "the record types");
    }
}
