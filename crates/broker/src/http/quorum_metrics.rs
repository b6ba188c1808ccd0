//! The part of `/metrics` about the metadata log: a standalone server's controller, or a cluster member's observer and
//! its child controller.

use std::time::Instant;

use weir_jvm::{Metrics, Supervisor};

use super::text::{Disconnected, Kind, Page, QUANTILES};
use crate::broker::{Broker, Role, StandaloneRole};
use crate::cluster::member::Member;
use crate::runtime::now_ms;

type Written = Result<(), Disconnected>;

/// The names that Confluent's and Strimzi's JMX exporter rules give Kafka's `raft-metrics`, each with the label that holds
/// the node's Raft state.
const RAFT: [(&str, &str); 2] =
    [("kafka_server_raft_metrics_", "state"), ("kafka_server_raftmetrics_", "current_state")];
const CHILD_HELP: &str = "As Kafka's controller on this node reports it";

pub(super) async fn render(page: &mut Page, broker: &Broker) -> Written {
    match &broker.role {
        Role::Member(member) => observer(page, broker, &member.cluster).await,
        Role::Standalone(standalone) => own_controller(page, broker, standalone).await,
    }
}

/// A combined node exports the metrics of its controller. Other brokers export only `activecontrollercount`, so that sums
/// over a cluster do not count the controllers' metrics twice.
async fn observer(page: &mut Page, broker: &Broker, member: &Member) -> Written {
    let controller =
        broker.lifecycle.controller_process.as_ref().map(Supervisor::metrics).unwrap_or_default();
    child_controller(page, &controller).await?;
    let (applied, is_fenced) = {
        let image = broker.image();
        (image.provenance(), member.is_fenced(&image))
    };
    let time_ms = applied.last_contained_log_time_ms;
    for (name, help, value) in [
        ("offset", "Offset of the last applied metadata record", applied.last_contained_offset),
        ("timestamp", "Timestamp of the last applied metadata record", time_ms),
        (
            "lag_ms",
            "Age of the last applied metadata record; an idle controller writes two per second",
            now_ms().saturating_sub(time_ms),
        ),
    ] {
        page.gauge(&format!("kafka_server_broker_metadata_metrics_last_applied_record_{name}"), help, value)
            .await?;
    }
    let quorum = {
        let status = member.status();
        [status.leader_id.unwrap_or(-1).into(), -1, status.leader_epoch.into(), status.high_watermark]
    };
    let help = "Metadata records fetched per second in the last minutes";
    let fetched = ("fetch_records_rate", help, member.fetched_records.per_second(Instant::now()));
    match controller.series().find(|it| it.0 == "raft_current_state") {
        Some((_, state, _)) => child_raft(page, &controller, state).await?,
        None => raft(page, broker, "observer", quorum, &[fetched]).await?,
    }
    let channel = &member.channel_metrics;
    for (name, help, counter) in [
        ("request", "Requests for the metadata log and its snapshots", &channel.requests),
        (
            "outgoing_byte",
            "Bytes of requests for the metadata log and its snapshots",
            &channel.outgoing_bytes,
        ),
        ("response", "Responses with the metadata log or its snapshots", &channel.responses),
        (
            "incoming_byte",
            "Bytes of responses with the metadata log or its snapshots",
            &channel.incoming_bytes,
        ),
    ] {
        page.counter(&format!("kafka_server_raftchannelmetrics_{name}"), help, counter.get()).await?;
    }
    page.gauge("weir_broker_fenced", "1 if this broker is fenced", u8::from(is_fenced)).await?;
    let is_lost = member.lost_controller().is_some();
    page.gauge(
        "weir_controller_lost",
        "1 if no controller has responded within broker.session.timeout.ms",
        u8::from(is_lost),
    )
    .await
}

/// The MBeans of `kafka.controller`, under the names that the JMX exporter's rules give them.
async fn child_controller(page: &mut Page, metrics: &Metrics) -> Written {
    const ACTIVE: &str = "kafkacontroller_activecontrollercount";
    let is_active = metrics.get(ACTIVE).unwrap_or(0.0);
    page.gauge(&format!("kafka_controller_{ACTIVE}"), "1 if this node is the active controller", is_active)
        .await?;
    let mut family = "";
    for (name, quantile, value) in metrics.series() {
        if name == ACTIVE || name.starts_with("raft_") || name.starts_with("tls_") {
            continue;
        }
        if let Some(meter) = name.strip_suffix("persec") {
            page.meter(&format!("kafka_controller_{meter}"), CHILD_HELP, value as u64).await?;
            continue;
        }
        if std::mem::replace(&mut family, name) != name {
            page.family(&format!("kafka_controller_{name}"), CHILD_HELP, Kind::Gauge).await?;
        }
        let labels = [("quantile", quantile)];
        page.value(if quantile.is_empty() { &[] } else { &labels }, value).await?;
    }
    Ok(())
}

/// The `raft-metrics` of a child controller, which is the node's member of the quorum.
async fn child_raft(page: &mut Page, metrics: &Metrics, state: &str) -> Written {
    for (prefix, label) in RAFT {
        page.family(&format!("{prefix}current_state"), "Role in the metadata quorum", Kind::Gauge).await?;
        page.value(&[(label, state)], 1).await?;
        for (name, label, value) in metrics.series() {
            if let (Some(name), "") = (name.strip_prefix("raft_"), label) {
                page.gauge(&format!("{prefix}{name}"), CHILD_HELP, value).await?;
            }
        }
    }
    Ok(())
}

async fn own_controller(page: &mut Page, broker: &Broker, role: &StandaloneRole) -> Written {
    let image = broker.image();
    let last_offset = (broker.metadata.log.log_end_offset().get() - 1).max(0);
    for (name, help, value) in [
        ("activecontrollercount", "1 if this node is the active controller", 1),
        ("activebrokercount", "Brokers that are not fenced", 1),
        ("fencedbrokercount", "Brokers that are fenced", 0),
        ("globaltopiccount", "Topics in the cluster", image.topics().len() as u64),
        ("globalpartitioncount", "Partitions in the cluster", image.topics().partition_count() as u64),
        (
            "offlinepartitionscount",
            "Partitions whose log is not open",
            broker.replicas.topics.offline_count() as u64,
        ),
        ("preferredreplicaimbalancecount", "Partitions not led by their preferred replica", 0),
        ("metadataerrorcount", "Errors while following the metadata", 0),
        ("lastappliedrecordoffset", "Offset of the last record of the metadata log", last_offset as u64),
    ] {
        page.gauge(&format!("kafka_controller_kafkacontroller_{name}"), help, value).await?;
    }
    page.meter(
        "kafka_controller_controllerstats_uncleanleaderelections",
        "Always 0: a standalone server has no unclean leader elections",
        0,
    )
    .await?;
    let metrics = &broker.telemetry.metrics.controller;
    for (name, help, times) in [
        (
            "eventqueuetimems",
            "Milliseconds that commands waited for the controller in the last minutes",
            &metrics.queue_times,
        ),
        (
            "eventqueueprocessingtimems",
            "Milliseconds that the controller took for commands in the last minutes",
            &metrics.processing_times,
        ),
    ] {
        page.family(&format!("kafka_controller_controllereventmanager_{name}"), help, Kind::Gauge).await?;
        for (label, quantile) in QUANTILES {
            page.value(&[("quantile", label)], times.recent_quantile_ms(quantile)).await?;
        }
    }
    let measured = [
        (
            "append_records_rate",
            "Metadata records appended per second in the last minutes",
            metrics.appended_records.per_second(Instant::now()),
        ),
        (
            "commit_latency_avg",
            "Average milliseconds to append and sync metadata in the last minutes; NaN without any",
            metrics.average_commit_ms(),
        ),
    ];
    let id = broker.node.id.into();
    raft(page, broker, "leader", [id, id, role.metadata_epoch.max(0).into(), last_offset + 1], &measured)
        .await
}

async fn raft(
    page: &mut Page,
    broker: &Broker,
    state: &str,
    [leader, vote, epoch, high_watermark]: [i64; 4],
    measured: &[(&str, &str, f64)],
) -> Written {
    for (prefix, label) in RAFT {
        for (name, help, value) in [
            ("current_leader", "Node that leads the metadata quorum; -1 if unknown", leader),
            ("current_vote", "Node that this one voted for; -1 for an observer", vote),
            ("current_epoch", "Epoch of the metadata quorum", epoch),
            ("high_watermark", "High watermark of the metadata log", high_watermark),
            (
                "log_end_offset",
                "Log end offset of the metadata log",
                broker.metadata.log.log_end_offset().get(),
            ),
        ] {
            page.gauge(&format!("{prefix}{name}"), help, value).await?;
        }
        page.family(&format!("{prefix}current_state"), "Role in the metadata quorum", Kind::Gauge).await?;
        page.value(&[(label, state)], 1).await?;
        for (name, help, value) in measured {
            page.gauge(&format!("{prefix}{name}"), help, value).await?;
        }
    }
    Ok(())
}
