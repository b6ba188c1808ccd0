"""acks=all, DeleteRecords and the replication throttles, with a follower that is paused at will, and their metrics."""

import select
import socket
import struct
import time

import pytest

from weirtest import frames, wire
from weirtest.cluster import JVM, MIB, WEIR, Cluster
from weirtest.kit import check, equal, wait_until
from weirtest.messages import kafka
from weirtest.syncs import HOLD, Syncs

pytestmark = pytest.mark.jvm

NOT_LEADER, TIMED_OUT, NOT_ENOUGH_REPLICAS, NOT_ENOUGH_REPLICAS_AFTER_APPEND = 6, 7, 19, 20
MAX_RESPONSES = 64
REDIRECTION_DELAY_SECONDS = 0.49
# A paused broker stays unfenced and in the ISR.
PATIENT = {"controller_properties": {"broker.session.timeout.ms": 3_600_000},
           "properties": {"replica.lag.time.max.ms": 3_600_000, "replica.fetch.wait.max.ms": 100, "replication.quota.window.num": 3600}}
REPLICAS = "kafka_server_replicamanager_"

frames.APIS.update({
    "Produce v10": (0, 10, True, *frames.APIS["Produce"][3:]),
})


class Pipelined(frames.Client):
    """Sends requests ahead. `next` fails unless the responses come in the order of their requests."""

    received = 0

    def send_produce(self, topic, batch=None, indexes=(0,), acks=-1, timeout_ms=600_000, api="Produce"):
        partitions = [{"index": index, "records": batch or wire.batch([b"x"])} for index in indexes]
        self.send(api, transactional_id=None, acks=acks, timeout_ms=timeout_ms, topics=[{"name": topic, "partitions": partitions}])
        return self

    def next(self, api):
        self.received += 1
        sent, self.count = self.count, self.received
        response = self.receive(api)
        self.count = sent
        return response["topics"][0]["partitions"]

    def results(self):
        """[(error, base offset)] of the next response."""
        return [(it["error"], it["base_offset"]) for it in self.next("Produce")]

    def is_silent(self):
        return not select.select([self.socket], [], [], 0.2)[0]

    def hints(self):
        """The next response's error code, (leader, epoch) and endpoints. Its request was "Produce v10" with one partition."""
        reader, tagged = frames.Reader(self._read(struct.unpack(">i", self._read(4))[0])), []
        reader.tags = lambda: tagged.append({reader.uvarint(): reader.take(reader.uvarint()) for _ in range(reader.uvarint())})
        reader.take(5)
        error = reader.value(frames.APIS["Produce"][4], True)["topics"][0]["partitions"][0]["error"]
        partition, _, response = tagged
        endpoint = [(("id", "i32"), ("host", "str"), ("port", "i32"), ("rack", "str"))]
        endpoints = frames.Reader(response.get(0, b"\1")).value(endpoint, True)
        return error, partition and struct.unpack_from(">ii", partition[0]), [(it["id"], f"{it['host']}:{it['port']}") for it in endpoints]


def series(node, name, **labels):
    """One series of a metric, or None."""
    value = node.metrics().get(name + ("{" + ",".join(f'{key}="{text}"' for key, text in labels.items()) + "}" if labels else ""))
    return value and float(value)


def of_partition(node, name, topic, index=0):
    return series(node, name, partition=index, topic=topic)


def wait_end(node, topic, offset, index=0):
    def end():
        return of_partition(node, "kafka_log_log_logendoffset", topic, index)
    wait_until(lambda: end() == offset, lambda: f"the log end {offset} on {node}; it is {end()}")


def waiting(node, operation="Produce"):
    return series(node, "kafka_server_delayedoperationpurgatory_purgatorysize", delayedOperation=operation)


def used(node, use):
    return series(node, "weir_memory_use_bytes", use=use)


def responses_wait_in_order(test, cluster):
    leader, topic = cluster[1], cluster.create_topic([[1, 2]] * 40)
    producer = (*leader.wire().new_producer(), 0)
    large = wire.batch([bytes(500_000)], producer=producer)
    cluster[2].pause()
    client = Pipelined(leader.bootstrap).send_produce(topic, large).send_produce(topic, acks=1).send_produce(topic)
    client.send("ListOffsets", replica=-1, isolation=0, topics=[{"name": topic, "partitions": [{"index": 0, "leader_epoch": -1, "timestamp": -1}]}])
    client.send_produce(topic)
    wait_end(leader, topic, 3)
    check(client.is_silent(), "a response came before the follower had the batch")
    wait_until(lambda: (waiting(leader), used(leader, "receive")) == (2, 0), "two requests wait, without batch memory")
    equal(Pipelined(leader.bootstrap).send_produce(topic, large, timeout_ms=200).results(), [(TIMED_OUT, 0)], "a duplicate of the first batch")

    deep = Pipelined(leader.bootstrap)
    for sequence in range(100):
        deep.send_produce(topic, wire.batch([b"x"], producer=(*producer[:2], sequence)), indexes=[1])
    wait_end(leader, topic, MAX_RESPONSES, 1)
    check(deep.is_silent(), "a response to the pipelined requests")
    wait_end(leader, topic, MAX_RESPONSES, 1)
    wide = Pipelined(leader.bootstrap).send_produce(topic, indexes=range(2, 40))
    wait_until(lambda: waiting(leader) == 3 + MAX_RESPONSES and used(leader, "replies") == 0, "a wide response moves out of replies")

    cluster[2].resume()
    equal([client.results() for _ in range(3)], [[(0, 0)], [(0, 1)], [(0, 2)]], "the first responses")
    equal(client.next("ListOffsets")[0]["offset"], 3, "the end that a request after them sees")
    equal(client.results(), [(0, 3)], "the last response")
    equal([deep.results() for _ in range(100)], [[(0, offset)] for offset in range(100)], "the pipelined responses")
    equal(wide.results(), [(0, 0)] * 38, "the wide response")
    client.send_produce(topic, large).socket.shutdown(socket.SHUT_WR)
    equal(client.results(), [(0, 0)], "the duplicate, from a client that has closed its sending side")
    wait_until(lambda: used(leader, "streams") == waiting(leader) == 0, "all leases are returned")
    test.prove(f"responses wait in order without batch memory, at most {MAX_RESPONSES} on a connection; a duplicate waits too")


def a_late_batch_without_a_producer_id_stops_its_connection(test, cluster):
    leader, topic = cluster[1], cluster.create_topic([[1, 2]] * 2)
    cluster[2].pause()
    client = Pipelined(leader.bootstrap).send_produce(topic)
    wait_until(lambda: waiting(leader) == 1, "a request waits")
    for _ in range(3):
        check(client.is_silent(), "a response came before the follower had the batch")
        client.send_produce(topic)
    equal(of_partition(leader, "kafka_log_log_logendoffset", topic), 1, "the batches that a change of leader would store twice")
    burst = Pipelined(leader.bootstrap)
    for _ in range(MAX_RESPONSES):
        burst.send_produce(topic, indexes=[1])
    wait_until(lambda: waiting(leader) > 1, "the burst waits")
    check(burst.is_silent() and of_partition(leader, "kafka_log_log_logendoffset", topic, 1) <= 5, "more than five requests of a burst wait")
    cluster[2].resume()
    equal([burst.results() for _ in range(MAX_RESPONSES)], [[(0, offset)] for offset in range(MAX_RESPONSES)], "the burst's responses")
    equal([client.results() for _ in range(4)], [[(0, offset)] for offset in range(4)], "the responses")
    test.prove("nothing is appended after a late batch whose retry would be a duplicate")


def delete_records_waits(test, cluster):
    topic, client = cluster.create_topic([[1, 2]]), cluster[1].wire()
    equal(client.produce(topic, 0, wire.batch([b"x"] * 10)), (0, 0), "Produce")
    cluster[2].pause()
    deletion = [{"name": topic, "partitions": [{"index": 0, "offset": 4}]}]
    equal(client.call("DeleteRecords", topics=deletion, timeout_ms=200)["topics"][0]["partitions"][0]["error"], TIMED_OUT, "DeleteRecords")
    client.send("DeleteRecords", topics=deletion, timeout_ms=600_000)
    wait_until(lambda: waiting(cluster[1], "DeleteRecords") == 1, "DeleteRecords waits")
    cluster[2].resume()
    equal(client.receive("DeleteRecords")["topics"][0]["partitions"], [{"index": 0, "low_watermark": 4, "error": 0}], "DeleteRecords")
    equal(of_partition(cluster[2], "kafka_log_log_logstartoffset", topic), 4, "the follower's log start")
    test.prove("DeleteRecords waits for the follower's log start")


def throttles_hold_a_reassignment_back(test, cluster, side, source=1, target=2):
    throttled, topic = cluster[source if side == "leader" else target], cluster.create_topic([[source]])
    client, batch = cluster[source].wire(), wire.batch([bytes(MIB // 2)])
    equal({client.produce(topic, 0, batch)[0] for _ in range(12)}, {0}, "Produce")
    cluster.alter(throttled.id, {f"{side}.replication.throttled.rate": 1}, kind=4)
    cluster.alter(topic, {f"{side}.replication.throttled.replicas": f"0:{throttled.id}"})
    cluster.reassign(topic, 0, [source, target], wait=False)
    wait_until(lambda: series(throttled, f"kafka_server_{side}replication_byte_rate"), "throttled traffic")
    time.sleep(0.5)
    equal(cluster.wait_partition(topic)["isr"], [source], f"the ISR under a {side} throttle")
    if cluster[source].kind == cluster[target].kind == WEIR:
        equal(series(cluster[source], REPLICAS + "reassigningpartitions"), 1, "reassigning partitions")
        wait_until(lambda: cluster[target].metric("kafka_server_replicafetchermanager_maxlag") > 0, "the follower reports its lag")
    cluster.alter(throttled.id, {f"{side}.replication.throttled.rate": None}, kind=4)
    cluster.wait_isr(topic, 0, [source, target])
    cluster.alter(throttled.id, {f"{side}.replication.throttled.rate": 1}, kind=4)
    equal({client.produce(topic, 0, batch)[0] for _ in range(4)}, {0}, "Produce to throttled replicas that are in sync")
    cluster.compare_replicas(topic)
    test.prove(f"a {side} throttle holds a new replica back, and not one that is in sync")


def epochs_change_under_a_waiting_request(test, cluster):
    kept, moved = cluster.create_topic([[1, 2]]), cluster.create_topic([[1, 2]])
    hinted = Pipelined(cluster[2].bootstrap).send_produce(moved, api="Produce v10").hints()
    equal(hinted, (NOT_LEADER, (1, 0), [(1, cluster[1].bootstrap)]), "a follower's response")
    cluster[2].pause()
    first, second = (Pipelined(cluster[1].bootstrap).send_produce(topic) for topic in (kept, moved))
    wait_until(lambda: waiting(cluster[1]) == 2, "two requests wait")
    cluster.reassign(kept, 0, [1])
    equal(first.results(), [(0, 0)], "the response after the paused replica was removed")
    cluster.reassign(moved, 0, [2, 1])
    began = time.monotonic()
    equal(cluster.elect(moved), [], "the election")
    wait_until(lambda: cluster[1].metadata([moved])["topics"][0]["partitions"][0]["leader"] == 2, "the deposed leader's metadata", pause=0.01)
    for client in (Pipelined(cluster[1].bootstrap).send_produce(moved, acks=1), second):
        equal(client.results()[0][0], NOT_LEADER, "the deposed leader's response")
        check(time.monotonic() - began >= REDIRECTION_DELAY_SECONDS, "a producer was sent at once to a leader that is not ready")
    cluster[2].resume()
    cluster.wait_leader(moved, among=[2])
    equal(cluster[2].wire().produce(moved, 0, wire.batch([b"new"]))[0], 0, "Produce to the new leader")
    cluster.compare_replicas(moved)
    test.prove("a deposed leader acknowledges nothing, one that keeps the partition does; refusals name the leader")


def too_few_replicas(test, cluster):
    leader, topic = cluster[1], cluster.create_topic([[1, 2]], {"min.insync.replicas": 2})
    names = [REPLICAS + name for name in ("underreplicatedpartitions", "underminisrpartitioncount")]
    equal([series(leader, name) for name in names], [0, 0], names)
    equal(of_partition(leader, "kafka_cluster_partition_atminisr", topic), 1, "AtMinIsr")
    states = ("kafka_server_kafkaserver_brokerstate", "kafka_controller_kafkacontroller_activecontrollercount", "kafka_server_raft_metrics_current_leader")
    equal([series(leader, name) for name in states], [3, 0, 101], states)
    for node, name in ((leader, "out"), (cluster[2], "in")):
        check(series(node, f"kafka_server_brokertopicmetrics_replicationbytes{name}_total") > 6 * MIB, f"replication bytes {name}")
    check(series(leader, REPLICAS + "isrexpands_total") >= 2, "ISR expansions")
    partitions = cluster.wait_in_sync().values()
    for node in cluster.brokers.values():
        counts = [sum(node.id in it["replicas"] for it in partitions), sum(node.id == it["leader"] for it in partitions)]
        equal([series(node, REPLICAS + name) for name in ("partitioncount", "leadercount")], counts, f"replicas and leaders of {node}")

    cluster[2].kill()
    client = Pipelined(leader.bootstrap).send_produce(topic, wire.batch([b"x"], producer=(*leader.wire().new_producer(), 0)))
    wait_until(lambda: waiting(leader) == 1, "a request waits")
    without_id = Pipelined(leader.bootstrap).send_produce(topic)
    wait_until(lambda: waiting(leader) == 2, "a request without a producer id waits")
    equal(cluster.admin(kafka("UnregisterBroker", 0), broker_id=2)["error_code"], 0, "UnregisterBroker")
    equal(client.results(), [(NOT_ENOUGH_REPLICAS_AFTER_APPEND, 0)], "the waiting request")
    equal(client.send_produce(topic).results(), [(NOT_ENOUGH_REPLICAS, -1)], "the next request")
    equal(client.send_produce(topic, acks=1).results(), [(0, 2)], "acks=1")
    check(without_id.is_silent(), "an early error for a batch whose retry would be a duplicate")
    wait_until(lambda: series(leader, names[1]) == 1 and series(leader, names[0]) > 40, "under-replicated partitions")
    gauges = [of_partition(leader, f"kafka_cluster_partition_{name}", topic) for name in ("underminisr", "insyncreplicascount", "replicascount")]
    equal(gauges, [1, 1, 2], "the partition's gauges")
    # The topic's config changes and is deleted, and then the brokers' default changes.
    for name, kind, value, code in ((topic, 2, 1, 0), (topic, 2, 2, NOT_ENOUGH_REPLICAS), (topic, 2, None, 0),
                                    ("", 4, 2, NOT_ENOUGH_REPLICAS), ("", 4, 1, 0)):
        cluster.alter(name, {"min.insync.replicas": value}, kind=kind)
        wait_until(lambda code=code: client.send_produce(topic).results()[0][0] == code, f"error {code} with {value} for {name!r}")
    equal(without_id.results(), [(0, 1)], "the request that waited until the ISR was large enough")
    test.prove("NOT_ENOUGH_REPLICAS before and after the append; the metrics and dynamic changes follow")


@pytest.mark.seconds(15)
def test_waiting_for_a_follower(test):
    with Cluster(test, [WEIR, WEIR], **PATIENT) as cluster:
        responses_wait_in_order(test, cluster)
        a_late_batch_without_a_producer_id_stops_its_connection(test, cluster)
        delete_records_waits(test, cluster)
        for side in ("leader", "follower"):
            throttles_hold_a_reassignment_back(test, cluster, side)
        epochs_change_under_a_waiting_request(test, cluster)
        too_few_replicas(test, cluster)


@pytest.mark.full
@pytest.mark.seconds(30)
def test_acks_throttles_and_deleterecords_beside_a_jvm_broker(test):
    with Cluster(test, [WEIR, JVM], **PATIENT) as cluster:
        throttles_hold_a_reassignment_back(test, cluster, "leader", 1, 2)
        throttles_hold_a_reassignment_back(test, cluster, "follower", 2, 1)
        for leader, follower in ((1, 2), (2, 1)):
            topic, client = cluster.create_topic([[leader, follower]]), cluster[leader].wire()
            equal(client.produce(topic, 0, wire.batch([b"x"] * 10)), (0, 0), "Produce")
            equal(client.delete_records(topic, 0, 4), (0, 4), f"DeleteRecords on {cluster[leader]}")
            hinted = Pipelined(cluster[follower].bootstrap).send_produce(topic, api="Produce v10").hints()
            equal(hinted, (NOT_LEADER, (leader, 0), [(leader, cluster[leader].bootstrap)]), f"the response of {cluster[follower]}")
        test.prove("DeleteRecords completes in both directions, and both brokers give the same leader hints")


@pytest.mark.full
@pytest.mark.seconds(30)
def test_acks_waiting_producers_do_not_starve_replication(test):
    with Cluster(test, budget_mib=64, **PATIENT) as cluster:
        leader, stalled, healthy = cluster[1], cluster.create_topic([[1, 3]]), cluster.create_topic([[1, 2]])
        cluster[3].pause()
        clients, ids = [Pipelined(leader.bootstrap) for _ in range(300)], leader.wire()
        for client in clients:
            producer = ids.new_producer()
            for sequence in range(MAX_RESPONSES):
                client.send_produce(stalled, wire.batch([b"x"], producer=(*producer, sequence)))
        limit = next(float(value) for name, value in leader.metrics().items() if name.startswith("weir_budget_limit_bytes") and "streams" in name)
        wait_until(lambda: used(leader, "streams") > limit / 2, "waiting requests fill half of their budget")
        equal({leader.wire().produce(healthy, 0, wire.batch([bytes(500_000)]))[0] for _ in range(20)}, {0}, "Produce to a healthy partition")
        count = waiting(leader)
        cluster[3].resume()
        results = sorted(client.results()[0] for client in clients for _ in range(MAX_RESPONSES))
        equal(results, [(0, offset) for offset in range(len(clients) * MAX_RESPONSES)], "all responses")
        wait_until(lambda: used(leader, "streams") == 0, "all leases are returned")
        test.prove(f"a partition replicates while {count:.0f} requests wait for another; {cluster.peaks()}")


@pytest.mark.seconds(15)
def test_a_reassignment_to_one_replica_waits_for_its_sync(test):
    syncs = Syncs(test, "/moved-0/0")
    with Cluster(test, (WEIR, WEIR), prepare=lambda it: setattr(it[2], "prefix", syncs.prefix)) as cluster:
        topic = cluster.create_topic([[1]], name="moved")
        equal(wire.Wire(cluster[1].bootstrap).produce(topic, 0, wire.batch([b"x"])), (0, 0), "the batch")
        syncs.set(HOLD)
        cluster.reassign(topic, 0, [2], wait=False)
        wait_until(lambda: any(it.stat().st_size for it in cluster[2].data.glob("moved-0/*.log")), "the batch is copied")
        time.sleep(2)
        equal(cluster.wait_partition(topic)["isr"], [1], "the ISR before the sync")
        syncs.set(0)
        cluster.wait_partition(topic, 0, lambda it: it["replicas"] == [2], "the end of the reassignment")
        test.prove("the only synced copy is not deleted before the new one is synced")
