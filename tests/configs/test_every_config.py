"""Every dynamic config of Kafka 4.4.0, through each way in: it has its effect, is refused, or causes a warning."""

import re
import ssl
import time

import pytest

from configs import effects
from configs.effects import BASE, NEUTRAL, Site
from configs.ways import (
    BROKER,
    FILE,
    GROUP,
    INVALID_CONFIG,
    INVALID_REQUEST,
    PROVIDER,
    REQUEST,
    STORED,
    TOPIC,
    WAYS,
    accept,
    alter,
    describe,
    references,
    restart,
    start_with,
    table,
)
from weirtest import brokers, stores, tiered
from weirtest.certificates import PASSWORD, Authority
from weirtest.encrypted import Listeners
from weirtest.frames import Unanswered
from weirtest.kit import check, equal, wait_until
from weirtest.messages import Connection
from weirtest.weir import Weir

pytestmark = pytest.mark.external
TABLES = {BROKER: table("broker"), TOPIC: table("topic"), GROUP: table("group")}
SYNONYMS = {TABLES[TOPIC][name].synonym: name for name in effects.TOPIC} | {f"group.{name}": name for name in effects.GROUP}
SYNONYMS = {broker: name for broker, name in SYNONYMS.items() if broker in TABLES[BROKER]}
OF_BROKER = {broker: (effects.TOPIC | effects.GROUP)[name] for broker, name in SYNONYMS.items()} | effects.BROKER
# Their effects need a cluster or a long load: a value, and the file whose test shows the effect of a dynamic change.
ELSEWHERE = {
    BROKER: {
        "log.cleaner.io.max.bytes.per.second": (1000.0, "workloads/test_compaction.py"),
        "log.cleaner.threads": (2, "workloads/test_shared_limits.py"),
        "min.insync.replicas": (2, "cluster/test_acks.py"),
        "num.replica.fetchers": (2, "cluster/test_follow.py"),
        "remote.log.manager.copy.max.bytes.per.second": (1000, "tier/test_reading.py"),
        "remote.log.manager.fetch.max.bytes.per.second": (1000, "tier/test_reading.py"),
        "remote.list.offsets.request.timeout.ms": (1000, "tier/test_plugin.py")},
    TOPIC: {
        "errors.deadletterqueue.group.enable": ("true", "groups/test_share_over_time.py"),
        "follower.replication.throttled.replicas": ("*", "cluster/test_acks.py"),
        "leader.replication.throttled.replicas": ("*", "cluster/test_acks.py"),
        "min.insync.replicas": (2, "cluster/test_acks.py"),
        "remote.log.copy.disable": ("true", "tier/test_deleting.py"),
        "remote.log.delete.on.disable": ("true", "tier/test_deleting.py")},
    GROUP: {
        "errors.deadletterqueue.copy.record.enable": ("true", "groups/test_share.py"),
        "errors.deadletterqueue.topic.name": ("dlq.g", "groups/test_share.py"),
        "share.isolation.level": ("read_committed", "groups/test_share.py")}}
THROTTLES = ("leader.replication.throttled.rate", "follower.replication.throttled.rate", "replica.alter.log.dirs.io.max.bytes.per.second")
REFUSED_BY_TLS = {"ssl.engine.factory.class": "com.example.Factory", "ssl.keymanager.algorithm": "Other", "ssl.protocol": "SSLv3",
                  "ssl.provider": "Conscrypt", "ssl.trustmanager.algorithm": "Other", "principal.builder.class": "com.example.Builder"}
APPLIED_BY_TLS = {
    "ssl.cipher.suites", "ssl.client.auth", "ssl.enabled.protocols", "ssl.key.password", "ssl.keystore.certificate.chain", "ssl.keystore.key",
    "ssl.keystore.location", "ssl.keystore.password", "ssl.keystore.type", "ssl.truststore.certificates", "ssl.truststore.location",
    "ssl.truststore.password", "ssl.truststore.type"}


def without_effect(kind):
    """A value other than the default for each config that must cause a warning."""
    def other(row):
        if row.kind in ("int", "long", "short"):
            return max(int(row.default), 0) + 2
        return {"boolean": "false" if row.default == "true" else "true", "double": 0.2}.get(row.kind, "sticky")
    return {name: other(row) for name, row in TABLES[kind].items() if not row.is_served and name not in ELSEWHERE[kind]}


def test_every_config_is_in_one_of_these_tests(test):
    of_sasl = {name for name in TABLES[BROKER] if name.startswith("sasl.")}
    by_restart = {name for name, row in TABLES[BROKER].items() if row.needs_restart}
    # In test_providers.py, and for connections to other brokers in security/test_tls.py.
    others = {"config.providers", "ssl.endpoint.identification.algorithm"}
    tested = {BROKER: {*OF_BROKER, *effects.ALONE, *REFUSED_BY_TLS, *APPLIED_BY_TLS, *of_sasl, *by_restart, *others, *THROTTLES},
              TOPIC: set(effects.TOPIC), GROUP: set(effects.GROUP)}
    for kind, names in tested.items():
        equal(set(TABLES[kind]) ^ {*names, *ELSEWHERE[kind], *without_effect(kind)}, set(), "untested or unknown configs")
        for name, (_, file) in ELSEWHERE[kind].items():
            check(".".join(name.split(".")[-3:]) in (brokers.ROOT / "tests" / file).read_text(), f"{file} does not set {name}")
    test.prove(f"{sum(map(len, TABLES.values()))} dynamic configs are covered")


def starter(test, more=None):
    def start(properties):
        name = test.name("weir")
        store = stores.Directory(test.scratch / f"{name}-store")
        return Weir(test, name, overrides=BASE | tiered.QUICK | store.properties() | (more or {}) | properties, budget=None)
    return start


def create(server, probed, own):
    """The topic and the group of each probe. `own`: the configs to set on them, by the name of the probed config."""
    client = Connection(server.bootstrap)
    for name, effect in probed.items():
        configs = {key: value for key, value in (NEUTRAL | effect.beside).items() if key != SYNONYMS.get(name, name)}
        equal(client.create_topic(name, 1, {key: value for key, value in configs.items() if key in TABLES[TOPIC]}), 0, f"the topic {name}")
        accept(client, GROUP, name, {key: value for key, value in configs.items() if key in TABLES[GROUP]})
    for name, value in own.items():
        accept(client, TOPIC if name in TABLES[TOPIC] else GROUP, name, {name: value})


def begin(server, probed):
    client = Connection(server.bootstrap)
    return {name: effect.probe(Site(server, client, name)) for name, effect in probed.items()}


def await_effects(conditions):
    def are_all_seen():
        for name in [name for name, condition in conditions.items() if condition()]:
            del conditions[name]
        return not conditions
    wait_until(are_all_seen, lambda: f"the effects of {list(conditions)}", 60)


@pytest.mark.seconds(3)
@pytest.mark.parametrize("way", WAYS)
def test_broker_configs_have_their_effect(test, way):
    server = start_with(test, starter(test), way, {name: it.value for name, it in OF_BROKER.items()})
    create(server, OF_BROKER, {})
    await_effects(begin(server, OF_BROKER))
    test.prove(f"{len(OF_BROKER)} broker configs")


@pytest.mark.seconds(3)
@pytest.mark.parametrize("way", WAYS)
def test_limits_and_cordons_have_their_effect(test, way):
    for name, effect in effects.ALONE.items():
        server = start_with(test, starter(test, {"log.cleaner.backoff.ms": effects.HOUR_MS}), way, {name: effect.value})
        create(server, {name: effect} if effect.beside else {}, {})
        await_effects(begin(server, {name: effect}))
        server.stop()
    test.prove(f"{len(effects.ALONE)} broker configs")


@pytest.mark.seconds(3)
@pytest.mark.parametrize("way", [REQUEST, STORED])
def test_topic_and_group_configs_have_their_effect(test, way):
    server, probed = starter(test)({}), effects.TOPIC | effects.GROUP
    create(server, probed, {name: it.value for name, it in probed.items()})
    if way == STORED:
        restart(server)
    await_effects(begin(server, probed))
    test.prove(f"{len(probed)} topic and group configs")


@pytest.mark.seconds(5)
def test_no_probe_sees_an_effect_without_its_config(test):
    test.expect_errors("dead")
    server, probed = starter(test)({}), effects.TOPIC | effects.GROUP | effects.BROKER | effects.ALONE
    del probed["log.cleaner.backoff.ms"]
    create(server, probed, {})
    conditions, deadline = begin(server, probed), time.monotonic() + 2
    while time.monotonic() < deadline:
        equal([name for name, condition in conditions.items() if condition()], [], "effects")
    test.prove(f"{len(probed)} probes")


@pytest.mark.parametrize("way", WAYS)
def test_configs_whose_effect_is_tested_elsewhere_are_in_force(test, way):
    values = {kind: {name: value for name, (value, _) in configs.items()} for kind, configs in ELSEWHERE.items()}
    values[BROKER] |= {"listener.name.plaintext.max.connection.creation.rate": 1000} | ({} if way == FILE else dict.fromkeys(THROTTLES, 1000))
    server = start_with(test, starter(test), way, values[BROKER])
    client = server.wire()
    equal(client.create_topic("1", 1, values[TOPIC]), 0, "CreateTopics")
    accept(client, GROUP, "1", values[GROUP])
    for kind, configs in values.items():
        described = describe(client, kind, 1)
        equal({name: described[name]["value"] for name in configs}, {name: str(value) for name, value in configs.items()}, "the values")
    check(not any(server.said("WARN", name) for name in THROTTLES), server.tail())
    test.prove("DescribeConfigs has the values that the server reads")


@pytest.mark.parametrize("way", WAYS)
def test_configs_without_effect_are_reported(test, way):
    configs = {name if way == FILE or not name.startswith("ssl.") else f"listener.name.ssl.{name}": value
               for name, value in without_effect(BROKER).items()}
    configs |= {"no.such.config": 1, "listener.name.plaintext.num.network.threads": 4}
    configs |= dict.fromkeys(THROTTLES, 1) if way == FILE else {"sasl.enabled.mechanisms": "PLAIN", "sasl.kerberos.service.name": "kafka"}
    server = start_with(test, starter(test), way, configs)
    if way in (REQUEST, STORED):
        equal(server.wire().create_topic("t", 1, without_effect(TOPIC)), 0, "CreateTopics")
        accept(server.wire(), GROUP, "g", without_effect(GROUP))
        configs |= without_effect(TOPIC) | without_effect(GROUP)
    if way == STORED:
        restart(server)
    # A file's setting of a mechanism that is replaced, such as num.io.threads, is only noted.
    level = "" if way == FILE else "WARN"
    equal([name for name in configs if not server.said(level, f'property="{name}"')], [], "configs without a line in the log")
    test.prove(f"{len(configs)} configs")


def test_topics_and_groups_resolve_no_references(test):
    server = starter(test)(PROVIDER)
    client = server.wire()
    equal(client.create_topic("1"), 0, "CreateTopics")
    for kind in (TOPIC, GROUP):
        for name, reference in references(test.scratch / "values", dict.fromkeys(TABLES[kind], 1)).items():
            if name in ("errors.deadletterqueue.topic.name", "streams.rack.aware.assignment.tags"):
                accept(client, kind, 1, {name: reference})
                equal(describe(client, kind, 1)[name]["value"], reference, name)
            else:
                equal(alter(client, kind, 1, {name: reference})[0], INVALID_CONFIG, name)
    test.prove("as in Kafka, a reference is refused or is literal text")


def test_what_would_be_ignored_is_refused(test):
    listeners = Listeners(test.scratch, SSL="SSL", SASL="SASL_PLAINTEXT")
    server = Weir(test, overrides=listeners.properties() | PROVIDER, ports=listeners.ports)
    client = server.wire()
    refused = {name: "x" for name, row in TABLES[BROKER].items() if row.needs_restart or name.startswith("sasl.")}
    refused |= {f"listener.name.ssl.{name}": value for name, value in REFUSED_BY_TLS.items()}
    refused |= dict.fromkeys(THROTTLES, "10MB") | {
        "max.connections.per.ip.overrides": "nonsense", "listener.name.ssl.max.connection.creation.rate": "many",
        "log.local.retention.ms": 1 << 40, "log.remote.copy.lag.ms": 1 << 40, "log.retention.ms": 0, "log.roll.ms": 0, "log.roll.jitter.ms": -1,
        "group.share.assignment.interval.ms": 15_001, "cordoned.log.dirs": "/elsewhere"}
    for name, value in refused.items():
        for configs in ({name: value}, PROVIDER | references(test.scratch / "values", {name: value})):
            error, message = alter(client, BROKER, 1, configs)
            check(error == INVALID_REQUEST and re.sub(r"^listener\.name\.ssl\.", "", name) in message, configs, error, message)
    error, message = alter(Weir(test, "plain").wire(), BROKER, 1, {"principal.builder.class": "com.example.Builder"})
    check(error == INVALID_REQUEST and "Java class" in message, error, message)
    test.prove(f"{len(refused)} configs, as values and as references")


@pytest.mark.parametrize("way", WAYS)
def test_tls_configs_have_their_effect(test, way):
    listeners = Listeners(test.scratch, FILES="SSL", TEXT="SSL")
    renewed, clients = listeners.authority.issue("renewed", "/CN=broker"), Authority(test.scratch, "clients")
    user, suite = clients.issue("user"), "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256"
    text = [" ".join(path.read_text().split("\n")) for path in (renewed.encrypted_key("key-secret"), renewed.certificate, clients.certificate)]
    common = {"ssl.client.auth": "required", "ssl.enabled.protocols": "TLSv1.2", "ssl.cipher.suites": suite}
    own = {"files": {"ssl.keystore.type": "PKCS12", "ssl.keystore.location": renewed.pkcs12(), "ssl.keystore.password": PASSWORD,
                     "ssl.truststore.type": "PKCS12", "ssl.truststore.location": user.pkcs12(), "ssl.truststore.password": PASSWORD},
           "text": {"ssl.keystore.location": "", "ssl.keystore.key": text[0], "ssl.key.password": "key-secret",
                    "ssl.keystore.certificate.chain": text[1], "ssl.truststore.location": "", "ssl.truststore.certificates": text[2]}}
    equal({*common, *own["files"], *own["text"]}, APPLIED_BY_TLS, "the configs")
    configs = {f"listener.name.{listener}.{name}": value for listener, it in own.items() for name, value in (common | it).items()}
    start_with(test, lambda more: Weir(test, overrides=listeners.properties() | more, ports=listeners.ports), way, configs)
    for listener in ("FILES", "TEXT"):
        client = listeners.connect(listener, listeners.context(user))
        client.topics()
        equal(client.socket.getpeercert(True), ssl.PEM_cert_to_DER_cert(renewed.certificate.read_text()), "the certificate")
        equal(client.socket.cipher()[:2], ("ECDHE-ECDSA-CHACHA20-POLY1305", "TLSv1.2"), "the cipher suite")
        with pytest.raises((OSError, Unanswered)):
            listeners.connect(listener).topics()
    test.prove(f"{len(APPLIED_BY_TLS)} configs of TLS listeners")
