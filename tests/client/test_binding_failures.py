"""The Java and Python consumers during failures, with the stock consumers as the oracle.

They get the same seeded calls on three brokers, and must agree on results, exception types, error codes, callbacks, committed
offsets and whether `close` waits. WEIR_SEED chooses the calls, and WEIR_EPISODES names the episodes to run."""

import contextlib
import os
import random
import time

import pytest

from client.twins import JAVA, PYTHON, Twins
from weirtest.kit import check
from weirtest.unreliable import Unreliable

pytestmark = [pytest.mark.jvm, pytest.mark.timeout(1800)]
PARTITIONS, COUNT = range(3), 4
ALL = len(PARTITIONS) * COUNT
# In seconds: the timeout of a call that must fail, that of any other, and a session that is meant to expire.
SHORT, LONG, SESSION = 1, 30, 6
EXPIRING = {"session.timeout.ms": SESSION * 1000}


class Episodes:
    """Each episode has a new topic, and new consumers with `settings`."""

    def __init__(self, cluster, twins, rng, settings):
        self.cluster, self.twins, self.do, self.rng, self.settings, self.topic = cluster, twins, twins.do, rng, settings, None
        # In an outage, Java's commitAsync fails at once with the classic protocol, and waits for the coordinator with KIP-848.
        self.is_classic = "group.protocol" not in settings

    def run(self, name):
        self.twins.begin(f"{name} {self.settings or ''}".strip())
        self.topic = self.cluster.create_topic(self.cluster.spread(len(PARTITIONS)))
        self.append()
        getattr(self, name)()
        self.twins.compare_commits()

    def append(self):
        self.cluster.append(self.topic, COUNT, PARTITIONS)

    def open(self, settings=None, **options):
        self.twins.open(self.settings | (settings or {}), **options)

    def join(self, settings=None):
        """The members have committed their first records, and have read as many again."""
        self.open(settings)
        self.do("subscribe", self.topic)
        self.do("read", ALL)
        self.do("commit", LONG)
        self.append()
        self.do("read", ALL)

    def calls(self, *commands, **options):
        for command in self.rng.sample(commands, len(commands)):
            self.do(*command, **options)

    def continues(self):
        self.append()
        self.do("read", ALL, errors=False)
        self.do("idle", 0.5, errors=False)
        self.do("commit", LONG)
        self.do("close", LONG)

    def short_outage(self):
        self.join()
        with self.cluster.outage():
            self.do("idle", 0.5)
            self.calls(("commit", SHORT), ("committed", SHORT), ("end_offset", SHORT), only=JAVA)
            self.do("commit_async" if self.is_classic else "commit_later", only=JAVA)
            self.do("idle", 0.5, only=JAVA)
        self.do("callbacks", int(not self.is_classic), only=JAVA)
        self.do("idle", 1.5)
        self.twins.compare_commits()
        self.continues()

    def long_outage(self):
        self.join(EXPIRING)
        with self.cluster.outage():
            self.do("idle", 0.5)
            self.do(*self.rng.choice([("commit", SHORT), ("commit_offset", SHORT)]))
            # librdkafka now gives its partitions up. Like Java's, our Python consumer does so when the coordinator has said so.
            self.do("idle", 2, only=JAVA)
            self.calls(("commit", SHORT), ("committed", SHORT), only=JAVA)
        self.do("read", ALL)
        self.continues()

    def close_in_outage(self):
        self.join(EXPIRING)
        with self.cluster.outage():
            self.do("idle", 0.5)
            self.do("commit_async" if self.is_classic else "commit_later", only=JAVA)
            self.do("close", SESSION)

    def automatic_commit_in_outage(self):
        self.join(EXPIRING | {"enable.auto.commit": "true", "auto.commit.interval.ms": 600_000})
        with self.cluster.outage():
            self.do("idle", 0.5)
            self.do("close", SESSION)

    def start_in_outage(self):
        with self.cluster.outage():
            self.open(EXPIRING)
            self.do("assign", self.topic, 0, only=JAVA)
            self.do("assign_tail", self.topic, COUNT - 1, only=PYTHON)
            self.do("commit_async")
        self.do("read", COUNT - 1)
        self.do("close", LONG)

    def group_acl_withdrawn(self):
        self.join()
        with self.cluster.denied("GROUP"):
            self.do("idle", 1)
            self.calls(("commit", LONG), ("commit_offset", LONG), ("commit_async",), ("committed", LONG))
        self.continues()

    def group_acl_missing(self):
        with self.cluster.denied("GROUP"):
            self.open()
            self.do("subscribe", self.topic)
            self.do("errors", 4)
            self.calls(("commit_offset", LONG), ("committed", LONG), only=JAVA)
        self.do("read", ALL, errors=False)
        self.continues()

    def topic_acl_withdrawn(self):
        self.open()
        self.do("assign", self.topic, *PARTITIONS)
        self.do("read", ALL)
        with self.cluster.denied("TOPIC"):
            self.do("errors", 5)
            self.calls(("commit", LONG), ("commit_async",), errors=False)
            self.do("end_offset", LONG, only=JAVA)
        self.continues()

    def password_changed(self):
        self.join()
        self.do("commit", LONG)
        with contextlib.ExitStack() as changed:
            # Java's stock consumer acts on a failed login by which thread sees it, and by whether it still knows its coordinator.
            # The outage makes it forget the coordinator, and the pause lets its heartbeat thread log in first.
            with self.cluster.outage():
                self.do("idle", 1, only=JAVA)
                changed.enter_context(self.cluster.changed_password())
            time.sleep(3)
            self.do("errors", 4)
            self.calls(("commit", LONG), ("committed", LONG), only=JAVA)
            self.calls(("committed", SHORT), ("list_topics", SHORT), ("end_offset", SHORT), only=PYTHON, errors=False)
        # Since 4.4, Java's consumer then joins again, which revokes and assigns its partitions under the eager protocol.
        self.do("callbacks", 2 * (self.twins.version >= "4.4" and not self.settings), only=JAVA, errors=False)
        self.do("idle", 3, errors=False)
        self.continues()

    def password_wrong(self):
        with self.cluster.changed_password():
            self.open()
            self.do("subscribe", self.topic)
            self.do("errors", 4)
        self.do("read", ALL, errors=False)
        self.continues()

    def leader_changes(self):
        self.join()
        for _ in range(3):
            self.cluster.move_leader(self.topic, self.rng.choice(PARTITIONS), self.rng.randint(1, 3))
            self.append()
            self.do("read", ALL)
            self.calls(("commit", LONG), ("commit_async",), ("committed", LONG))
        self.continues()

    def broker_killed(self):
        self.join()
        node = self.cluster[self.rng.randint(1, 3)]
        node.kill()
        self.cluster.wait_fenced(node.id)
        self.append()
        self.do("read", ALL)
        self.do("idle", 1)
        self.calls(("commit", LONG), ("committed", LONG))
        node.start()
        self.cluster.wait_in_sync()
        self.continues()

    def fenced(self):
        static = {"group.instance.id": "static"}
        self.join(static)
        self.open(static, name="second")
        self.do("subscribe", self.topic, name="second")
        self.do("read", ALL, name="second")
        self.do("errors", 1)
        self.calls(("commit", LONG), ("commit_offset", LONG))
        self.do("close", LONG)
        self.do("commit", LONG, name="second")
        self.do("close", LONG, name="second")

    def fenced_member_polls_on(self):
        for name in ("first", "second"):
            self.open({"group.instance.id": "static"}, name=name, only=JAVA)
            self.do("subscribe", self.topic, name=name, only=JAVA)
            self.do("read", ALL, name=name, only=JAVA)
        self.do("errors", 1, only=JAVA)
        self.do("read", ALL, only=JAVA)
        self.do("errors", 1, name="second", only=JAVA)
        for name in ("second", "first"):
            self.do("close", LONG, name=name, only=JAVA)

    def poll_interval_exceeded(self):
        self.join({"session.timeout.ms": SESSION * 1000, "max.poll.interval.ms": SESSION * 1000})
        time.sleep(SESSION + 2)
        self.do("commit", LONG)
        self.do("commit_offset", LONG)
        self.do("read", ALL)
        self.continues()

    def no_offsets(self):
        self.open({"auto.offset.reset": "none"})
        self.do("subscribe", self.topic)
        self.do("errors", 2)
        self.do("position", 1, only=JAVA)
        self.do("close", LONG)

    def seek_beyond_the_end(self):
        for policy, outcome in (("earliest", ("idle", 1)), ("none", ("errors", 1))):
            self.open({"auto.offset.reset": policy})
            self.do("assign", self.topic, 0)
            self.do("read", COUNT)
            self.do("commit", LONG)
            self.do("seek", 0, self.rng.randint(2 * COUNT + 1, 99), 0)
            self.do(*outcome)
            if policy == "earliest":
                self.do("position", 0, only=JAVA)
            self.do("close", LONG)
            self.append()

    def truncated(self):
        """An unclean election loses the second half of what the consumers have read."""
        topic, first, second = self.cluster.create_topic([[1, 2]]), self.cluster[1], self.cluster[2]
        policy = self.rng.choice(["earliest", "none"])
        self.cluster.append(topic, COUNT, [0])
        second.stop()
        self.cluster.append(topic, COUNT, [0])
        self.open()
        self.do("assign", topic, 0)
        self.do("commit_offset", LONG)
        self.do("close", LONG)
        self.open({"auto.offset.reset": policy})
        self.do("assign", topic, 0)
        self.do("read", 2 * COUNT - 1)
        first.stop()
        second.start()
        self.cluster.elect(topic, unclean=True)
        self.cluster.wait_leader(topic, among=[2])
        first.start()
        self.cluster.wait_in_sync()
        self.cluster.append(topic, 1, [0])
        self.do("read" if policy == "earliest" else "errors", 1)
        self.do("close", LONG)

    def assign_commits_when_due(self):
        for interval_ms, index in ((600_000, 0), (500, 1)):
            self.open({"enable.auto.commit": "true", "auto.commit.interval.ms": interval_ms}, only=JAVA)
            self.do("assign", self.topic, index, only=JAVA)
            self.do("read", COUNT, only=JAVA)
            time.sleep(1)
            self.do("assign", self.topic, 2, only=JAVA)
            self.do("close", LONG, only=JAVA)


QUICK = ["short_outage", "close_in_outage", "group_acl_withdrawn", "group_acl_missing", "password_wrong", "fenced", "no_offsets",
         "seek_beyond_the_end", "assign_commits_when_due"]
OTHERS = ["long_outage", "automatic_commit_in_outage", "start_in_outage", "topic_acl_withdrawn", "password_changed", "leader_changes",
          "broker_killed", "fenced_member_polls_on", "poll_interval_exceeded", "truncated"]
# With the consumer protocol, the stock consumers never recover from a denial, and the broker sets the session's length.
OF_KIP_848 = ["short_outage", "close_in_outage", "topic_acl_withdrawn", "leader_changes", "broker_killed", "no_offsets"]


@pytest.mark.parametrize(("version", "settings", "names"), [
    pytest.param("4.4.0", {}, QUICK, id="quick", marks=pytest.mark.seconds(45)),
    pytest.param("4.4.0", {}, OTHERS, id="eager", marks=pytest.mark.full),
    pytest.param("3.9.2", {"cooperative": True}, QUICK + OTHERS, id="cooperative", marks=pytest.mark.full),
    pytest.param("4.4.0", {"group.protocol": "consumer"}, OF_KIP_848, id="kip848", marks=pytest.mark.full)])
def test_failures_look_as_with_the_stock_consumers(test, version, settings, names):
    names = os.environ.get("WEIR_EPISODES", "").split() or names
    with Unreliable(test) as cluster, Twins(test, cluster, version) as twins:
        for name in names:
            Episodes(cluster, twins, random.Random(f"{test.seed} {name}"), settings).run(name)
        check(not twins.differences, f"with seed {test.seed}:", *(f"\n{it}" for it in twins.differences))
    test.prove(f"{twins.steps} steps of seed {test.seed} agree in {', '.join(names)}")
