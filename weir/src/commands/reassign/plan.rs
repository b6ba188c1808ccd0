//! A reassignment plan, in the JSON format of `kafka-reassign-partitions.sh`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::{Value, json};
use weir_client::TopicPartition;

use super::marks::{self, Marks};
use crate::commands::connection::read_text;

/// The size limit of a plan, which is enough for about 200,000 partitions.
const MAX_PLAN_BYTES: u64 = 16 << 20;

/// The broker ids of each partition's replicas, preferred leader first.
pub(super) type Plan = BTreeMap<TopicPartition, Vec<i32>>;

/// The log directories that a plan names, by broker and partition.
pub(super) type Dirs = BTreeMap<i32, BTreeMap<TopicPartition, String>>;

/// Partitions that have throttled replicas although they gain no replica. A plan marks each by repeating its replicas in the field
/// `unmoved_replicas`, so that an edit which adds a replica voids the mark. Kafka's tool ignores the field.
pub(super) type Unmoved = BTreeSet<TopicPartition>;

/// The contents of a plan's file.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Document {
    pub(super) plan: Plan,
    pub(super) dirs: Dirs,
    pub(super) unmoved: Unmoved,
    pub(super) marks: Marks,
}

pub(super) fn text(path: &Path) -> Result<String, String> {
    read_text(path, MAX_PLAN_BYTES)
}

pub(super) fn read(path: &Path) -> Result<Document, String> {
    parse(text(path)?.as_bytes()).map_err(|reason| format!("cannot use {path:?}: {reason}"))
}

/// The plan as JSON, with a line for each partition if `separator` is a line break.
pub(super) fn to_json(plan: &Plan, unmoved: &Unmoved, separator: &str) -> String {
    let entries = plan.iter().map(|(it, replicas)| {
        let (topic, replicas) = (json!(&*it.topic), json!(replicas));
        let mark =
            if unmoved.contains(it) { format!(r#","unmoved_replicas":{replicas}"#) } else { String::new() };
        format!(r#"{separator}{{"topic":{topic},"partition":{},"replicas":{replicas}{mark}}}"#, it.partition)
    });
    format!(r#"{{"version":1,"partitions":[{}{separator}]}}"#, entries.collect::<Vec<_>>().join(","))
}

/// Parses a plan. Input is untrusted.
fn parse(bytes: &[u8]) -> Result<Document, String> {
    let document: Value =
        serde_json::from_slice(bytes).map_err(|error| format!("it is not JSON: {error}"))?;
    if document.get("version").is_some_and(|version| *version != 1) {
        return Err("its version is not 1".to_owned());
    }
    let entries = document["partitions"].as_array().filter(|entries| !entries.is_empty());
    let entries = entries.ok_or("it lists no \"partitions\"; `weir reassign generate` writes a plan")?;
    let (mut plan, mut dirs, mut unmoved) = (Plan::new(), Dirs::new(), Unmoved::new());
    for (position, entry) in (1..).zip(entries) {
        let (partition, replicas) = parse_entry(entry).ok_or_else(|| {
            format!(
                r#"entry {position} is not of the form {{"topic":"orders","partition":0,"replicas":[1,2]}}"#
            )
        })?;
        if BTreeSet::from_iter(&replicas).len() < replicas.len() {
            return Err(format!("{partition} has a broker twice"));
        }
        if let Some(named) = entry.get("log_dirs") {
            let named =
                named.as_array().and_then(|dirs| dirs.iter().map(Value::as_str).collect::<Option<Vec<_>>>());
            let named = (named.filter(|named| named.len() == replicas.len())).ok_or_else(|| {
                format!("\"log_dirs\" of {partition} must have a path or \"any\" for each replica")
            })?;
            for (id, dir) in replicas.iter().zip(named).filter(|(_, dir)| *dir != "any") {
                dirs.entry(*id).or_default().insert(partition.clone(), dir.to_owned());
            }
        }
        if entry["unmoved_replicas"]
            .as_array()
            .is_some_and(|ids| replicas.iter().all(|id| ids.contains(&json!(id))))
        {
            unmoved.insert(partition.clone());
        }
        if plan.insert(partition.clone(), replicas).is_some() {
            return Err(format!("{partition} is listed twice"));
        }
    }
    let marks = serde_json::from_value::<Option<Marks>>(document[marks::FIELD].clone()).map_err(|error| {
        format!("its {:?} is not as `weir reassign execute` writes it: {error}", marks::FIELD)
    })?;
    Ok(Document { plan, dirs, unmoved, marks: marks.unwrap_or_default() })
}

fn parse_entry(entry: &Value) -> Option<(TopicPartition, Vec<i32>)> {
    let number = |value: &Value| i32::try_from(value.as_u64()?).ok();
    let replicas: Vec<_> = entry["replicas"].as_array()?.iter().map(number).collect::<Option<_>>()?;
    let partition = TopicPartition::new(entry["topic"].as_str()?, number(&entry["partition"])?);
    (!replicas.is_empty()).then_some((partition, replicas))
}

#[cfg(test)]
mod tests {
    use super::*;

    const OF_KAFKA: &str = r#"{"version":1,"partitions":[{"topic":"a","partition":1,"replicas":[2,1],"log_dirs":["/data","any"]}]}"#;

    /// The fuzz entry: a plan that parses is written in a form that parses to the same plan.
    fn fuzz_plan(data: &[u8]) {
        if let Ok(read) = parse(data) {
            let written = to_json(&read.plan, &read.unmoved, "\n");
            assert_eq!(
                parse(written.as_bytes()),
                Ok(Document { dirs: Dirs::new(), marks: Marks::default(), ..read })
            );
        }
    }

    #[test]
    fn a_replica_that_is_added_to_an_unmoved_partition_voids_the_mark() {
        let marked = OF_KAFKA.replace("\"log_dirs", "\"unmoved_replicas\":[1,2],\"log_dirs");
        assert_eq!(parse(marked.as_bytes()).unwrap().unmoved, [TopicPartition::new("a", 1)].into());
        assert_eq!(parse(marked.replace("[2,1]", "[3,1]").as_bytes()).unwrap().unmoved, Unmoved::new());
        weir_testkit::fuzz(&[marked.into()], 3000, fuzz_plan);
    }

    #[test]
    fn a_plan_of_kafkas_tool_and_its_mutations_are_read() {
        let partition = TopicPartition::new("a", 1);
        let dirs = [(2, [(partition.clone(), "/data".to_owned())].into())].into();
        let plan = [(partition, vec![2, 1])].into();
        assert_eq!(parse(OF_KAFKA.as_bytes()), Ok(Document { plan, dirs, ..Document::default() }));
        weir_testkit::fuzz(&[OF_KAFKA.into()], 3000, fuzz_plan);
    }

    #[test]
    fn marks_are_stored_beside_the_plan_and_removed_again() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, OF_KAFKA).unwrap();
        let marks = Marks {
            replicas: [("a".to_owned(), [(1, [[1].into(), [].into()])].into())].into(),
            rates: [(2, [("leader.replication.throttled.rate".to_owned(), "7".to_owned())].into())].into(),
        };
        for marks in [marks, Marks::default()] {
            marks.store(file.path()).unwrap();
            assert_eq!(read(file.path()), Ok(Document { marks, ..parse(OF_KAFKA.as_bytes()).unwrap() }));
            weir_testkit::fuzz(&[std::fs::read(&file).unwrap()], 3000, fuzz_plan);
        }
    }

    #[test]
    fn each_mistake_is_named() {
        for (right, wrong, reason) in [
            ("}]}", "}]", "not JSON"),
            (":1,\"partitions", ":2,\"partitions", "version"),
            ("partitions", "topics", "no \"partitions\""),
            ("[2,1]", "[]", "entry 1"),
            ("[2,1]", "[-1]", "entry 1"),
            ("[2,1]", "[4294967297]", "entry 1"),
            ("[2,1]", "[2,2]", "a broker twice"),
            (",\"any\"]", "]", "for each replica"),
            ("\"any\"]", "7]", "for each replica"),
            ("}]}", r#"},{"topic":"a","partition":1,"replicas":[3]}]}"#, "listed twice"),
        ] {
            let error = parse(OF_KAFKA.replace(right, wrong).as_bytes()).unwrap_err();
            assert!(error.contains(reason), "{wrong}: {error}");
        }
    }
}
