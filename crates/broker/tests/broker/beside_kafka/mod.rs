//! The same requests to Apache Kafka and to weir: the responses must be the same, field by field, in every version of every
//! API that weir advertises, for good requests and for bad ones.
//!
//! `WEIR_KAFKA_LIBS` must name a directory with the jars of Kafka 4.4.0, and for the versions that only 3.9 has,
//! when `WEIR_KAFKA_3_9_LIBS` names those of 3.9.2 (kafka_2.13 and kafka-tools with their dependencies). Needs a JDK of
//! 17 or newer. `WEIR_BESIDE_KAFKA` may name the families to ask, such as `topics,groups`; the whole is then not
//! checked for having asked everything.

#![allow(
    clippy::type_complexity,
    clippy::needless_update,
    reason = "tables of scenes, and requests as they all are"
)]

mod authorization;
mod batch;
mod cluster;
mod configs;
mod consumer_groups;
mod fetch;
mod group_offsets;
mod groups;
mod intended;
mod intended_3_9;
mod kafka;
mod metadata;
mod offsets;
mod pair;
mod probes;
mod produce;
mod quotas;
mod topics;
mod transactions;
mod typed_groups;
mod typed_probes;
mod value;

use std::panic::{AssertUnwindSafe, catch_unwind};

use kafka::Kafka;
use pair::{Pair, Release};

use crate::support::Running;

/// The properties with which both Kafka and weir are started.
const PROPERTIES: &str = "\
process.roles=broker,controller
controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT
broker.session.timeout.ms=120000
log.flush.scheduler.interval.ms=3600000
num.partitions=3
offsets.topic.num.partitions=2
offsets.topic.replication.factor=1
transaction.state.log.num.partitions=2
transaction.state.log.replication.factor=1
group.initial.rebalance.delay.ms=0
group.min.session.timeout.ms=100
";

/// A named family of scenarios that compare Kafka with weir.
type Family = (&'static str, fn(&mut Pair));

/// The families of scenarios, in order. Those that list everything run first, while there is little to list; the last ones
/// raise feature levels.
const FAMILIES: &[Family] = &[
    ("cluster", cluster::compare),
    ("configs", configs::compare),
    ("topics", topics::compare),
    ("metadata", metadata::compare),
    ("produce", produce::compare),
    ("fetch", fetch::compare),
    ("offsets", offsets::compare),
    ("groups", groups::compare),
    ("features", cluster::compare_features),
    ("transactions", transactions::compare),
    ("consumer groups", consumer_groups::compare),
    ("typed groups", typed_groups::compare),
];

fn compare(release: Release, libs_variable: &str) {
    let libs = weir_testkit::required_variable(libs_variable);
    let chosen = std::env::var("WEIR_BESIDE_KAFKA").ok();
    let is_chosen =
        |name: &str| chosen.as_deref().is_none_or(|chosen| chosen.split(',').any(|it| it == name));
    // weir's metadata log begins at a metadata version that both Kafka 3.9 and Kafka 4.4 can read.
    let kafka = Kafka::start(&libs, "3.9", PROPERTIES);
    let properties =
        format!("{PROPERTIES}\ncontroller.quorum.voters=7@127.0.0.1:9093\nlog.dirs.format.release=3.9");
    let mut pair = Pair::new(release, kafka, Running::start_plain(&properties));
    for (name, family) in FAMILIES.iter().filter(|(name, _)| is_chosen(name)) {
        let began = std::time::Instant::now();
        // Continue after a family of scenarios panics, so that the differences that the other families find are reported
        // too.
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| family(&mut pair))) {
            pair.give_up(name, panic.as_ref());
        }
        println!("{name}: {:.1} s", began.elapsed().as_secs_f64());
    }
    pair.finish(chosen.is_none());
}

#[test]
#[ignore = "needs a JVM"]
fn responses_match_kafka_4_4() {
    compare(Release::Kafka4_4, "WEIR_KAFKA_LIBS");
}

#[test]
#[ignore = "needs a JVM"]
fn responses_in_versions_that_only_3_9_has_match_kafka_3_9() {
    compare(Release::Kafka3_9, "WEIR_KAFKA_3_9_LIBS");
}

#[test]
#[ignore = "needs a JVM"]
fn authorization_is_that_of_kafka_4_4() {
    authorization::compare(&weir_testkit::required_variable("WEIR_KAFKA_LIBS"), PROPERTIES);
}
