"""Takeover of a Kafka node whose dynamic configs were set, changed and deleted over time."""

import json

import pytest

from configs import effects
from configs.test_providers import CHAIN, KEY, LOCATION, check_secrecy, serves
from configs.ways import BROKER, GROUP, PROVIDER, TOPIC, accept, describe, references
from install.program import contains, run
from weirtest import brokers, jvm
from weirtest.encrypted import Listeners
from weirtest.kit import check, equal, wait_until
from weirtest.messages import Connection
from weirtest.weir import Weir

pytestmark = pytest.mark.jvm


@pytest.mark.seconds(12)
@pytest.mark.parametrize("version", ["4.4.0", pytest.param("3.9.2", marks=pytest.mark.full)])
def test_weir_continues_with_kafkas_dynamic_configs(test, version):
    listeners, secrets, is_4 = Listeners(test.scratch, SSL="SSL"), test.scratch / "secrets", version == "4.4.0"
    first, second = test.scratch / "a", test.scratch / "b"

    def renew(name):
        it = listeners.authority.issue(name, "/CN=broker")
        return it, references(secrets, {KEY: it.key.read_text(), CHAIN: it.certificate.read_text()})
    _, pem = renew("first")
    properties = {name: value for name, value in listeners.properties().items() if name != "ssl.keystore.location"} | PROVIDER | pem | {
        "log.dirs": f"{first},{second}", "log.retention.hours": 100, "metadata.log.max.record.bytes.between.snapshots": 1000}
    kafka = brokers.Broker(f"kafka-{version}", test.scratch / "kafka", properties, heap="256m", java_options=jvm.quick(version),
                           ports=listeners.ports, format_options=["--feature=eligible.leader.replicas.version=0"] * is_4)
    client = Connection(kafka.bootstrap)
    equal(client.create_topic("t", 1, {"retention.ms": 5000, "preallocate": "true"}), 0, "CreateTopics")
    identity, _ = renew("second")
    history = [
        (BROKER, "", {"log.retention.ms": 1000, "compression.type": "gzip", "num.io.threads": 12, "leader.replication.throttled.rate": 1000}),
        (BROKER, 1, {"log.retention.ms": 2000, "compression.type": "lz4", "log.cleaner.threads": 2, "reporter.own.setting": "x"}),
        (BROKER, 1, PROVIDER | pem | references(secrets, {"message.max.bytes": 100_000})),
        (BROKER, "", {"log.retention.ms": None}),
        (BROKER, 1, {"log.retention.ms": None, "compression.type": None}),
        (TOPIC, "t", {"retention.ms": None, "segment.ms": 60_000}),
        *[(GROUP, "g", {"consumer.heartbeat.interval.ms": 6000, "streams.num.warmup.replicas": 3}), (BROKER, 1, {"cordoned.log.dirs": first})] * is_4]
    for kind, name, configs in history:
        accept(client, kind, name, configs)
        key, value = list(configs.items())[-1]
        # Kafka validates the next change against what it has applied.
        wait_until(lambda it=(kind, name), key=key, value=value: (
            describe(client, *it).get(key, {}).get("source") == {BROKER: 2 if it[1] else 3, TOPIC: 1, GROUP: 8}[it[0]]) == (value is not None), key)
    wait_until(lambda: serves(listeners, identity), "Kafka serves the second certificate")

    def view(client):
        names = {(BROKER, 1): ["log.retention.ms", "compression.type", "num.io.threads", "message.max.bytes"],
                 (TOPIC, "t"): ["retention.ms", "segment.ms", "max.message.bytes", "compression.type"]}
        return {(*resource, name): (it["value"], it["source"]) for resource, wanted in names.items()
                for name, it in describe(client, *resource).items() if name in wanted}
    before = view(client)
    plan = json.loads(run(test, "plan", "--takeover", kafka.dir / "server.properties", "--format", "json").stdout)
    contains(str(plan["warnings"]), "num.io.threads", "log.cleaner.threads", "reporter.own.setting", "preallocate", *["num.warmup.replicas"] * is_4)
    check(not any(word in str(plan) for word in ("throttled.rate", "config.providers", KEY, LOCATION, "cordoned")), plan["warnings"])
    kafka.stop()

    server = Weir(test, overrides=properties, ports=listeners.ports)
    server.data, client = first, Connection(server.bootstrap)
    equal(view(client), before, "the values and their sources")
    check(serves(listeners, identity), "weir serves another certificate")
    equal(effects.Site(server, client, "t").produce(bytes(100_000)), effects.MESSAGE_TOO_LARGE, "a batch above the provided limit")
    for name in ("num.io.threads", "reporter.own.setting", "preallocate"):
        check(server.said("WARN", name), f"no warning of {name}")
    if is_4:
        equal((client.create_topic("new", 4), list(first.glob("new-*"))), (0, []), "partitions in the cordoned directory")
    identity, _ = renew("third")
    accept(client, BROKER, 1, pem)
    check(serves(listeners, identity), "the rotation has no effect")
    check_secrecy(server, plan)
    test.prove("the plan names what has no effect; weir has Kafka's values, resolves its references and rotates them")
