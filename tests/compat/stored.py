"""What the data directories in data/ hold, and how a client observes it."""

import hashlib
import shutil
import tarfile
from functools import partial
from pathlib import Path

from weirtest import batches, wire
from weirtest.kit import CODECS, equal, wait_until
from weirtest.weir import Weir

DATA = Path(__file__).resolve().parent / "data"
TIME, HOUR = 1_700_000_000_000, 3_600_000
# Nothing may expire, however old the fixtures become.
PROPERTIES = {"log.retention.ms": "-1", "offsets.retention.minutes": "2147483647", "offsets.topic.num.partitions": "2",
              "metadata.log.max.record.bytes.between.snapshots": "1024"}
# Producer state expires by the timestamp of its last batch, so that lies in the year 2100.
FUTURE = 4_102_444_800_000


def idempotent_batch(producer, sequence):
    return batches.build([b"payment-%d" % sequence], FUTURE, (*producer, sequence))


def write(client):
    """Fills a new server and returns the idempotent producer's id and epoch."""
    for topic, partitions, config in (("codecs", 5, {"segment.ms": HOUR, "index.interval.bytes": 64}), ("deleted", 1, {}),
                                      ("recompressed", 1, {"compression.type": "zstd"}), ("empty", 2, {"cleanup.policy": "compact"}),
                                      ("idempotent", 1, {"message.timestamp.after.max.ms": 2**63 - 1})):
        equal(client.create_topic(topic, partitions, config), 0, topic)
    for n in range(12):
        for partition, codec in enumerate(CODECS):
            batch = batches.build([f"{codec}-{n}-{i} ".encode() * 8 for i in range(5)], TIME + n * HOUR // 2, codec=codec)
            equal(client.produce("codecs", partition, batch), (0, 5 * n), codec)
            equal(client.produce("recompressed", 0, batch)[0], 0, codec)
    producer = client.new_producer()
    for sequence in range(7):
        equal(client.produce("idempotent", 0, idempotent_batch(producer, sequence)), (0, sequence), "idempotent")
    equal(client.delete_records("codecs", 1, 20), (0, 20), "DeleteRecords")
    equal(client.call("DeleteTopics", names=["deleted"], timeout_ms=10_000)["topics"][0]["error"], 0, "DeleteTopics")
    equal(client.alter("codecs", {"max.message.bytes": 500_000})[0], 0, "topic config")
    equal(client.alter("", {"log.index.interval.bytes": 2048}, kind=4)[0], 0, "cluster config")
    wait_until(lambda: client.find_coordinator("billing") == 0 and client.call("ListGroups")["error"] == 0, "the coordinator")
    for offset in range(25, 40):
        equal(client.commit(("billing", "audit-ä")[offset % 2], "codecs", offset % 5, offset), 0, "commit")
    return producer


def records_at(client, topic, index, offset):
    """Empty while a remote segment is being downloaded."""
    error, *_, data = client.fetch(topic, index, offset)
    equal(error, 0, f"fetch of {topic}-{index}")
    return data


def configs_of(client, topic):
    described = client.call("DescribeConfigs", resources=[{"type": 2, "name": topic, "keys": None}], synonyms=False)
    return {c["name"]: c["value"] for c in described["resources"][0]["configs"] if c["source"] <= 3}


def partition_state(client, topic, index):
    start, end = (client.offset_for(topic, index, which)[1] for which in (-2, -1))
    digest, offset = hashlib.sha256(), start
    while offset < end:
        data = wait_until(partial(records_at, client, topic, index, offset), f"records of {topic}-{index}")
        digest.update(data)
        offset = wire.batches(data)[-1][2] + 1
    return f"{start}..{end}, by time {client.offset_for(topic, index, TIME + 4 * HOUR + 2)}, sha256 {digest.hexdigest()}"


def observe(client):
    """{what: value} of everything that is stored."""
    wait_until(lambda: client.call("ListGroups")["error"] == 0, "the groups are loaded")
    state = {"cluster": client.call("Metadata", topics=[], create=False, authorized=False)["cluster"]}
    for topic, (topic_id, partitions) in client.topics().items():
        state[f"id of {topic}"] = topic_id.hex()
        if not topic.startswith("__"):
            state[f"configs of {topic}"] = configs_of(client, topic)
            state |= {f"{topic}-{index}": partition_state(client, topic, index) for index in range(partitions)}
    for group in (g["group"] for g in client.call("ListGroups")["groups"]):
        state[f"offsets of {group}"] = str([client.committed(group, "codecs", index) for index in range(5)])
    return state


def unpack(test, name):
    with tarfile.open(DATA / f"{name}.tar.gz") as archive:
        archive.extractall(test.scratch / name)
    return test.scratch / name


def restore(cluster, recorded):
    """Replaces the nodes' directories with copies of those in `recorded`, if there is one."""
    for node in cluster.nodes.values() if recorded else ():
        shutil.rmtree(node.data)
        shutil.copytree(recorded / str(node.id), node.data)


def serve(test, data):
    return Weir(test, f"{data.name}-server", data, PROPERTIES)
