//! The part of `/metrics` about replicas.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use super::shown::{OfPartition, by_partition};
use super::text::{Disconnected, Kind, Page};
use crate::broker::Broker;
use crate::cluster::member::Phase;
use crate::replica::Partition;
use crate::replica::leader::ReplicationStatus;

type Written = Result<(), Disconnected>;

pub(super) async fn render(page: &mut Page, broker: &Arc<Broker>) -> Written {
    replica_manager(page, broker).await?;
    if broker.role.is_member() {
        transfers(page, broker).await?;
    }
    partitions(page, broker).await
}

/// As in Kafka, only a partition's leader reports the state of its ISR.
fn led(partition: &Partition, is: fn(ReplicationStatus) -> bool) -> u64 {
    let status = partition.replication_status();
    u64::from(status.is_leader && is(status))
}

fn under_replicated(partition: &Partition) -> u64 {
    led(partition, |it| it.isr_size < it.replica_count)
}

fn under_min_isr(partition: &Partition) -> u64 {
    led(partition, |it| it.isr_size < it.min_isr)
}

fn at_min_isr(partition: &Partition) -> u64 {
    led(partition, |it| it.isr_size == it.min_isr)
}

/// Counts of this broker's replicas by state, for the replication metrics.
#[derive(Default)]
struct Counts {
    replicas: u64,
    leaders: u64,
    offline: u64,
    under_replicated: u64,
    under_min_isr: u64,
    at_min_isr: u64,
    reassigning: u64,
}

impl Counts {
    fn of(broker: &Broker) -> Self {
        if !broker.role.is_member() {
            let replicas = broker.replicas.topics.partition_count() as u64;
            let offline = broker.replicas.topics.offline_count() as u64;
            return Counts { replicas, leaders: replicas, offline, ..Counts::default() };
        }
        let mut counts = Counts::default();
        for topic in broker.image().topics().iter() {
            let local = broker.replicas.topics.by_id(topic.id());
            for state in topic.partitions().iter().filter(|it| it.replicas.contains(&broker.node.id)) {
                counts.replicas += 1;
                let Some(partition) = local.as_ref().and_then(|it| it.partition(state.partition_id)) else {
                    counts.offline += 1;
                    continue;
                };
                let leads = led(&partition, |_| true);
                counts.leaders += leads;
                counts.reassigning += leads * u64::from(state.is_reassigning());
                counts.under_replicated += under_replicated(&partition);
                counts.under_min_isr += under_min_isr(&partition);
                counts.at_min_isr += at_min_isr(&partition);
            }
        }
        counts
    }
}

async fn replica_manager(page: &mut Page, broker: &Broker) -> Written {
    let counts = Counts::of(broker);
    let all = &broker.telemetry.metrics;
    let producer_ids = broker.replicas.logs.shared().producer_ids.used() as u64;
    for (name, help, value) in [
        ("partitioncount", "Partitions on this broker", counts.replicas),
        ("leadercount", "Partitions that this broker leads", counts.leaders),
        ("offlinereplicacount", "Partitions whose log is not open", counts.offline),
        (
            "underreplicatedpartitions",
            "Under-replicated partitions that this broker leads",
            counts.under_replicated,
        ),
        (
            "underminisrpartitioncount",
            "Partitions that this broker leads with fewer in-sync replicas than min.insync.replicas",
            counts.under_min_isr,
        ),
        (
            "atminisrpartitioncount",
            "In a cluster, partitions that this broker leads with exactly min.insync.replicas in sync",
            counts.at_min_isr,
        ),
        (
            "reassigningpartitions",
            "Partitions that this broker leads and that are being reassigned",
            counts.reassigning,
        ),
        ("produceridcount", "Producer ids in the producer state", producer_ids),
        (
            "straypartitionscount",
            "Directories that were set aside as -stray",
            all.stray_partitions.load(Ordering::Relaxed),
        ),
        ("straypartitionstotalsize", "Bytes in -stray directories", all.stray_bytes.load(Ordering::Relaxed)),
    ] {
        page.gauge(&format!("kafka_server_replicamanager_{name}"), help, value).await?;
    }
    let metrics = &all.replication;
    for (name, help, counter) in [
        ("isrshrinks", "Times that this leader shrank an ISR", &metrics.isr_shrinks),
        ("isrexpands", "Times that this leader expanded an ISR", &metrics.isr_expands),
        ("failedisrupdates", "ISR changes that the controller rejected", &metrics.failed_isr_updates),
    ] {
        page.meter(&format!("kafka_server_replicamanager_{name}"), help, counter.get()).await?;
    }
    let state = match broker.role.phase() {
        Phase::Starting => 2,
        Phase::Running => 3,
        Phase::ControlledShutdown => 6,
        Phase::Stopped => 7,
    };
    let help = "2: recovery, 3: running, 6: pending controlled shutdown, 7: shutting down";
    page.gauge("kafka_server_kafkaserver_brokerstate", help, state).await
}

async fn transfers(page: &mut Page, broker: &Broker) -> Written {
    let metrics = &broker.telemetry.metrics.replication;
    for (name, help, counter) in [
        (
            "brokertopicmetrics_replicationbytesin",
            "Bytes of batches appended as a follower",
            &metrics.bytes_in,
        ),
        ("brokertopicmetrics_replicationbytesout", "Bytes of batches sent to followers", &metrics.bytes_out),
        (
            "delayedproducemetrics_expires",
            "Batches that timed out waiting for replicas",
            &metrics.expired_produces,
        ),
    ] {
        page.counter(&format!("kafka_server_{name}"), help, counter.get()).await?;
    }
    let (max_lag, failed) = metrics.max_lag_and_failed();
    for (name, help, value) in [
        ("maxlag", "Maximum lag of a follower replica, in records", max_lag as f64),
        ("failedpartitionscount", "Partitions that cannot be replicated", failed as f64),
        (
            "minfetchrate",
            "Fetches per second of the slowest fetcher in the last minutes",
            metrics.min_fetch_rate(Instant::now()),
        ),
    ] {
        page.family(&format!("kafka_server_replicafetchermanager_{name}"), help, Kind::Gauge).await?;
        // Strimzi and Confluent spell the client id label differently. One series has both labels, so that sums stay right.
        page.value(&[("clientId", "Replica"), ("clientid", "Replica")], value).await?;
    }
    for (side, throttle) in
        [("leader", &broker.replicas.throttles.leader), ("follower", &broker.replicas.throttles.follower)]
    {
        let name = format!("kafka_server_{side}replication_byte_rate");
        page.gauge(&name, "Bytes per second of throttled replicas", throttle.rate()).await?;
    }
    let queued = broker.metadata.pending_assignments.lock().len();
    let help = "Replicas whose log directory the controller does not know yet";
    page.gauge("kafka_server_assignmentsmanager_queuedreplicatodirassignments", help, queued).await
}

async fn partitions(page: &mut Page, broker: &Arc<Broker>) -> Written {
    let families: [(&str, &str, OfPartition); 6] = [
        (
            "underreplicated",
            "1 if this broker leads the partition and it is under-replicated",
            under_replicated,
        ),
        (
            "underminisr",
            "1 if this broker leads the partition and its ISR is below min.insync.replicas",
            under_min_isr,
        ),
        (
            "atminisr",
            "1 if this broker leads the partition and its ISR is at min.insync.replicas",
            at_min_isr,
        ),
        ("insyncreplicascount", "In-sync replicas of a partition that this broker leads", |it| {
            let status = it.replication_status();
            u64::from(status.is_leader) * status.isr_size as u64
        }),
        ("replicascount", "Replicas of a partition that this broker leads", |it| {
            let status = it.replication_status();
            u64::from(status.is_leader) * status.replica_count as u64
        }),
        ("laststableoffsetlag", "Records between the last stable offset and the high watermark", |it| {
            (it.high_watermark().get() - it.last_stable_offset().get()).max(0) as u64
        }),
    ];
    for (name, help, figure) in families {
        by_partition(page, broker, (&format!("kafka_cluster_partition_{name}"), help, figure)).await?;
    }
    Ok(())
}
