"""Runs one overloaded day on one kind of broker. Its peer and its controller are plain Kafka."""

import tempfile
from collections import Counter
from pathlib import Path

from overloaded.plan import Day
from overloaded.rounds import MIB, SUBJECT
from overloaded.senders import Sender, request_body, send_all
from overloaded.verdict import AGENT, QUEUED, Result, had_room
from weirtest import agent, batches, brokers, jvm, kit, measure
from weirtest.cluster import JVM, KAFKA_3, WEIR, Cluster

MAX_REQUEST_BYTES, WARM_UP_REQUESTS, LOG_LINES = 200 * MIB, 20, 100
PROPERTIES = {"socket.request.max.bytes": MAX_REQUEST_BYTES, "message.max.bytes": MAX_REQUEST_BYTES, "socket.listen.backlog.size": 1000}


def run(day: Day, kind: str, jar: Path) -> Result:
    def prepare(cluster: Cluster) -> None:
        node = cluster[SUBJECT]
        node.heap = f"{day.heap_mib}m"
        node.java_options = [*brokers.JVM_PERFORMANCE, *(it for it in jvm.quick(KAFKA_3) if not it.endswith("GC"))]
        if kind == QUEUED:
            # Kafka refuses to start if one request can exceed its pool.
            node.properties |= dict.fromkeys(("queued.max.request.bytes", "socket.request.max.bytes"), day.pool_bytes)
        if kind == AGENT:
            node.java_options += [f"-javaagent:{jar}=heap={day.pool_bytes}", f"-Xlog:gc:file={gc_log}"]

    with tempfile.TemporaryDirectory(prefix="weir-overloaded-") as scratch:
        test, gc_log = kit.Test(None, scratch, {}), Path(scratch, "gc.log")
        with Cluster(test, [WEIR if kind == WEIR else JVM, JVM], KAFKA_3, properties=PROPERTIES, budget_mib=day.heap_mib, prepare=prepare,
                     controller_properties={"broker.session.timeout.ms": 120_000}) as cluster:
            subject = cluster[SUBJECT]
            began_cpu_s = measure.cpu_seconds(subject.pid)
            counts = _spend(day, cluster)
            errors = subject.log.read_text(errors="replace").count("OutOfMemoryError")
            cpu_s = 0 if errors else measure.cpu_seconds(subject.pid) - began_cpu_s
            status, without_gap = "", 0
            if kind == AGENT and not errors:
                status = agent.run("status", subject.pid, copy=jar)
                caught = int(agent.rows(status, "limited")[0]["failed_allocations"])
                errors, without_gap = (0, caught) if had_room(day, gc_log.read_text()) else (caught, 0)
            if errors:
                # Such a broker may have exited, which is part of the result.
                subject.kill()
            return Result(counts, errors, status + subject.tail(LOG_LINES), cpu_s, without_gap)


def _spend(day: Day, cluster: Cluster) -> dict[str, dict[str, int]]:
    senders = []
    for it in day.load + day.bystanders:
        leader, body = cluster[it.replicas[0]], request_body(it)
        cluster.create_topic([list(it.replicas)], {"min.insync.replicas": len(it.replicas)}, it.topic)
        client = leader.wire()
        for _ in range(WARM_UP_REQUESTS):
            kit.equal(client.produce(it.topic, 0, batches.build([bytes(100)]))[0], 0, "the error of Produce")
        client.close()
        senders += [Sender(it, number, leader.bootstrap, body) for number in range(it.clients)]
    counts = {it.topic: Counter[str]() for it in day.load + day.bystanders}
    send_all(senders)
    for sender in senders:
        counts[sender.senders.topic] += sender.counts
    return {topic: dict(it) for topic, it in counts.items()}
