"""`weir server --temporary`, and topics that are declared for startup."""

import os
import subprocess

import pytest

from weirtest import brokers, wire
from weirtest.cluster import WEIR, Cluster
from weirtest.kit import WAIT, check, equal
from weirtest.syncs import FAIL, Syncs
from weirtest.weir import Weir, admin


def temporary(test, *arguments, prefix=(), **options):
    (directory := test.scratch / "tmp").mkdir(exist_ok=True)
    return subprocess.Popen([*brokers.DIE_WITH_PARENT, *prefix, brokers.BINARY, "server", "--temporary", *arguments], stdout=subprocess.PIPE, text=True,
                            env=os.environ | {"TMPDIR": str(directory), "KAFKA_LOG_DIRS": str(test.scratch / "other")}, **options)


@pytest.mark.seconds(5)
def test_fifty_run_side_by_side_and_leave_nothing(test):
    (syncs := Syncs(test)).set(FAIL)
    servers = [temporary(test, "--override", "create.topics=orders:3", prefix=syncs.prefix, stderr=subprocess.DEVNULL) for _ in range(50)]
    for server in servers:
        equal(wire.Wire(server.stdout.readline().strip()).produce("orders", 2, wire.batch([b"x"])), (0, 0), "the first batch")
    for server in servers:
        server.terminate()
    equal({it.wait(WAIT) for it in servers}, {0}, "the exit codes")
    equal([*test.scratch.glob("tmp/*"), *test.scratch.glob("other")], [], "what is left")
    test.prove("each has its own port, directory and declared topic, and needs no sync")


def test_mistakes_are_refused(test):
    for argument, cause in [("log.dirs=data", "a directory of its own"), ("create.topics=orders:many", "name:partitions:replicas")]:
        server = temporary(test, "--override", argument, stderr=subprocess.PIPE)
        output, errors = server.communicate(timeout=WAIT)
        check(server.returncode == 1 and not output and cause in errors, errors)
    equal(list(test.scratch.glob("tmp/*")), [], "what is left")
    test.prove("a directory and a malformed topic are refused with their cause")


def test_declared_topics_keep_their_records(test):
    server = Weir(test, overrides={"create.topics": "orders:3:1, users:1:1:compact, plain"})
    equal(server.wire().produce("orders", 2, wire.batch([b"x"])), (0, 0), "a batch")
    server.stop()
    server.start()
    equal({name: len(it.partitions) for name, it in admin(server).list_topics(timeout=60).topics.items()}, {"orders": 3, "users": 1, "plain": 4}, "topics")
    equal([server.wire().produce(*it, wire.batch([b"x"]))[0] == 0 for it in (("orders", 2), ("users", 0))], [True, False], "a record without a key")
    equal(server.wire().offset_for("orders", 2, -1), (0, 2), "the log end")
    test.prove("the topics have their partitions and policy, and a restart changes none")


@pytest.mark.jvm
@pytest.mark.seconds(15)
def test_a_cluster_creates_a_declared_topic_once_it_has_enough_brokers(test):
    with Cluster(test, [WEIR, WEIR], overrides={1: {"create.topics": "orders:1:2"}}, start=False) as cluster:
        cluster.start(1)
        cluster[1].said_soon("cannot auto-create a topic")
        cluster.start(2)
        cluster.wait_isr("orders", 0, [1, 2])
        test.prove("the first broker keeps trying")
