"""When producers wait for followers. The test fetches in the place of the paused brokers 2 and 3."""

import json
import time
import urllib.request

import pytest

from cluster.test_acks import PATIENT, Pipelined, of_partition, series
from weirtest import batches, frames
from weirtest.cluster import WEIR, Cluster
from weirtest.kit import check, equal, wait_until

pytestmark = pytest.mark.jvm

DELAYED = "weir_delayed_batches_total"


class Follower:
    def __init__(self, leader, topic, replica):
        self.client, self.topic, self.replica, self.offset, self.session = frames.Client(leader.bootstrap), topic, replica, 0, 0
        self.fetched_at, self.longest_pause = time.monotonic(), 0

    def fetch(self, step):
        self.offset += step
        partition = {"index": 0, "leader_epoch": -1, "offset": self.offset, "log_start": 0, "max_bytes": 1}
        began = time.monotonic()
        response = self.client.call("Fetch", replica=self.replica, max_wait_ms=0, min_bytes=1, max_bytes=1, isolation=0, session=self.session,
                                    epoch=0, forgotten=[], rack="", topics=[{"name": self.topic, "partitions": [partition]}])
        equal(response["topics"][0]["partitions"][0]["error"], 0, "the error of the follower's fetch")
        self.session, self.longest_pause = response["session"], max(self.longest_pause, time.monotonic() - self.fetched_at)
        self.fetched_at = began


class Partition:
    """A producer, and two followers that take one record with each fetch."""

    def __init__(self, leader, topic):
        self.leader, self.topic, self.producer, self.batch = leader, topic, Pipelined(leader.bootstrap), batches.build([bytes(600_000)])
        self.followers = [Follower(leader, topic, replica) for replica in (2, 3)]

    def produce(self, batch=None, acks=1, **options):
        return self.producer.send_produce(self.topic, batch or self.batch, acks=acks, **options)

    def fetch(self, step=1):
        for it in self.followers:
            it.fetch(step)

    def catch_up(self, *followers):
        end = int(of_partition(self.leader, "kafka_log_log_logendoffset", self.topic))
        for it in followers:
            it.fetch(end - it.offset)

    def overload(self, **options):
        """Produces faster than the followers fetch, until a batch waits."""
        self.catch_up(*self.followers)
        self.produce(batches.build([b"x"] * 1000)).results()
        self.fetch()
        delayed, deadline = self.leader.metric(DELAYED), time.monotonic() + 60
        while True:
            check(time.monotonic() < deadline, "no batch waits for the followers")
            self.fetch()
            self.produce(**options)
            while self.producer.is_silent():
                if self.leader.metric(DELAYED) > delayed:
                    return
            equal(self.producer.results()[0][0], 0, "the error of an admitted batch")
            time.sleep(0.1)

    def is_released(self, why, meanwhile):
        wait_until(lambda: meanwhile() or not self.producer.is_silent(), f"the batch is admitted when {why}", 60)
        equal(self.producer.results()[0][0], 0, f"the error when {why}")

    def passes(self, why, between):
        delayed = self.leader.metric(DELAYED)
        for batch in self.batch, batches.build([bytes(9 << 20)]), self.batch:
            between()
            equal(self.produce(batch).results()[0][0], 0, f"the error when {why}")
        equal(self.leader.metric(DELAYED), delayed, f"the batches that waited when {why}")


def all_followers_are_late(it, other):
    it.overload()
    for _ in range(3):
        it.fetch()
        check(it.producer.is_silent() or max(f.longest_pause + time.monotonic() - f.fetched_at for f in it.followers) > 1, "a batch passed")
    equal(it.leader.wire().produce(other, 0, batches.build([bytes(9 << 20)]), acks=1)[0], 0, "a large batch for another partition")
    check(it.leader.said("producers wait", "follower="), "the log does not name a follower")
    check(series(it.leader, "weir_queue_wait_seconds_total", queue="followers"), "the wait is not counted")
    with urllib.request.urlopen(f"http://{it.leader.http}/status/waits") as page:
        check("followers" in [row["name"] for row in json.load(page)["waits"]["rows"]], "the status page lacks the wait")


def one_follower_is_late(it):
    """The topic needs three in-sync replicas."""
    def fetch():
        it.catch_up(it.followers[0])
        it.followers[1].fetch(1)
    it.is_released("one follower has caught up", fetch)
    it.passes("one follower is late", fetch)
    delayed = it.leader.metric(DELAYED)

    def acks_all_waits():
        fetch()
        it.produce(acks=-1, timeout_ms=1).results()
        return it.leader.metric(DELAYED) > delayed
    wait_until(acks_all_waits, "acks=all waits for a follower that it needs")


@pytest.mark.seconds(25)
def test_producers_wait_only_where_that_helps(test):
    with Cluster(test, [WEIR] * 3, **PATIENT) as cluster:
        topic, other = (cluster.create_topic([replicas], {"max.message.bytes": 10 << 20, "min.insync.replicas": len(replicas)})
                        for replicas in ([1, 2, 3], [1]))
        led_elsewhere = cluster.create_topic([[2]])
        for node_id in 2, 3:
            cluster[node_id].pause()
        it = Partition(cluster[1], topic)
        all_followers_are_late(it, other)
        one_follower_is_late(it)

        it.overload(timeout_ms=2000)
        it.is_released("it has waited for half of its timeout", it.fetch)
        it.passes("a batch has waited for half of its timeout", it.fetch)
        for why, meanwhile in ("the followers cannot append", lambda: it.fetch(0)), ("the followers hang", lambda: None):
            it.overload()
            it.is_released(why, meanwhile)

        it.overload()
        cluster.alter("", {"replica.backpressure.enable": "false"}, kind=4)
        it.is_released("backpressure is switched off", it.fetch)
        it.passes("backpressure is switched off", it.fetch)
        cluster.alter("", {"replica.backpressure.enable": None}, kind=4)

        it.overload()
        cluster.reassign(led_elsewhere, 0, [2, 3], wait=False)
        it.is_released("a follower is catching up from another leader", it.fetch)
        cluster.delete_topic(led_elsewhere)

        it.overload()
        it.followers.pop().client.close()
        it.is_released("a follower has disconnected", it.fetch)
        test.prove("acks=1 waits only while both followers are late and can catch up; acks=all also waits for one that it needs")
