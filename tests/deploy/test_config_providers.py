"""Config providers that run in a child JVM: one of our own, which can misbehave, and Strimzi's against a real API server."""

import json
import os
import re
import shutil
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from configs.test_providers import CANARY, CHAIN, KEY, check_secrecy, serves
from configs.ways import BROKER, DIRECTORY_PROVIDER, INVALID_REQUEST, PROVIDER, TOPIC, accept, alter, describe, restart
from deploy.test_cgroup import page, plan
from install.program import contains, run
from weirtest import brokers, jvm, wire
from weirtest.cgroups import memory_group
from weirtest.cluster import WEIR, Cluster
from weirtest.encrypted import Listeners
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.kubernetes import ApiServer
from weirtest.weir import Weir

pytestmark = pytest.mark.jvm

HOME = brokers.INTEROP / "providers"
RETENTION, REFERENCE = "log.retention.ms", "${vault:limits:retention}"
MIB, MESSAGE_TOO_LARGE = 1 << 20, 10


class Vault:
    """The files behind provider/Vault.java. `declared` has the properties that declare it."""

    def __init__(self, test):
        check((HOME / "classes").exists(), "the provider is missing: run tests/deploy/setup_providers.sh")
        os.environ["CLASSPATH"] = str(HOME / "classes")
        self.root = test.scratch / "vault"
        self.declared = {"config.providers": "vault", "config.providers.vault.class": "weirtest.Vault",
                         "config.providers.vault.param.root": self.root}
        self.properties = self.declared | {"kafka.libs": jvm.libs("4.4.0"), "config.providers.vault.param.password": f"{CANARY}-password"}
        self.put({"fault": "", "calls": "", "limits/retention": 1000})

    def put(self, files):
        for name, text in files.items():
            (self.root / name).parent.mkdir(parents=True, exist_ok=True)
            (self.root / name).write_text(str(text))

    def take_calls(self):
        calls = (self.root / "calls").read_text().splitlines()
        self.put({"calls": ""})
        return calls

    def wait_for_get(self):
        wait_until(lambda: "get " in (self.root / "calls").read_text(), "a call of get")


def retention(server, node_id=1):
    return describe(server.wire(), BROKER, node_id)[RETENTION]["value"]


@pytest.mark.seconds(8)
def test_a_file_is_resolved_with_kafkas_calls(test):
    vault = Vault(test)
    long_value = "é" * 20_000 + CANARY
    vault.put({"limits/partitions": 7, "limits/long": long_value, "bare": CANARY, "fault": "litter", "libs": jvm.libs("3.9.2")})
    os.environ["KAFKA_NUM_IO_THREADS"] = "3"
    server = Weir(test, overrides=vault.properties | {
        "config.providers": "vault,dir", "config.providers.dir.class": DIRECTORY_PROVIDER, "kafka.libs": f"${{dir:{vault.root}:libs}}",
        "config.providers.vault.param.raw": f"${{dir:{vault.root}:fault}}", "config.providers.vault.param.": "nameless",
        "num.partitions": "${vault:limits:partitions}", RETENTION: REFERENCE, "log.roll.ms": REFERENCE + "0",
        "ssl.key.password": "${vault:bare}", "ssl.keystore.password": "${vault:limits:long}"})
    parameters = f"{{password={CANARY}-password, raw=${{dir:{vault.root}:fault}}, root={vault.root}}}"
    equal(vault.take_calls(), [f"configure {parameters}", "get  [bare]", "get limits [long, partitions, retention]", "close"], "the calls")
    described = describe(server.wire(), BROKER, 1)
    equal([described[it]["value"] for it in ("num.partitions", RETENTION, "log.roll.ms")], ["7", "1000", "10000"], "the values")
    equal(jvm.children(server.pid), [], "the JVMs")
    jvm.wait_gone([int((vault.root / "pid").read_text())])
    check(not Path((vault.root / "litter").read_text()).parent.exists(), "the provider's temporary directory is left")
    check_secrecy(server, described)

    server.stop()
    vault.put({"fault": ""})
    file = server.dir / "server.properties"
    planned = json.loads(run(test, "plan", file, "--format", "json").stdout)
    equal([(it["name"], it["bytes"]) for it in planned["children"]], [("config_providers", 288 * MIB)], "the children in the plan")
    for override, words in [
        ("broker.rack=${vault:limits:absent}", 'cannot resolve broker.rack: weirtest.Vault has no value for the key "absent"'),
        ("config.providers.vault.class=example.Absent", "example.Absent is neither in kafka.libs nor on the CLASSPATH"),
        ("config.providers.vault.class=java.lang.String", "java.lang.String does not implement"),
        ("kafka.jvm.options=-XX:+NoSuchOption", "NoSuchOption"),
        (f"kafka.libs={vault.root}", "a JVM with Kafka's jars is needed to run weirtest.Vault"),
    ]:
        said = " ".join(run(test, "plan", "--takeover", file, "--override", override, code=3).stdout.split())
        contains(said, words)
        check_secrecy(server, said)
    test.prove("one JVM configures, asks once for each path and closes; its output, threads, processes and files leave no trace")


@pytest.mark.seconds(15)
def test_a_provider_that_fails_changes_nothing(test):
    vault = Vault(test)
    server = Weir(test, overrides=vault.properties)
    vault.put({"limits/retention": 2000})
    configs = vault.declared | {RETENTION: REFERENCE}
    accept(server.wire(), BROKER, 1, configs)
    equal(retention(server), "2000", "the retention")
    vault.put({"limits/retention": CANARY})
    for fault, words in [("throw", "the vault refuses [hidden]"), ("exit", "exit status: 7, while it ran weirtest.Vault"),
                         ("fill", "raise kafka.provider.heap.bytes"), ("large", "more than 1048576 bytes"), ("", "not a number")]:
        vault.put({"fault": fault})
        error, message = alter(server.wire(), BROKER, 1, {RETENTION: REFERENCE})
        check(error == INVALID_REQUEST and words in message, fault, error, message)
        check_secrecy(server, message)
        equal((retention(server), jvm.children(server.pid)), ("2000", []), "the retention and the JVMs")
    vault.put({"fault": "throw"})
    accept(server.wire(), BROKER, 1, {"log.roll.ms": 5000})
    check(retention(server) == "2000" and server.said("WARN", "keeping the previous value", "the vault refuses"), server.tail())
    server.stop()
    test.expect_errors("cannot resolve the dynamic config")
    contains(server.start_fails(), f"cannot resolve the dynamic config {RETENTION}", "the vault refuses")
    vault.put({"fault": "", "limits/retention": 3000})
    server.start()
    equal(retention(server), "3000", "the retention from the stored reference")
    check_secrecy(server)
    test.prove("an exception, an exit, a full heap, a huge value and an invalid one are refused by name, and the old value stays")


@pytest.mark.seconds(10)
def test_a_provider_that_hangs_stalls_no_client_and_dies_with_weir(test):
    vault, temporary = Vault(test), test.scratch / "tmp"
    temporary.mkdir()
    os.environ["TMPDIR"] = str(temporary)
    server = Weir(test, overrides=vault.properties)
    configs = vault.declared | {RETENTION: REFERENCE}
    vault.put({"fault": "hang"})
    for _ in range(2):
        vault.take_calls()
        with ThreadPoolExecutor(1) as thread:
            altering = thread.submit(alter, server.wire(), BROKER, 1, configs)
            vault.wait_for_get()
            (child,) = jvm.children(server.pid)
            for name in ("cmdline", "environ"):
                check(CANARY.encode() not in Path(f"/proc/{child}/{name}").read_bytes(), f"a secret is in the child's {name}")
            check(retention(server) != "1000" and server.health() == 200 and not altering.done(), "the server does not respond meanwhile")
            # A stopped child cannot notice the end of its socket.
            os.kill(child, signal.SIGSTOP)
            server.kill()
        jvm.wait_gone([child])
        equal([list(it.iterdir()) for it in temporary.iterdir()], [[]], "what kill -9 leaves")
        server.start()
        equal(list(temporary.iterdir()), [], "the directories after the next JVM")
    options = ("--override", f"{RETENTION}={REFERENCE}", "--override", "kafka.provider.timeout.ms=2000")
    contains(run(test, "plan", server.dir / "server.properties", *options, code=1).stderr, "within 2000 ms (kafka.provider.timeout.ms)")
    test.prove("clients are served while a provider hangs; it has a timeout; kill -9 leaves one directory, which the next JVM deletes")


def check_metadata_changes(server, create, alter_topic):
    """A new topic takes records, and its configs change."""
    create("new")
    equal(server.wire().produce("new", 0, wire.batch([b"a"])), (0, 0), "Produce to a new topic")
    alter_topic("new", {"max.message.bytes": 100})
    wait_until(lambda: server.wire().produce("new", 0, wire.batch([b"a" * 200]))[0] == MESSAGE_TOO_LARGE, "the topic's config applies")


@pytest.mark.seconds(11)
def test_a_provider_that_hangs_delays_neither_other_metadata_nor_the_shutdown(test):
    vault = Vault(test)
    prompt_retention = {"log.retention.check.interval.ms": 100, "log.initial.task.delay.ms": 0}
    server = Weir(test, overrides=vault.properties | prompt_retention | {"kafka.provider.timeout.ms": 20 * WAIT * 1000})
    vault.put({"limits/retention": 2000})
    accept(server.wire(), BROKER, 1, vault.declared | {RETENTION: REFERENCE})
    # A request runs the provider twice: to validate the change, and to apply it. A pipe holds each call until it is written.
    value = vault.root / "limits/retention"
    value.unlink()
    os.mkfifo(value)
    with ThreadPoolExecutor(1) as thread:
        altering = thread.submit(alter, server.wire(), BROKER, 1, {"log.roll.ms": 5000})
        for topic in ("validating", "applying"):
            with open(value, "w") as pipe:
                vault.take_calls()
                equal(server.wire().create_topic(topic, config={"retention.ms": "-1"}), 0, f"CreateTopics while {topic}")
                if topic == "applying":
                    check_metadata_changes(server, server.wire().create_topic, lambda *it: accept(server.wire(), TOPIC, *it))
                    equal(server.wire().create_topic("short", config={"retention.ms": "1"}), 0, "CreateTopics")
                    equal(server.wire().produce("short", 0, wire.batch([b"a"])), (0, 0), "Produce")
                    time.sleep(1.5)
                    equal(server.wire().offset_for("short", 0, -2), (0, 0), "the log start while the broker's configs are outdated")
                check(not altering.done() and retention(server) == "2000", "the change has not waited for its provider")
                pipe.write("3000")
            wait_until(lambda: "close" in (vault.root / "calls").read_text(), "the provider has returned")
        equal((altering.result(WAIT), retention(server)), ((0, None), "3000"), "the response, and the retention once it has arrived")
        wait_until(lambda: server.wire().offset_for("short", 0, -2) == (0, 1), "retention resumes")

        vault.take_calls()
        thread.submit(alter, server.wire(), BROKER, 1, {"log.roll.ms": 6000})
        vault.wait_for_get()
        children = jvm.children(server.pid)
        equal(server.stop(WAIT), 0, "the exit code")
    jvm.wait_gone(children)
    test.prove("topics are created and configured while a provider holds up a broker's config, and SIGTERM does not wait for it")


@pytest.mark.full
@pytest.mark.seconds(20)
def test_a_member_follows_the_metadata_while_its_provider_hangs(test):
    vault = Vault(test)
    settings = {"kafka.provider.timeout.ms": 20 * WAIT * 1000, RETENTION: 100, "log.retention.check.interval.ms": 100, "log.initial.task.delay.ms": 0}
    with Cluster(test, [WEIR], properties=vault.properties | settings) as cluster:
        node, value = cluster[1], vault.root / "limits/forever"
        kept = cluster.create_topic([[1]], {"retention.ms": -1})
        equal(node.wire().produce(kept, 0, wire.batch([b"a"])), (0, 0), "Produce")
        os.mkfifo(value)
        cluster.alter(1, {RETENTION: "${vault:limits:forever}"}, kind=BROKER)
        with open(value, "w") as pipe:
            cluster.alter(kept, {"retention.ms": None})
            check_metadata_changes(node, lambda name: cluster.create_topic([[1]], {"retention.ms": -1}, name), cluster.alter)
            time.sleep(2)
            equal(node.wire().offset_for(kept, 0, -2), (0, 0), "the log start of a topic that would fall back to the broker's old retention")
            pipe.write("-1")
        wait_until(lambda: retention(node) == "-1", "the broker's retention changes")
        equal(node.wire().offset_for(kept, 0, -2), (0, 0), "the log start afterwards")
    test.prove("a member opens new partitions while a provider hangs, and retention deletes nothing until the broker's value is known")


@pytest.mark.root
@pytest.mark.seconds(8)
def test_a_provider_of_the_file_is_in_the_plan(test):
    with memory_group(600 * MIB) as group:
        server = Weir(test, budget=None, prefix=group.prefix, overrides=Vault(test).properties)
        file, memory = server.dir / "server.properties", page(server, "/memory")
        planned = memory["limit"] / MIB, memory["container"]["planned"] / MIB
        equal((planned, plan(group.prefix, file)[:2]), ((156, 600),) * 2, "the plan of the server and of weir plan")
        budget = json.loads(run(test, "plan", "--takeover", file, "--format", "json").stdout)["budget"]
        equal(budget["container_bytes"], 2 * budget["recommended_bytes"] + 288 * MIB, "the limit that the takeover check recommends")
        equal(server.stop(), 0, "the exit code")
    test.prove("the provider's JVM counts, and startup lowers the default budget for it")


def test_only_a_class_that_cannot_be_used_prevents_a_restart(test):
    vault = Vault(test)
    server = Weir(test, overrides=vault.properties)
    accept(server.wire(), BROKER, 1, vault.declared | {RETENTION: REFERENCE})
    server.stop()
    plugin = ["remote.log.storage.system.enable=true", "remote.log.storage.manager.class.name=weirtest.Storag", "memory.budget.bytes=256MiB"]

    def refuse(code, words, properties, **variables):
        done = subprocess.run([brokers.BINARY, "server", server.dir / "server.properties", "--config-error-exit-code=78",
                               *(f"--override={it}" for it in properties)], capture_output=True, text=True, timeout=2 * WAIT, check=False,
                              env=os.environ | variables)
        check(done.returncode == code and words in done.stderr.rpartition("weir: ")[2], properties, done.returncode, done.stderr[-2000:])
    refuse(78, "weirtest.Valut is neither", ["config.providers.vault.class=weirtest.Valut"])
    refuse(78, "does not implement", ["config.providers.vault.class=java.lang.String"])
    refuse(78, "class is not set", ["config.providers=vault,valut"])
    refuse(78, "not in config.providers", ["broker.rack=${valut:rack}"])
    refuse(78, "a JVM with Kafka's jars is needed", [f"kafka.libs={vault.root}"])
    refuse(1, "which cannot be read", ["kafka.libs=missing"])
    refuse(78, "kafka.provider.timeout.ms", ["kafka.provider.timeout.ms=soon"])
    refuse(78, f"the dynamic config {RETENTION}", ["config.providers="], CLASSPATH="")
    refuse(78, "weirtest.Storag", plugin)
    vault.put({"fault": "throw"})
    refuse(1, "the vault refuses", ["broker.rack=${vault:limits:retention}"])
    refuse(1, f"the dynamic config {RETENTION}", [])
    test.prove("a mistyped provider or plug-in has the exit code of a wrong configuration; a provider whose server refuses has 1")


def test_the_sizes_of_a_child_do_not_depend_on_the_memory_that_it_sees(test):
    vault, java = Vault(test), test.scratch / "home/bin/java"
    java.parent.mkdir(parents=True)
    # It prints the flags of the child's command line on a small and on a large machine. All children get their options from the same code.
    java.write_text(f"""#!/bin/bash
        while [ "$1" != -cp ]; do options+=("$1"); shift; done
        for size in 256m 512g; do {shutil.which("java")} -XX:MaxRAM=$size "${{options[@]}}" -XX:+PrintFlagsFinal -version >{test.scratch}/$size; done""")
    java.chmod(0o755)
    run(test, "plan", *(f"--override={name}={value}" for name, value in vault.properties.items()), code=1,
        env={"JAVA_HOME": str(java.parents[1]), "JAVA_TOOL_OPTIONS": "-XX:MaxRAMPercentage=75 -XX:InitialRAMPercentage=50"})
    small, large = (dict(re.findall(r"^ *\S+ (\w+) +:?= (\S*)", (test.scratch / it).read_text(), re.MULTILINE)) for it in ("256m", "512g"))
    # The address of the shared classes is random.
    equal({name for name in small if small[name] != large[name]} - {"SharedBaseAddress"}, {"MaxRAM"}, "the flags that differ")
    equal([int(large[it]) // MIB for it in ("InitialHeapSize", "MaxHeapSize", "MaxDirectMemorySize")], [16, 64, 32], "the sizes")
    test.prove("a child that does not see its cgroup's limit has the same heap, collector and other flags")


def test_a_request_cannot_declare_a_class(test):
    vault = Vault(test)
    server = Weir(test, overrides={"kafka.libs": jvm.libs("4.4.0"), **PROVIDER})
    error, message = alter(server.wire(), BROKER, 1, vault.declared | {RETENTION: REFERENCE})
    check(error == INVALID_REQUEST and "Cannot declare" in message, error, message)
    equal((vault.take_calls(), server.said("JVM has finished")), ([], False), "the calls, and whether a JVM ran")
    equal(json.loads(run(test, "plan", server.dir / "server.properties", "--format", "json").stdout)["children"], [], "the children in the plan")
    test.prove("the request is refused before a JVM starts, and built-in providers need none")


@pytest.mark.full
@pytest.mark.seconds(20)
def test_the_other_commands_use_a_provider_that_never_closes(test):
    vault = Vault(test)
    server = Weir(test, overrides=vault.properties | {RETENTION: REFERENCE})
    vault.put({"fault": "hang in close", "servers": server.bootstrap})
    client = test.scratch / "client.properties"
    client.write_text("".join(f"{name}={value}\n" for name, value in (vault.declared | {"client.id": "${vault:servers}"}).items()))
    vault.take_calls()
    run(test, "topic", "--list", "-b", server.bootstrap, "--command-config", client, env={"KAFKA_HOME": str(jvm.libs("4.4.0").parent)})
    equal(vault.take_calls()[1:], ["get  [servers]", "close"], "the calls")
    server.stop()
    run(test, "plan", "--takeover", server.dir / "server.properties")
    test.prove("a client's file and the takeover check get their values although close never returns")


@pytest.mark.full
@pytest.mark.seconds(60)
def test_combined_nodes_follow_references_from_the_controller(test):
    vault = Vault(test)
    with Cluster(test, [WEIR] * 3, controllers=0, properties=vault.declared | {"log.roll.ms": REFERENCE},
                 controller_properties={"broker.session.timeout.ms": 9000}) as cluster:
        for value in ("2000", "3000"):
            vault.put({"limits/retention": value})
            accept(cluster[1].wire(), BROKER, "", vault.declared | {RETENTION: REFERENCE})
            wait_until(lambda value=value: all(retention(it, it.id) == value for it in cluster.brokers.values()), f"the retention {value}")
        vault.put({"limits/retention": 4000})
        accept(cluster[2].wire(), BROKER, 2, {"log.roll.ms": 5000})
        wait_until(lambda: retention(cluster[2], 2) == "4000", "broker 2 reads its references again")
        cluster.wait_serving(cluster.create_topic([[1, 2, 3]]))
        equal([retention(cluster[it], it) for it in (1, 3)], ["3000"] * 2, "the retention of the brokers whose configs were not set")
        restart(cluster[3])
        equal(retention(cluster[3], 3), "4000", "the retention after a restart")
        check(not any("Error updating" in it.log.read_text() for it in cluster.brokers.values()), "a controller has not applied a config")

        vault.put({"fault": "hang", "calls": ""})
        with ThreadPoolExecutor(20) as threads:
            altering = [threads.submit(alter, cluster[1].wire(), BROKER, 1, {"log.roll.ms": 6000}) for _ in range(20)]
            vault.wait_for_get()
            cluster.wait_serving(cluster.create_topic([[1, 2, 3]]))
            equal((len(cluster[1].children()), len(vault.take_calls())), (2, 2), "the JVMs of broker 1, and the calls of its provider")
            cluster[1].kill()
        check(all(it.exception() for it in altering), "a request was answered")
    test.prove("each broker resolves the records that concern it; 20 requests share one JVM at a time, and stall no topic")


@pytest.mark.seconds(25)
def test_strimzis_provider_reads_and_rotates_keys_from_a_secret(test):
    check((HOME / "strimzi").exists(), "Strimzi's provider is missing: run tests/deploy/setup_providers.sh")
    listeners = Listeners(test.scratch, SSL="SSL")
    with ApiServer(test.scratch) as api:
        namespace = api.namespace("streams")
        api.service_account(namespace, "kafka", [{"apiGroups": [""], "resources": ["secrets"], "resourceNames": ["node", "ca"], "verbs": ["get"]}])
        os.environ |= {"CLASSPATH": f"{HOME}/strimzi/*", "KAFKA_HOME": str(jvm.libs("4.4.0").parent), "STRIMZI_ZONE": "zone-a",
                       "KUBECONFIG": str(api.write_kubeconfig("kafka", api.token(namespace, "kafka"), namespace))}

        def renew(number):
            identity = listeners.authority.issue(f"broker-{number}", "/CN=broker")
            api.secret(namespace, "node", {"node.key": identity.key.read_text(), "node.crt": identity.certificate.read_text()})
            return identity
        identity = renew(0)
        api.secret(namespace, "ca", {"ca.crt": listeners.authority.certificate.read_text(), "ca.password": CANARY})
        keys = {KEY: "${strimzisecrets:streams/node:node.key}", CHAIN: "${strimzisecrets:streams/node:node.crt}"}
        server = Weir(test, ports=listeners.ports, overrides={it: value for it, value in listeners.properties().items() if it[:4] != "ssl."} | keys | {
            "config.providers": "strimzienv,strimzisecrets,strimzidir", "config.providers.strimzidir.class": DIRECTORY_PROVIDER,
            "config.providers.strimzienv.class": "org.apache.kafka.common.config.provider.EnvVarConfigProvider",
            "config.providers.strimzienv.param.allowlist.pattern": ".*", "broker.rack": "${strimzienv:STRIMZI_ZONE}",
            "config.providers.strimzisecrets.class": "io.strimzi.kafka.KubernetesSecretConfigProvider",
            "listener.name.ssl.ssl.keystore.type": "PEM", "listener.name.ssl.ssl.truststore.type": "PEM",
            "listener.name.ssl.ssl.truststore.certificates": "${strimzisecrets:streams/ca:*.crt}"})
        check(serves(listeners, identity), "the Secret's certificate is not served")
        for number in range(1, 3):
            identity = renew(number)
            accept(server.wire(), BROKER, 1, keys)
            check(serves(listeners, identity), f"rotation {number} has no effect")
        error, message = alter(server.wire(), BROKER, 1, {KEY: "${strimzisecrets:streams/other:node.key}"})
        check(error == INVALID_REQUEST and "Failed to retrieve Secret other" in message and serves(listeners, identity), error, message)
        check_secrecy(server, message, describe(server.wire(), BROKER, 1))
    test.prove("a file like Strimzi's starts weir; setting the same references again rotates the key; a Secret that RBAC forbids is refused")
