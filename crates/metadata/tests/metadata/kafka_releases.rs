//! The property table against the jars of Kafka 3.9.2 (`WEIR_KAFKA_3_9_LIBS`) and 4.4.0 (`WEIR_KAFKA_LIBS`): names, types,
//! defaults, accepted values and timestamp limits. Each difference must be applied, or listed in `table/kafka_3_9.txt`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

use weir_metadata::properties::{
    Aspect, BrokerConfig, Change, ConfigMap, Describe, PropertySet, PropertyType, Release, Scope,
    TopicConfig, describe_broker, describe_topic, differences_of_3_9, lookup, properties,
};

/// One property from the recorded table of Kafka's config definitions.
struct Key {
    scope: String,
    name: String,
    kind: String,
    /// The property's default in Kafka: `=` followed by the value, or `null`, or `required`.
    default: String,
    validator: String,
    is_internal: bool,
    is_dynamic: bool,
}

impl Key {
    fn scope(&self) -> Scope {
        if self.scope == "topic" { Scope::Topic } else { Scope::Broker }
    }
}

struct Kafka {
    process: Child,
    output: BufReader<ChildStdout>,
}

impl Kafka {
    fn start(libs: &str) -> Self {
        let program = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/kafka_releases/Tables.java");
        let mut process = Command::new("java")
            .args(["-Xmx256m", "-XX:TieredStopAtLevel=1", "-cp", &format!("{libs}/*"), program])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("java starts");
        let output = BufReader::new(process.stdout.take().unwrap());
        Self { process, output }
    }

    fn keys(&mut self) -> Vec<Key> {
        let lines = (&mut self.output).lines().map(Result::unwrap).take_while(|line| line != "end");
        let key = |line: String| {
            let columns: Vec<String> = line.split('\t').map(str::to_owned).collect();
            let [scope, name, kind, default, validator, internal, dynamic] = columns.try_into().ok()?;
            let (is_internal, is_dynamic) = (internal == "true", dynamic == "true");
            Some(Key { scope, name, kind, default, validator, is_internal, is_dynamic })
        };
        let keys: Vec<Key> = lines.filter_map(key).collect();
        assert!(keys.len() > 300, "Kafka printed {} properties", keys.len());
        keys
    }

    fn ask(mut self, questions: &[String]) -> Vec<String> {
        self.process.stdin.take().unwrap().write_all(questions.join("\n").as_bytes()).unwrap();
        let responses: Vec<String> = (&mut self.output).lines().map(Result::unwrap).collect();
        assert!(self.process.wait().unwrap().success());
        assert_eq!(responses.len(), questions.len());
        responses
    }
}

fn broker(release: Release, words: &str) -> BrokerConfig {
    let set = PropertySet::parse(words.replace(' ', "\n").as_bytes()).unwrap();
    // Builds a configuration as a server does: it reads the properties first, and applies the Kafka release afterwards.
    BrokerConfig::from_properties(&set).unwrap().config.with_release(release)
}

/// Returns test values for a property: every limit and keyword that either Kafka release or weir has for it, and values next
/// to them.
fn probes(key: &Key, validators: &str) -> BTreeSet<String> {
    let row = lookup(key.scope(), &key.name).unwrap();
    let ranges = differences_of_3_9().iter().filter(|it| it.property.name == row.name && it.is_applied);
    let text =
        format!("{validators} {:?} {}", row.range, ranges.map(|it| it.text).collect::<Vec<_>>().join(" "));
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c));
    match row.kind {
        PropertyType::Short | PropertyType::Int | PropertyType::Long => {
            let bounds = words.filter_map(|word| word.parse::<i64>().ok());
            let bounds = bounds.chain([-1000, -2, 0, 2, i16::MAX.into(), i32::MAX.into()]);
            bounds
                .flat_map(|it| [it.saturating_sub(1), it, it.saturating_add(1)])
                .map(|it| it.to_string())
                .collect()
        }
        PropertyType::Double => {
            ["-0.1", "0", "0.04", "0.3", "0.5", "1", "1.1", "x"].map(str::to_owned).into()
        }
        PropertyType::Boolean => ["true", "FALSE", "1"].map(str::to_owned).into(),
        // Generate no test values for `controller.quorum.*`: Kafka's validators check only their syntax, which weir checks
        // when it reads the value.
        _ if key.name.starts_with("controller.quorum.") => BTreeSet::new(),
        PropertyType::String | PropertyType::List => words
            .filter(|word| !word.is_empty())
            .flat_map(|word| [word.to_owned(), word.to_uppercase()])
            .collect(),
        PropertyType::Class | PropertyType::Password => BTreeSet::new(),
    }
}

/// Every combination of an unset, a set and an unlimited value of the three timestamp limits, on the broker and on the
/// topic.
fn limit_settings() -> Vec<(String, String)> {
    let settings = |prefix: &str, first_ms: i64| {
        let mut all = vec![String::new()];
        for (limit_ms, name) in (first_ms..).zip(["before", "after", "difference"]) {
            let with = |value: i64| format!(" {prefix}message.timestamp.{name}.max.ms={value}");
            let choices = [String::new(), with(limit_ms), with(i64::MAX)];
            all = all
                .iter()
                .flat_map(|start| choices.iter().map(move |more| format!("{start}{more}")))
                .collect();
        }
        all
    };
    let topics = settings("", 20);
    settings("log.", 10)
        .iter()
        .flat_map(|it| topics.iter().map(|topic| (it.clone(), topic.clone())))
        .collect()
}

/// The ways in which a weir node that follows a Kafka release differs from that release, each with an example. A difference
/// that cannot be listed fails the test at once.
fn differences(
    release: Release,
    kafka: Kafka,
    keys: &[Key],
    other_keys: &[Key],
) -> BTreeMap<(String, Aspect), String> {
    let config = broker(release, "");
    let described = |scope| match scope {
        Scope::Topic => describe_topic(&config, &ConfigMap::new(), &Describe::default()),
        _ => describe_broker(&config, &Describe::default()),
    };
    let (of_broker, of_topic) = (described(Scope::Broker), described(Scope::Topic));
    for row in
        properties().iter().filter(|row| !row.own && [Scope::Broker, Scope::Topic].contains(&row.scope))
    {
        let is_kafkas = keys.iter().any(|key| key.scope() == row.scope && key.name == row.name);
        let is_known =
            is_kafkas || other_keys.iter().any(|key| key.scope() == row.scope && key.name == row.name);
        assert!(!is_known || release.has(row) == is_kafkas, "whether {release:?} has {}", row.name);
    }
    let (mut found, mut questions, mut expected) = (BTreeMap::new(), Vec::new(), Vec::new());
    for key in keys {
        let row =
            lookup(key.scope(), &key.name).unwrap_or_else(|| panic!("{} is not in the table", key.name));
        if key.is_dynamic && row.change == Change::ReadOnly {
            found.insert((key.name.clone(), Aspect::Change), "dynamic".to_owned());
        }
        if key.kind != row.kind.name() {
            found.insert((key.name.clone(), Aspect::Type), key.kind.clone());
        }
        let entries = if key.scope() == Scope::Topic { &of_topic } else { &of_broker };
        let default = match entries.iter().find(|entry| entry.name == key.name) {
            Some(entry) => entry.value.clone(),
            None if key.is_internal => release.default_of(row).map(|value| value.to_string()),
            None => panic!("{} is not described for {release:?}", key.name),
        };
        let default = default.map_or("null".to_owned(), |value| format!("={value}"));
        if default != key.default && key.default != "required" {
            found.insert((key.name.clone(), Aspect::Default), format!("{default}, not {}", key.default));
        }
        let same = keys.iter().chain(other_keys).filter(|it| it.name == key.name);
        for probe in probes(key, &same.map(|it| format!("{} ", it.validator)).collect::<String>()) {
            questions.push(format!("{}\t{}\t{probe}", key.scope, key.name));
            expected.push((key, release.parse(row, &probe).is_ok(), probe));
        }
    }
    let limits = limit_settings();
    questions.extend(limits.iter().map(|(broker, topic)| format!("limits\t{broker}\t{topic}")));
    let responses = kafka.ask(&questions);
    let (verdicts, kafkas_limits) = responses.split_at(expected.len());
    for ((key, is_accepted, probe), verdict) in expected.into_iter().zip(verdicts) {
        if is_accepted.to_string() != *verdict {
            // weir must accept every value that Kafka 3.9 accepts, or it could not take over that broker. The only exception
            // is the `node.id` of ZooKeeper mode.
            assert!(is_accepted || key.name == "node.id", "{release:?} accepts {}={probe}", key.name);
            found.insert((key.name.clone(), Aspect::Range), format!("{probe} is accepted: {is_accepted}"));
        }
    }
    let mut brokers = BTreeMap::new();
    for ((properties, topic), kafkas) in limits.iter().zip(kafkas_limits) {
        let pairs = topic.split_whitespace().filter_map(|word| word.split_once('='));
        let overrides = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let config = brokers.entry(properties).or_insert_with(|| broker(release, properties));
        let ours = TopicConfig::resolve(config, &overrides);
        let ours =
            format!("{} {}", ours.message_timestamp_before_max_ms, ours.message_timestamp_after_max_ms);
        assert_eq!(&ours, kafkas, "{release:?} with{properties}{topic}");
    }
    found
}

#[test]
#[ignore = "needs a JVM"]
fn every_difference_between_the_releases_is_applied_or_listed() {
    let [old, new] = ["WEIR_KAFKA_3_9_LIBS", "WEIR_KAFKA_LIBS"].map(weir_testkit::required_variable);
    let (mut old, mut new) = (Kafka::start(&old), Kafka::start(&new));
    let (old_keys, new_keys) = (old.keys(), new.keys());
    let listed: BTreeSet<_> = (differences_of_3_9().iter().filter(|it| !it.is_applied))
        .map(|it| (it.property.name.to_owned(), it.aspect))
        .collect();

    let mut found = differences(Release::Kafka3_9, old, &old_keys, &new_keys);
    let stale: Vec<_> = listed.iter().filter(|it| found.remove(it).is_none()).collect();
    assert!(
        found.is_empty() && stale.is_empty(),
        "neither applied nor listed: {found:#?}\nlisted in vain: {stale:#?}"
    );

    // weir's property table equals Kafka 4's, except that it leaves socket buffer sizes to the operating system.
    let mut found = differences(Release::Kafka4, new, &new_keys, &old_keys);
    found.retain(|(name, aspect), _| {
        !(name.starts_with("socket.") && listed.contains(&(name.clone(), *aspect)))
    });
    assert!(found.is_empty(), "unlike Kafka 4: {found:#?}");
}
