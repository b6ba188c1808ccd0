//! Encodes responses: the waiting log lines, a tag, and a result, an event or an error.

use weir_bridge::{ClusterInfo, Error, Event, LogLine, PartitionState, PoolMetrics, Result, Step};

use crate::wire::Writer;

const DONE: u8 = 0;
const EVENT: u8 = 1;
const PENDING: u8 = 2;
const ERROR: u8 = 3;

pub(crate) fn step(logs: &[LogLine], step: Result<Step<Writer>>) -> Writer {
    Writer::of(|out| {
        out.list(logs, |out, line| out.str(&format!("{:?}", line.level)).str(&line.message));
        match step {
            Ok(Step::Done(result)) => out.raw(&[DONE]).raw(result.as_bytes()),
            Ok(Step::Event(found)) => event(out.raw(&[EVENT]), &found),
            Ok(Step::Pending) => out.raw(&[PENDING]),
            Err(failure) => error(out.raw(&[ERROR]), &failure),
        }
    })
}

pub(crate) fn error<'a>(out: &'a mut Writer, error: &Error) -> &'a mut Writer {
    out.str(&format!("{:?}", error.kind)).str(&error.message);
    out.i32(error.code.map_or(0, |code| code.0.into())).flag(error.is_retriable);
    out.nullable(error.topic.as_deref()).i32(error.partition.unwrap_or(-1));
    out.i64(error.offset.unwrap_or(-1)).i64(error.end_offset.unwrap_or(-1))
}

pub(crate) fn event<'a>(out: &'a mut Writer, event: &Event) -> &'a mut Writer {
    match event {
        Event::Assigned { id, partitions } => out.str("assigned").i64(*id as i64).partitions(partitions),
        Event::Revoked { id, partitions } => out.str("revoked").i64(*id as i64).partitions(partitions),
        Event::Lost { id, partitions } => out.str("lost").i64(*id as i64).partitions(partitions),
        Event::Committed { id, offsets, error: failure } => {
            out.str("committed").i64(id.map_or(-1, |id| id as i64)).offsets(offsets);
            failure.iter().fold(out.flag(failure.is_some()), error)
        }
        Event::Token => out.str("token"),
        Event::MatchTopics { id, topics } => {
            out.str("match").i64(*id as i64);
            out.list(topics, |out, (topic, is_internal)| out.str(topic).flag(*is_internal))
        }
        Event::Join { id, topics, owned, generation } => {
            out.str("join").i64(*id as i64);
            out.list(topics, |out, topic| out.str(topic)).partitions(owned).i32(*generation)
        }
        Event::Assign { id, assignor, members, cluster: metadata } => {
            out.str("assign").i64(*id as i64).str(assignor).list(members, |out, member| {
                out.str(&member.member_id).bytes(&member.subscription).nullable(member.instance_id.as_deref())
            });
            cluster(out, metadata)
        }
        Event::Assignment { id, assignor, assignment } => {
            out.str("assignment").i64(*id as i64).str(assignor).bytes(assignment)
        }
        Event::EndOfPartition { .. } => unreachable!("Java does not set reports_ends"),
    }
}

pub(crate) fn cluster<'a>(out: &'a mut Writer, cluster: &ClusterInfo) -> &'a mut Writer {
    out.nullable(cluster.cluster_id.as_deref()).i32(cluster.controller_id);
    out.list(&cluster.brokers, |out, broker| {
        out.i32(broker.id).str(&broker.host).i32(broker.port).nullable(broker.rack.as_deref())
    });
    out.list(&cluster.topics, |out, topic| {
        out.str(&topic.name).i32(topic.error.0.into()).flag(topic.is_internal);
        out.list(&topic.partitions, |out, partition| {
            out.i32(partition.partition).i32(partition.leader);
            for nodes in [&partition.replicas, &partition.isr, &partition.offline] {
                out.list(nodes, |out, node| out.i32(*node));
            }
            out
        })
    })
}

pub(crate) fn partition_state<'a>(out: &'a mut Writer, state: &PartitionState) -> &'a mut Writer {
    out.partition(&state.partition);
    for number in [state.position.filter(|_| !state.is_validating), state.lag, state.lead] {
        out.i64(number.unwrap_or(-1));
    }
    out.i32(state.preferred_replica.unwrap_or(-1)).flag(state.is_paused)
}

/// Writes the metrics of the consumer's memory pool, in the order of Java's `ConsumerMetrics.POOL`.
pub(crate) fn pool<'a>(out: &'a mut Writer, pool: &PoolMetrics) -> &'a mut Writer {
    let free_bytes = pool.limit_bytes.saturating_sub(pool.used_bytes);
    for number in
        [pool.limit_bytes, pool.used_bytes, free_bytes, pool.peak_bytes, pool.prefetched_bytes, pool.waiters]
    {
        out.i64(number as i64);
    }
    out.i64(pool.depleted.as_millis() as i64).i64(pool.discarded_bytes as i64)
}
