"""What the data of release 915328a in data/ holds beyond that of stored.py, and how a client observes it."""

import json

from compat import stored
from weirtest import access, batches, brokers, tiered
from weirtest.cluster import WEIR, Cluster
from weirtest.kit import equal, wait_until
from weirtest.session import Session, is_settled
from weirtest.weir import Weir

RELEASE = "915328a"
PROPERTIES = {**stored.PROPERTIES, **tiered.QUICK, "transaction.state.log.num.partitions": 2, "log.cleaner.backoff.ms": 100,
              "transaction.abort.timed.out.transaction.cleanup.interval.ms": 100, "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512"}
PASSWORD = "pässword"
# Its transaction times out as the fixture ages, which appends a marker.
OPEN_TOPIC = "__open"


def serve(test, home, more=None, **options):
    """A standalone server on `home`, which has the log directory and the remote store."""
    ports, users_port = (brokers.free_port(), brokers.free_port()), brokers.free_port()
    (home / "store").mkdir(parents=True, exist_ok=True)
    properties = {**access.properties(ports, users_port), **PROPERTIES, "remote.log.storage.url": (home / "store").as_uri()}
    server = Weir(test, f"{home.name}-server", home / "data", properties | (more or {}), ports=ports, **options)
    server.users = f"127.0.0.1:{users_port}"
    return server


def write_transactions(server, topic):
    payer = Session(server, "payer")
    for n in range(6):
        payer.write(topic, b"payment-%d" % n)
        payer.commit_offset("ledger", topic, n)
        equal(payer.end(n % 3 != 2), 0, "EndTxn")
        wait_until(lambda: is_settled(server, topic), "the marker")


def write(test, server):
    """Fills a new server and returns the idempotent producer's id and epoch."""
    client = server.wire()
    producer = stored.write(client)

    tiered.tiered_topic(client, "tiered", config={"segment.ms": stored.HOUR})
    tiered.produce_all(client, "tiered", 0, [batches.build([b"event-%d" % n] * 3, stored.TIME + n * stored.HOUR) for n in range(12)])
    tiered.await_offloaded(server, "tiered")

    equal(client.create_topic("compacted", 1, {"cleanup.policy": "compact", "segment.ms": 1000, "min.cleanable.dirty.ratio": 0.01}), 0, "compacted")
    lines = "".join(f"key-{n % 7}:{n}\n" for n in range(100))

    def is_cleaned():
        access.weir(test, server, "produce", "-t", "compacted", "-K", ":", stdin=lines)
        return len(committed_values(test, server, "compacted")) < client.offset_for("compacted", 0, -1)[1]
    wait_until(is_cleaned, "a cleaning pass", pause=1.1)
    # No later pass may change what was recorded.
    equal(client.alter("compacted", {"min.compaction.lag.ms": 1 << 60, "segment.ms": 1 << 60})[0], 0, "topic config")

    for topic in ("transactional", OPEN_TOPIC):
        equal(client.create_topic(topic), 0, topic)
    write_transactions(server, "transactional")
    Session(server, "unfinished").write(OPEN_TOPIC, b"never committed")

    for mechanism in ("SCRAM-SHA-256", "SCRAM-SHA-512"):
        access.run(test, "user", "create", f"user-{mechanism[-3:]}", "-b", server.bootstrap, "--mechanism", mechanism, stdin=PASSWORD)
    access.manage(test, server, "acl --add --allow-principal User:* --operation Describe --topic co --resource-pattern-type prefixed")
    access.manage(test, server, "acl --add --deny-principal User:user-512 --operation Describe --topic compacted")
    access.manage(test, server, "quota --alter --user user-256 --add-config producer_byte_rate=1048576")
    return producer


def committed_values(test, server, topic):
    return access.weir(test, server, "consume", "-t", topic, "--from-beginning", "-e", "-X", "isolation.level=read_committed").splitlines()


def topics_of(test, server, mechanism):
    """The topics that the user of this mechanism sees, after logging in with the stored credential."""
    login = f'org.apache.kafka.common.security.scram.ScramLoginModule required username="user-{mechanism[-3:]}" password="{PASSWORD}";'
    return access.run(test, "topic", "-b", server.users, "--list", "-X", "security.protocol=SASL_PLAINTEXT", "-X", f"sasl.mechanism={mechanism}",
                      "-X", f"sasl.jaas.config={login}").split()


def observe(test, server):
    """{what: value} of everything that is stored."""
    state = stored.observe(server.wire())
    state["committed records"] = committed_values(test, server, "transactional")
    state["transactional offset"] = str(server.wire().committed("ledger", "transactional", 0))
    state["local segments of tiered"] = [it.name for it in server.segments("tiered")]
    for mechanism in ("SCRAM-SHA-256", "SCRAM-SHA-512"):
        state[f"topics with {mechanism}"] = topics_of(test, server, mechanism)
    state["acls"] = sorted([it["principal"], it["operation"]] for it in access.manage(test, server, "acl --list"))
    state["quota"] = "1048576" in json.dumps(access.manage(test, server, "quota --describe --user user-256"))
    return state


def cluster_on(test, recorded=None):
    """A Kafka 4.4.0 controller and two weir brokers, on copies of the directories in `recorded`. The brokers are not started."""
    return Cluster(test, [WEIR, WEIR], properties=stored.PROPERTIES, budget_mib=64, start=False, prepare=lambda cluster: stored.restore(cluster, recorded),
                   short_sessions=True)


def write_member(cluster):
    """Leaves broker 1 with metadata snapshots from after a ClearElrRecord, which the release applied wrongly. Broker 2 is behind."""
    cluster.start()
    cluster.create_topic([[1, 2]], {"min.insync.replicas": 2}, "replicated")
    client = cluster[1].wire()

    def produce(n):
        equal(client.produce("replicated", 0, batches.build([b"order-%d" % n], stored.TIME + n)), (0, n), "Produce")
    for n in range(5):
        produce(n)
    wait_until(lambda: client.find_coordinator("billing") == 0, "the coordinator")
    wait_until(lambda: any(node.wire().commit("billing", "replicated", 0, 3) == 0 for node in cluster.brokers.values()), "a commit")
    cluster[2].stop()
    cluster.wait_isr("replicated", 0, [1])
    cluster.alter("replicated", {"min.insync.replicas": 1})
    wait_until(lambda: stored.configs_of(client, "replicated").get("min.insync.replicas") == "1", "the lower minimum")
    for n in range(5, 10):
        produce(n)
    snapshots = set(cluster[1].data.glob("__cluster_metadata-0/*.checkpoint"))
    wait_until(lambda: set(cluster[1].data.glob("__cluster_metadata-0/*.checkpoint")) - snapshots, "a newer snapshot")


def observe_member(cluster):
    def committed():
        offsets = (node.wire().committed("billing", "replicated", 0) for node in cluster.reachable())
        return next((str(it) for it in offsets if it[0] == 0), None)
    cluster.wait_serving("replicated")
    client = cluster[cluster.wait_partition("replicated")["leader"]].wire()
    return {"id": client.topics()["replicated"][0].hex(), "configs": stored.configs_of(client, "replicated"),
            "records": stored.partition_state(client, "replicated", 0), "offset": wait_until(committed, "the committed offset")}
