"""For each dynamic config that weir applies: a value, and a probe of what that value makes a server do.

A probe takes a Site, prepares its load, and returns a condition that holds only once the value has had its effect."""

import contextlib
import functools
import gzip
import json
import random
import socket
import struct
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass, field

from weirtest import frames
from weirtest.batches import now_ms
from weirtest.budgeted import await_coordinator
from weirtest.kit import equal, wait_until
from weirtest.sharing import REJECT, RELEASE, RENEW, Session, StreamsMember, acquired, start_at

HOUR_MS = 3_600_000
MESSAGE_TOO_LARGE, INVALID_TIMESTAMP, INVALID_REPLICATION_FACTOR, INVALID_RECORD = 10, 32, 38, 87
PROTOCOLS = ("consumer", "share", "streams")
# The file of every server. Values that hold something back are set here, so that the probed value makes it happen.
BASE = {
    "log.dirs.format.release": "4.4", "offsets.topic.num.partitions": 1, "share.coordinator.state.topic.num.partitions": 1,
    "log.flush.offset.checkpoint.interval.ms": 100, "producer.id.expiration.check.interval.ms": 100, "log.cleaner.backoff.ms": 50,
    "log.cleaner.min.compaction.lag.ms": 24 * HOUR_MS, "log.cleaner.min.cleanable.ratio": 1,
    "group.share.min.record.lock.duration.ms": 1000, "group.share.record.lock.duration.ms": 600_000,
    "group.share.max.record.lock.duration.ms": 600_000, "group.streams.initial.rebalance.delay.ms": HOUR_MS,
    **{f"group.{protocol}.{name}": value for protocol in PROTOCOLS for name, value in {
        "assignment.interval.ms": HOUR_MS, "max.assignment.interval.ms": HOUR_MS, "min.heartbeat.interval.ms": 1,
        "min.session.timeout.ms": 1, "session.timeout.ms": HOUR_MS, "max.session.timeout.ms": HOUR_MS}.items()}}


@dataclass
class Effect:
    value: object
    probe: Callable
    # Other configs of the probe's topic or group.
    beside: dict = field(default_factory=dict)


class Site:
    """A server, and the name of the topic and the group of one probe."""

    def __init__(self, server, client, name):
        self.server, self.client, self.name = server, client, name

    def produce(self, *values, age_ms=0, **options):
        return self.client.produce(self.name, 0, frames.batch(values, now_ms() - age_ms, **options))[0]

    def write(self, *values, **options):
        equal(self.produce(*values, **options), 0, f"Produce to {self.name}")

    def write_two_segments(self, *values, **options):
        """The topic needs ROLLS."""
        for value in values:
            self.write(value, age_ms=HOUR_MS, **options)
        self.write(b"last", key=b"last")

    def stored(self):
        return self.client.fetch(self.name, 0, 0)[4]

    def segments(self):
        return self.server.segments(self.name)

    def start_offset(self):
        return self.client.offset_for(self.name, 0, -2)[1]


ROLLS = {"segment.ms": HOUR_MS // 2}
COMPACTS = {**ROLLS, "cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0}
TIERED = {**ROLLS, "remote.storage.enable": "true"}
STREAMS_AT_ONCE = {"streams.initial.rebalance.delay.ms": 0, "streams.assignment.interval.ms": 0}
WORDS = b" ".join(random.Random(0).choices([b"%d" % (n * n) for n in range(500)], k=10_000))


def refuses(code, value=b"v", **options):
    return lambda site: lambda: site.produce(value, **options) == code


def has_attribute(bits):
    def probe(site):
        site.write(b"v")
        return lambda: struct.unpack_from(">h", site.stored(), 21)[0] == bits
    return probe


def level(codec, value):
    def probe(site):
        twin = Site(site.server, site.client, site.name + "-twin")
        default = {"gzip": -1, "zstd": 3}[codec]
        twin.client.create_topic(twin.name, 1, NEUTRAL | {"compression.type": codec, f"compression.{codec}.level": default})
        for it in (site, twin):
            it.write(WORDS)
        return lambda: len(site.stored()) != len(twin.stored())
    return Effect(value, probe, {"compression.type": codec})


def compacts(site):
    site.write_two_segments(b"old", b"new", key=b"key")
    return lambda: b"old" not in site.stored()


def removes_tombstone(site):
    """As in Kafka, only a log with new segments is cleaned again."""
    site.write_two_segments(b"old", None, key=b"deleted")
    return lambda: site.write(b"v", key=b"other") or b"deleted" not in site.stored()


def compacts_the_active_segment(site):
    for value in (b"old", b"new"):
        site.write(value, key=b"key", age_ms=1000)
    site.write(b"last", key=b"last")
    return lambda: b"old" not in site.stored()


def deletes_directory(site):
    site.write(b"v")
    site.client.call("DeleteTopics", names=[site.name], timeout_ms=60_000)
    return lambda: not site.server.dirs(f"{site.name}-0*")


def flushes(site):
    site.write(b"v")
    file = site.server.data / "recovery-point-offset-checkpoint"
    return lambda: file.exists() and f"\n{site.name} 0 1\n" in file.read_text()


def indexes(site):
    site.write_two_segments(*[b"v"] * 5)
    return lambda: any(site.segments()[0].with_suffix(".index").read_bytes()[:32])


def expires(site):
    site.write_two_segments(b"v")
    return lambda: site.start_offset() > 0


def offloads(site):
    site.write_two_segments(b"v")
    return lambda: site.start_offset() == 0 and len(site.segments()) == 1


def rolls(*batches, times=1):
    def probe(site):
        start_ms = now_ms()
        for size, age_ms in batches:
            equal(site.client.produce(site.name, 0, frames.batch([bytes(size)], start_ms - age_ms))[0], 0, "Produce")
        return lambda: len(site.segments()) > times
    return probe


TOPIC = {
    "cleanup.policy": Effect("compact", refuses(INVALID_RECORD)),
    "compression.gzip.level": level("gzip", 1),
    "compression.type": Effect("snappy", has_attribute(2)),
    "compression.zstd.level": level("zstd", 1),
    "delete.retention.ms": Effect(0, removes_tombstone, COMPACTS | {"segment.ms": 1}),
    "file.delete.delay.ms": Effect(0, deletes_directory),
    "flush.messages": Effect(1, flushes),
    "flush.ms": Effect(1, flushes),
    "index.interval.bytes": Effect(1, indexes, ROLLS),
    "internal.segment.bytes": Effect(1000, rolls((600, 0), (600, 0))),
    "local.retention.bytes": Effect(1, offloads, TIERED),
    "local.retention.ms": Effect(1000, offloads, TIERED),
    "max.compaction.lag.ms": Effect(1, compacts_the_active_segment, {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 1}),
    "max.decompressed.message.bytes": Effect(100_000, refuses(INVALID_RECORD, bytes(100_001), codec=1, compress=gzip.compress)),
    "max.message.bytes": Effect(100_000, refuses(MESSAGE_TOO_LARGE, bytes(100_000))),
    "message.timestamp.after.max.ms": Effect(60_000, refuses(INVALID_TIMESTAMP, age_ms=-HOUR_MS // 2)),
    "message.timestamp.before.max.ms": Effect(60_000, refuses(INVALID_TIMESTAMP, age_ms=HOUR_MS)),
    "message.timestamp.type": Effect("LogAppendTime", has_attribute(8)),
    "min.cleanable.dirty.ratio": Effect(0.1, compacts, COMPACTS),
    "min.compaction.lag.ms": Effect(0, compacts, COMPACTS),
    "remote.storage.enable": Effect("true", offloads, TIERED | {"local.retention.bytes": 1}),
    "retention.bytes": Effect(1, expires, ROLLS),
    "retention.ms": Effect(HOUR_MS // 2, expires, ROLLS),
    "segment.bytes": Effect(1 << 20, rolls((600_000, 0), (600_000, 0))),
    "segment.index.bytes": Effect(48, rolls(*[(1, 0)] * 10), {"index.interval.bytes": 1}),
    # It is drawn when a segment is created.
    "segment.jitter.ms": Effect(HOUR_MS, rolls((1, 3 * HOUR_MS), (1, HOUR_MS), (1, 1), times=2), {"segment.ms": HOUR_MS}),
    "segment.ms": Effect(HOUR_MS // 2, rolls((1, HOUR_MS), (1, 0))),
}
# Kafka's defaults, which shield a probe's topic from the broker's values for the other probes.
NEUTRAL = {
    "cleanup.policy": "delete", "compression.type": "producer", "delete.retention.ms": 24 * HOUR_MS, "file.delete.delay.ms": HOUR_MS,
    "flush.messages": 1 << 62, "flush.ms": 1 << 62, "index.interval.bytes": 4096, "local.retention.bytes": -2, "local.retention.ms": -2,
    "max.compaction.lag.ms": 1 << 62, "max.decompressed.message.bytes": 1 << 30, "max.message.bytes": 1 << 20,
    "message.timestamp.after.max.ms": HOUR_MS, "message.timestamp.before.max.ms": 1 << 62, "message.timestamp.type": "CreateTime",
    "min.cleanable.dirty.ratio": 0.5, "min.compaction.lag.ms": 0, "retention.bytes": -1, "retention.ms": -1, "segment.bytes": 1 << 30,
    "segment.index.bytes": 1 << 20, "segment.jitter.ms": 0, "segment.ms": 168 * HOUR_MS}


def member(site, protocol, name, **fields):
    """A function that sends the next heartbeat of a member and returns the response."""
    await_coordinator(site.client)
    if protocol == "streams":
        topology = [{"subtopology_id": "0", "source_topics": [site.name], "state_changelog_topics": [{"name": f"{site.name}-log"}]}]
        return functools.partial(StreamsMember(site.name, name, topology, **fields).beat, site.client)
    epoch = 0

    def beat():
        nonlocal epoch
        own = {"rebalance_timeout_ms": HOUR_MS, "topic_partitions": []} if protocol == "consumer" else {}
        joining = {} if epoch else {"subscribed_topic_names": [site.name], **own}
        response = site.client.ask(f"{protocol.title()}GroupHeartbeat", group_id=site.name, member_id=name, member_epoch=epoch, **joining)
        equal(response["error_code"], 0, f"a heartbeat of {site.name}")
        epoch = response["member_epoch"]
        return response
    return beat


def described(site, protocol):
    return site.client.ask(f"{protocol.title()}GroupDescribe", group_ids=[site.name])["groups"][0]


def responds(protocol, name, value):
    def probe(site):
        beat = member(site, protocol, "a")
        return lambda: beat()[name] == value
    return Effect(value, probe, STREAMS_AT_ONCE)


def reassigns(protocol):
    def probe(site):
        first = member(site, protocol, "a")
        if protocol == "share":
            # The assignment that follows the initialization of the share state does not wait for the interval.
            wait_until(lambda: first() and described(site, protocol)["members"][0]["assignment"]["topic_partitions"], "the first assignment")
        beats = [first, member(site, protocol, "b")]

        def is_assigned():
            for beat in beats:
                beat()
            group = described(site, protocol)
            return group["assignment_epoch"] == group["group_epoch"]
        return is_assigned
    return Effect(0, probe, {"streams.initial.rebalance.delay.ms": 0})


def times_out(protocol):
    def probe(site):
        equal(member(site, protocol, "a")()["error_code"], 0, "a heartbeat")
        return lambda: not described(site, protocol)["members"]
    return Effect(200, probe, {f"{protocol}.heartbeat.interval.ms": 100})


def assigns(role, members):
    def probe(site):
        beats = [member(site, "streams", name) for name in members]
        return lambda: [tasks for beat in beats if (tasks := beat()[role])]
    return probe


def misses_tags(site):
    beat = member(site, "streams", "a")
    return lambda: "zone" in str(beat()["status"])


def session(site, name="a"):
    return Session(site.server.bootstrap, site.name, name, site.client.topics([site.name])[site.name][0])


def first_session(site, *batches):
    for count in batches:
        site.write(*[b"v"] * count)
    start_at(site.client, site.name, site.name, {0: 0})
    return session(site)


def starts_at_the_beginning(site):
    site.write(b"v")
    start_at(site.client, site.name, site.name, {0: -1})
    own = session(site)
    return lambda: acquired(own.fetch())


def archives(site):
    own = first_session(site, 1)
    for _ in range(2):
        own.take()
        own.acknowledge({0: [(0, 0, [RELEASE])]})
    site.write(b"next")
    taken = acquired(own.take())
    return lambda: (0, 0) not in taken


def limits_locks(site):
    taken = acquired(first_session(site, 100, 100).take())
    return lambda: len(taken) == 100


def releases(site):
    holder, other = first_session(site, 1), session(site, "b")
    holder.take()
    return lambda: holder and acquired(other.fetch())


def refuses_renewal(site):
    own = first_session(site, 1)
    own.take()
    code = own.acknowledge({0: [(0, 0, [RENEW])]}, is_renew_ack=True)[0]
    return lambda: code != 0


GROUP = {
    **{f"{it}.assignment.interval.ms": reassigns(it) for it in PROTOCOLS},
    **{f"{it}.heartbeat.interval.ms": responds(it, "heartbeat_interval_ms", 6000) for it in PROTOCOLS},
    **{f"{it}.session.timeout.ms": times_out(it) for it in PROTOCOLS},
    "share.auto.offset.reset": Effect("earliest", starts_at_the_beginning),
    "share.delivery.count.limit": Effect(2, archives),
    "share.partition.max.record.locks": Effect(100, limits_locks),
    "share.record.lock.duration.ms": Effect(1000, releases),
    "share.renew.acknowledge.enable": Effect("false", refuses_renewal),
    "streams.acceptable.recovery.lag": responds("streams", "acceptable_recovery_lag", 77),
    "streams.initial.rebalance.delay.ms": Effect(0, assigns("active_tasks", "a"), STREAMS_AT_ONCE),
    "streams.num.standby.replicas": Effect(1, assigns("standby_tasks", "ab"), STREAMS_AT_ONCE),
    "streams.rack.aware.assignment.tags": Effect("zone", misses_tags, STREAMS_AT_ONCE),
    "streams.task.offset.interval.ms": responds("streams", "task_offset_interval_ms", 20_000),
}


def needs_many_passes(site):
    """A map of 64 slots that is filled to a tenth takes 6 keys. With either config at its default, it takes at least 57."""
    before = site.server.metric("weir_cleaner_passes_total")
    for key in range(360):
        site.write(b"v", key=b"%d" % key, age_ms=HOUR_MS)
    site.write(b"last", key=b"last")
    return lambda: site.server.metric("weir_cleaner_passes_total") - before >= 55


def forgets_producer(site):
    site.write(b"v", producer=(*site.client.new_producer(), 0))
    topics = [{"name": site.name, "partition_indexes": [0]}]
    return lambda: not site.client.ask("DescribeProducers", topics=topics)["topics"][0]["partitions"][0]["active_producers"]


def creates_dead_letter_topic(site):
    topic = f"dead.{site.name}"
    equal(site.client.alter(site.name, {"errors.deadletterqueue.topic.name": topic}, 32)[0], 0, "the group's config")
    own = first_session(site, 1)
    own.take()
    own.acknowledge({0: [(0, 0, [REJECT])]})
    return lambda: site.client.topics([topic])


def limits_connections(name):
    def probe(site):
        def reached():
            with urllib.request.urlopen(f"http://{site.server.http}/memory", timeout=60) as page:
                return json.load(page)["limits_reached"].get(name, 0)

        def is_reached():
            with contextlib.ExitStack() as connections:
                for _ in range(12):
                    connections.enter_context(socket.create_connection(("127.0.0.1", site.server.port)))
                return reached() > before
        before = reached()
        return is_reached
    return probe


def places_nothing(site):
    return lambda: site.client.ask("CreateTopics", validate_only=True, topics=[
        {"name": "another", "num_partitions": 1, "replication_factor": 1}])["topics"][0]["error_code"] == INVALID_REPLICATION_FACTOR


# Beside the defaults of TOPIC and GROUP.
BROKER = {
    "errors.deadletterqueue.auto.create.topics.enable": Effect("true", creates_dead_letter_topic),
    "errors.deadletterqueue.topic.name.prefix": Effect("dead.", creates_dead_letter_topic),
    "log.cleaner.dedupe.buffer.size": Effect(1024, needs_many_passes, COMPACTS),
    "log.cleaner.io.buffer.load.factor": Effect(0.1, needs_many_passes, COMPACTS),
    "producer.id.expiration.ms": Effect(100, forgets_producer),
}
# Each needs a server of its own.
ALONE = {
    "cordoned.log.dirs": Effect("*", places_nothing),
    "log.cleaner.backoff.ms": Effect(50, compacts, COMPACTS),
    "max.connection.creation.rate": Effect(10, limits_connections("max.connection.creation.rate")),
    "max.connections": Effect(10, limits_connections("max.connections")),
    "max.connections.per.ip": Effect(10, limits_connections("max.connections.per.ip")),
    "max.connections.per.ip.overrides": Effect("127.0.0.1:10", limits_connections("max.connections.per.ip")),
}
