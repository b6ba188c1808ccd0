"""The Java consumer on each release of kafka-clients: how it is activated, what it does, and when it gives way to Kafka's own.

WEIR_JAVA names another `java` to run the checks with."""

import fcntl
import hashlib
import os
import subprocess
from pathlib import Path

import pytest

from weirtest import logins
from weirtest.agent import flag as window_flag
from weirtest.brokers import INTEROP, QUICK
from weirtest.certificates import Authority
from weirtest.kit import check, equal
from weirtest.weir import Weir, fill, topic_of

pytestmark = pytest.mark.jvm

SOURCES = Path(__file__).parent / "clients"
JARS = Path(INTEROP) / "java/clients"
AS_IN_KAFKA = "produce,records,longPolls,deserializers,failingOnce,noEarlyCommit,lazyPositions,interruptedClose,callbacks,listenerFailure,threads,metrics"
ALL = AS_IN_KAFKA + ",clusterListener,limits,closingDeserializer,lateFailures,fullHeap,errors,panic"
BROKER = {"num.partitions": 2, "auto.create.topics.enable": "true", "group.initial.rebalance.delay.ms": 0}
REFUSAL = "org.apache.kafka.common.config.ConfigException: buffer.memory is set, but weir's consumer cannot be used: "


@pytest.fixture(scope="session")
def classes(weir_jar):
    """The directories of Checks and of InChildLoader, compiled against release 3.7."""
    sources = sorted(SOURCES.glob("*.java"))
    home = JARS.with_name("checks-" + hashlib.sha256(b"".join(it.read_bytes() for it in sources)).hexdigest()[:12])
    with open(home.with_suffix(".lock"), "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (home / "launcher").exists():
            options = [f"-J{option}" for option in QUICK]
            options += ["--release", "11", "-encoding", "UTF-8"]
            subprocess.run(["javac", *options, "-d", home / "checks", "-cp", JARS / "kafka-clients-3.7.0.jar", *sources], check=True)
            (home / "launcher").mkdir()
            (home / "checks/InChildLoader.class").rename(home / "launcher/InChildLoader.class")
    return home


def class_path(classes, version, *first):
    jars = [JARS / f"{name}.jar" for name in (f"kafka-clients-{version}", "slf4j-api-1.7.36", "slf4j-simple-1.7.36")]
    return ":".join(str(it) for it in (*first, classes / "checks", *jars))


def java(*arguments, level="warn"):
    # With verification, which loads classes that a release may lack. The native library runs on the caller's stack.
    return [os.environ.get("WEIR_JAVA", "java"), *QUICK, "-XX:+BytecodeVerificationRemote", "-Xmx64m", "-Xss256k",
            "-Dorg.slf4j.simpleLogger.logFile=System.out", f"-Dorg.slf4j.simpleLogger.defaultLogLevel={level}", *arguments]


def activated(way, jar, classes, *versions):
    """The arguments of `java` that run Checks."""
    if way == "class-path":
        return ["-cp", class_path(classes, *versions, jar), "Checks"]
    if way == "agent":
        return [f"-javaagent:{jar}", "-cp", class_path(classes, *versions), "Checks"]
    paths = ",".join(class_path(classes, version) for version in versions)
    return [f"-javaagent:{jar}", "-cp", classes / "launcher", "InChildLoader", way, paths]


def broker(test):
    return f"bootstrap.servers={Weir(test, overrides=BROKER).bootstrap}"


def choices(test, *arguments):
    """For each class loader, the consumer without buffer.memory and with it; and the whole output."""
    out = test.run(*arguments)
    return [line.removeprefix("proved: ") for line in out.splitlines() if line.startswith("proved: ")], out


def checks_for(version, checks):
    return checks + ",emptyGroup" * version.startswith("3.") + ",privateFields" * (version < "3.7")


@pytest.mark.parametrize(("version", "way"), [
    ("3.4.0", "agent"), ("3.7.0", "agent"), ("4.4.0", "class-path"),
    *(pytest.param(*case, marks=pytest.mark.full) for case in [
        ("3.5.2", "system"), ("3.6.2", "platform"), ("3.8.1", "class-path"), ("3.9.2", "system"),
        *((version, "agent") for version in ("4.0.0", "4.1.0", "4.2.0", "4.3.1", "4.4.0"))])])
def test_behaves_as_kafkas_consumer(test, weir_jar, classes, version, way):
    checks = checks_for(version, ALL)
    test.driver(*java("-Xcheck:jni", *activated(way, weir_jar, classes, version)), checks, broker(test), timeout=500)
    equal(len(test.proved), len(checks.split(",")), "the checks")


@pytest.mark.full
@pytest.mark.parametrize("version", ["3.4.0", "3.7.0", "4.4.0"])
def test_the_checks_hold_for_kafkas_consumer(test, classes, version):
    # Kafka 3.4 reports the cluster id only to deserializers that were passed to the constructor.
    checks = checks_for(version, AS_IN_KAFKA if version == "3.4.0" else f"{AS_IN_KAFKA},clusterListener")
    test.driver(*java("-cp", class_path(classes, version), "Checks"), checks, broker(test), timeout=500)


@pytest.mark.parametrize("consumer", ["weir", pytest.param("stock", marks=pytest.mark.full)])
def test_the_consumer_group_protocol(test, weir_jar, classes, consumer):
    agent = [f"-javaagent:{weir_jar}"] * (consumer == "weir")
    test.driver(*java(*agent, "-cp", class_path(classes, "4.4.0"), "Checks"), "produce,lazyPositions,additions" + ",listenerFailure" * len(agent),
                broker(test), "group.protocol=consumer", timeout=500)


@pytest.mark.parametrize("checks", [pytest.param("churn,tooLarge,fullCommitQueue,lenientSettings,tlsRules", id="some"),
                                    pytest.param("manyTopics", marks=pytest.mark.full)])
def test_limits_and_refusals(test, weir_jar, classes, checks):
    test.driver(*java(*activated("system", weir_jar, classes, "4.4.0")), f"produce,{checks}", broker(test), timeout=500)


@pytest.mark.parametrize("consumer", ["weir", pytest.param("stock", marks=pytest.mark.full)])
def test_default_memory_and_the_limit_of_the_process(test, weir_jar, classes, consumer):
    server = Weir(test, overrides=BROKER)
    topic = topic_of(test, server)
    fill(server, topic, 1200, size=10_000, **{"batch.num.messages": 1})
    agent, checks = [f"-javaagent:{weir_jar}"] * (consumer == "weir"), "pollSizes" + ",defaultMemory,leaks,processLimit" * (consumer == "weir")
    test.driver(*java(*agent, "-cp", class_path(classes, "4.4.0"), "MemoryChecks"), checks, server.bootstrap, topic, timeout=500)
    equal(len(test.proved), len(checks.split(",")), "the checks")


def secured(test, broker_properties, mechanism, **options):
    """The arguments for Checks: SASL over mutual TLS."""
    authority = Authority(test.scratch)
    setup = logins.Secured(test, identity=authority.issue("broker"))
    setup.properties |= {"listener.name.sasl.ssl.client.auth": "required", "listener.name.sasl.sasl.enabled.mechanisms": mechanism}
    setup.weir(BROKER | broker_properties)
    properties = {"bootstrap.servers": setup.address, "security.protocol": "sasl_ssl", **authority.properties(),
                  "ssl.keystore.type": "PKCS12", "ssl.keystore.location": authority.issue("client").pkcs12(logins.CANARY),
                  "ssl.keystore.password": logins.CANARY, "sasl.mechanism": mechanism, "sasl.jaas.config": logins.jaas(mechanism, **options)}
    return [f"{name}={value}" for name, value in properties.items()]


def test_a_password_over_mutual_tls(test, weir_jar, classes):
    arguments = secured(test, {}, "PLAIN", username="alice", password=logins.PASSWORD)
    out = test.run(*java(*activated("agent", weir_jar, classes, "3.9.2"), level="debug"), "produce,limits", *arguments, timeout=500)
    check("proved: buffer.memory sizes the pool" in out and "DEBUG org.apache.kafka.clients.consumer.WeirConsumer" in out, out[-3000:])
    check(logins.CANARY not in out and "PRIVATE KEY" not in out, "the log has a secret")
    test.prove("a consumer logs in with a client certificate and a password, and its debug log has neither")


def test_kerberos(test, weir_jar, classes):
    realm = logins.Realm(test)
    setup = logins.Secured(test, realm=realm)
    setup.weir(BROKER)
    arguments = setup.client("GSSAPI").read_text().splitlines()
    test.driver(*java(f"-Djava.security.krb5.conf={realm.conf}", *activated("agent", weir_jar, classes, "4.4.0")), "produce,limits,callbacks",
                *arguments, timeout=500)


@pytest.mark.full
@pytest.mark.alone
def test_tokens_are_renewed_while_the_application_is_busy(test, weir_jar, classes):
    server = {"listener.name.sasl.oauthbearer.sasl.jaas.config": logins.jaas("OAUTHBEARER", unsecuredLoginStringClaim_sub="broker"),
              "connections.max.reauth.ms": 3000, **logins.UNSECURED_SASL}
    arguments = secured(test, server, "OAUTHBEARER")
    test.driver(*java(*activated("agent", weir_jar, classes, "4.4.0")), "produce,busyWithTokens", *arguments, "buffer.memory=16777216",
                "sasl.login.callback.handler.class=Checks$Tokens", "sasl.login.refresh.window.factor=0.5", timeout=500)


@pytest.mark.parametrize("parent", ["system", "platform"])
def test_two_releases_in_child_loaders(test, weir_jar, classes, parent):
    seen, out = choices(test, *java(*activated(parent, weir_jar, classes, "3.8.1", "4.4.0"), level="info"), "choice", "security.protocol=SSL")
    equal(seen, ["weir, then weir"] * 2, "the consumers")
    check("Using weir's consumer with buffer.memory=16777216" in out, out)
    test.prove(f"the agent reaches two releases in loaders below the {parent} class loader, with the JVM's trust store")


@pytest.mark.parametrize(("way", "version"), [("class-path", "3.7.0"), ("system", "4.4.0")])
def test_a_plug_in_that_needs_kafkas_consumer(test, weir_jar, classes, way, version):
    plug_in = ["security.protocol=SSL", "ssl.engine.factory.class=Checks$Engines"]
    falls_back(test, "ssl.engine.factory.class", *java(*activated(way, weir_jar, classes, version)), "choice", *plug_in)


def test_the_fallback_keeps_private_fields_and_ignores_a_producers_memory(test, weir_jar, classes):
    arguments = java(f"-Dweir.tmpdir={test.scratch / 'missing'}", *activated("platform", weir_jar, classes, "3.4.0"))
    out = test.run(*arguments, "produce,records,privateFields,producersMemory", broker(test), timeout=500)
    check(out.count("proved: ") == 4 and "Using Kafka's own consumer" in out, out)
    test.prove("Kafka's own consumer of release 3.4.0 works behind the changed KafkaConsumer, also with a producer's buffer.memory")


def test_both_agents_in_one_jvm(test, weir_jar, classes):
    test.driver(*java(window_flag("window=64KiB"), f"-javaagent:{weir_jar}", "-cp", class_path(classes, "4.4.0"), "Checks"),
                "produce,listenerFailure", broker(test), timeout=500)


def test_a_release_that_is_too_old(test, weir_jar, classes):
    falls_back(test, "kafka-clients 3.3.2 is not supported", *java(*activated("agent", weir_jar, classes, "3.3.2")), "choice")


def test_a_release_that_is_too_new(test, weir_jar, classes):
    (test.scratch / "kafka").mkdir()
    (test.scratch / "kafka/kafka-version.properties").write_text("version=4.5.0\n")
    path = class_path(classes, "4.4.0", weir_jar, test.scratch)
    falls_back(test, "kafka-clients 4.5.0 is not supported", *java("-cp", path, "Checks"), "choice")


def test_a_library_that_cannot_be_loaded(test, weir_jar, classes):
    arguments = java(f"-Dweir.tmpdir={test.scratch / 'missing'}", *activated("agent", weir_jar, classes, "3.9.2"))
    falls_back(test, "cannot load the native library", *arguments, "choice")


def falls_back(test, reason, *arguments, refusal=REFUSAL):
    (seen,), out = choices(test, *arguments)
    check(seen.startswith("stock, then " + refusal) and reason in seen, seen)
    check(any("WARN" in line and "Using Kafka's own consumer" in line and reason in line for line in out.splitlines()), out)
    test.prove(f"{reason}: a warning and Kafka's consumer, or an error if buffer.memory is set")
