"""The Helm chart's pods, made by Kubernetes' StatefulSet controller and run by podman."""

import contextlib
import json
import socket
import ssl
import subprocess

import pytest
from confluent_kafka import Consumer, KafkaError, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic

from deploy.chart import CHART, arguments, domain
from weirtest import brokers, history, wire
from weirtest.certificates import Authority
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.load import PRODUCER, IdempotentProducer
from weirtest.podman import Podman, image
from weirtest.pods import Pods

pytestmark = [pytest.mark.root, pytest.mark.external]

NAMESPACE, MIB, PARTITIONS = "kafka", 1 << 20, 6
BOOTSTRAP = f"weir.{NAMESPACE}.svc.cluster.local"
PASSWORDS = {"alice.b-c": "hunter2 \"é\\n ${env:HOME} $(id) & ;'", "weir-node": "node\\\"${a:b}é-hunter2\n"}
# Three JVMs share the cores with other tests, so their quorum gets longer timeouts than Kafka's 2 s.
BUSY_MACHINE = {"kafka.jvm.options": " ".join(brokers.QUICK), "controller.quorum.fetch.timeout.ms": 20_000,
                "controller.quorum.request.timeout.ms": 15_000, "controller.quorum.election.timeout.ms": 8000, "broker.session.timeout.ms": 30_000}
TEXT = " é😀 \\t\t{{ .Values }} $(POD_NAME)\nlog.dirs=/tmp #"


class Release:
    """The chart in a restricted namespace, with Secrets as cert-manager and kubectl make them."""

    def __init__(self, test, pods, chart=CHART, **values):
        self.test, self.pods, self.api, self.authority = test, pods, pods.api, Authority(test.scratch)
        self.values = {"tls": {"secretName": "tls"}, "sasl": {"secretName": "users"}, "minReadySeconds": 0, **values}
        self.bootstrap = f"{BOOTSTRAP}:9092"
        self.client = {"security.protocol": "SASL_SSL", "ssl.ca.location": str(self.authority.certificate), "sasl.mechanism": "PLAIN",
                       "sasl.username": "alice.b-c", "sasl.password": PASSWORDS["alice.b-c"]}
        self.api.namespace(NAMESPACE, "restricted")
        self.api.secret(NAMESPACE, "users", PASSWORDS)
        self.identity = self.renew_certificate()
        self.helm("install", chart)
        pods.enter()

    def helm(self, verb, chart=CHART, **changes):
        self.values |= changes
        self.api.helm(*arguments(self.test, verb, NAMESPACE, self.values, chart=chart))

        def is_observed():
            found = self.api.get("StatefulSet", NAMESPACE, "weir", "apps/v1")
            return found["status"].get("observedGeneration") == found["metadata"]["generation"]
        wait_until(is_observed, "the controller sees the new revision", pause=0.25)

    def renew_certificate(self):
        identity = self.authority.issue(self.test.name("weir"), "/CN=weir", f"DNS:{BOOTSTRAP},DNS:*.{domain(NAMESPACE)},DNS:*.{NAMESPACE}.svc")
        key = subprocess.run(["openssl", "pkey", "-traditional", "-in", identity.key], capture_output=True, check=True).stdout
        self.api.secret(NAMESPACE, "tls", {"tls.key": key, "tls.crt": identity.certificate.read_text(),
                                           "ca.crt": self.authority.certificate.read_text()})
        return identity

    def connect(self, node_id, port, identity=None):
        context, host = ssl.create_default_context(cafile=self.authority.certificate), f"weir-{node_id}.{domain(NAMESPACE)}"
        if identity:
            context.load_cert_chain(identity.certificate, identity.key)
        return context.wrap_socket(socket.create_connection((host, port), WAIT), server_hostname=host)

    def check_renewal(self, node_ids, ports):
        self.identity = self.renew_certificate()
        expected = ssl.PEM_cert_to_DER_cert(self.identity.certificate.read_text())

        def is_served(node_id, port):
            with self.connect(node_id, port) as connection:
                return connection.getpeercert(True) == expected
        wait_until(lambda: all(is_served(node_id, port) for node_id in node_ids for port in ports), "the renewed certificate", pause=2)

    def admin(self, **changes):
        return AdminClient({"bootstrap.servers": self.bootstrap, **self.client, **changes})

    def check_login_fails(self, **changes):
        errors = []
        client = self.admin(error_cb=errors.append, log_level=0, **changes)
        wait_until(lambda: client.poll(0.1) and any(it.code() == KafkaError._AUTHENTICATION for it in errors), f"a refused login with {changes}")

    def start_load(self, admin, copies):
        admin.create_topics([NewTopic("load", PARTITIONS, copies)])["load"].result(WAIT)
        return IdempotentProducer(self, "load", PARTITIONS, pause=0.05, config={**PRODUCER, **self.client, "log_level": 0}).start()

    def verify(self, producer):
        producer.stop()
        consumer = Consumer({"bootstrap.servers": self.bootstrap, **self.client, "group.id": "none", "enable.partition.eof": True,
                             "enable.auto.commit": False})
        consumer.assign([TopicPartition("load", index, 0) for index in range(PARTITIONS)])
        log, ended = {}, set()

        def has_read_all():
            for message in consumer.consume(1000, 0.1):
                if message.error():
                    equal(message.error().code(), KafkaError._PARTITION_EOF, "the consumer's error")
                    ended.add(message.partition())
                else:
                    log[message.partition(), message.offset()] = message.value()
            return len(ended) == PARTITIONS
        wait_until(has_read_all, "the end of the topic", pause=0)
        history.expect_exactly(producer.sent, log, "the producer")
        return len(log)

    def check_no_secret_shows(self):
        running = [pod for pod in self.pods.all if pod.exit_code is None]
        places = [*(pod.logs() for pod in self.pods.all), *(pod.exec("sh", "-c", "cat /proc/[0-9]*/cmdline").stdout for pod in running),
                  *(json.dumps(self.api.get(kind, NAMESPACE)) for kind in ("Pod", "ConfigMap"))]
        check(all(places) and not any("hunter2" in it or "PRIVATE KEY" in it for it in places), "a secret shows")


@contextlib.contextmanager
def installed(test, **values):
    with Podman(test) as podman, Pods(test, podman, controllers=["statefulset"]) as pods:
        yield Release(test, pods, **values)


def budget_mib(pod):
    return json.loads(pod.get(9404, "/memory")[1])["limit"] // MIB


@pytest.mark.seconds(30)
def test_a_standalone_server(test):
    external = f"weir-0-external.{NAMESPACE}.svc"
    with installed(test, image=image(), memory="256Mi", config={"kafka.libs": TEXT},
                   externalListeners=[{"name": "external", "type": "ClusterIP", "addresses": [{"host": external, "port": 9094}]}]) as release:
        pods = release.pods
        first = pods.wait_ready(NAMESPACE, "weir-0")
        admin = release.admin(**{"bootstrap.servers": f"{external}:9094"})
        equal([it.host for it in admin.list_topics(timeout=WAIT).brokers.values()], [external], "the external listener's address")
        [configs] = admin.describe_configs([ConfigResource("broker", "0")]).values()
        equal(configs.result(WAIT)["kafka.libs"].value, TEXT.strip(), "a property")
        release.check_login_fails(**{"sasl.password": "hunter2"})
        producer = release.start_load(admin, 1)
        producer.grows()
        release.check_renewal([0], [9092, 9094])
        release.check_no_secret_shows()
        equal(budget_mib(first), 64, "the budget in 256 MiB")

        release.helm("upgrade", memory="3Gi", racks=["a"], sasl={"secretName": "users", "mechanisms": ["PLAIN", "SCRAM-SHA-512"]})
        second = pods.wait_ready(NAMESPACE, "weir-0", after=first)
        equal((first.exit_code, budget_mib(second)), (0, 1024), "the old pod's exit code, and the budget in 3 GiB")
        producer.grows()
        check("load" in release.admin(**{"sasl.mechanism": "SCRAM-SHA-512"}).list_topics(timeout=WAIT).topics, "SCRAM lacks the Secret's user")
        release.check_login_fails(**{"sasl.mechanism": "SCRAM-SHA-512", "sasl.password": "hunter2"})
        equal([it.rack for it in admin.describe_cluster().result(WAIT).nodes], ["a"], "the rack")
        count = release.verify(producer)
        equal([line for pod in pods.all for line in pod.logs().splitlines() if " WARN " in line and "login" not in line], [], "the warnings")

        release.api.call("PATCH", release.api.path("apps/v1", "StatefulSet", NAMESPACE, "weir"), {"spec": {"replicas": 2}})
        check("scale the StatefulSet back" in pods.wait_exit(NAMESPACE, "weir-1").logs(), "a second standalone server starts")
        test.prove(f"{count} records over TLS and SASL survive an upgrade; the certificate is renewed in place; the budget follows the limit")


@pytest.mark.full
@pytest.mark.seconds(30)
def test_a_pod_explains_why_it_cannot_start(test):
    with installed(test, image=image(), tls={}, sasl={}) as release:
        pods, api = release.pods, release.api
        latest, client = pods.wait_ready(NAMESPACE, "weir-0"), wire.Wire(release.bootstrap)
        equal((client.create_topic("t"), client.produce("t", 0, wire.batch([b"a"]))), (0, (0, 0)), "CreateTopics and Produce with the defaults")

        def check_refused(expected):
            nonlocal latest
            api.request("DELETE", latest.path, {"preconditions": {"uid": latest.uid}})
            latest = pods.wait_exit(NAMESPACE, "weir-0", after=latest)
            check(latest.exit_code == 1 and expected in latest.logs() and "hunter2" not in latest.logs(), latest.exit_code, latest.logs())

        release.helm("upgrade", tls={"secretName": "tls"}, sasl={"secretName": "users"}, updateStrategy="OnDelete")
        api.secret(NAMESPACE, "users", {"alice": "hunter2\r\n"})
        check_refused("the password of alice is empty or has a control character")
        api.secret(NAMESPACE, "users", PASSWORDS)
        api.secret(NAMESPACE, "tls", {"tls.crt": "a"})
        check_refused("has no tls.key")
        release.renew_certificate()
        release.helm("upgrade", memory="30Mi")
        check_refused("a container limit of 30 MiB is too small")
        api.helm("uninstall", "weir", "--namespace", NAMESPACE)
        release.helm("install", memory="1Gi", replicas=3)
        check_refused("this volume belongs to a release with replicas=1")
        test.prove("wrong Secrets, too little memory and the volume of another quorum are refused with their reason")


@pytest.mark.full
@pytest.mark.jvm
@pytest.mark.seconds(200)
def test_three_pods_are_replaced_one_by_one_under_load(test):
    # With small fetches, a throttle makes a restarted pod lag until the test lifts it.
    config = {**BUSY_MACHINE, "replica.fetch.max.bytes": 4096,
              "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users": "User:alice.b-c"}
    with installed(test, image=image("jvm"), replicas=3, memory="1Gi", config=config,
                   sasl={"secretName": "users", "mechanisms": ["PLAIN", "SCRAM-SHA-512"]}) as release:
        pods = release.pods
        old = [pods.wait_ready(NAMESPACE, f"weir-{node_id}") for node_id in range(3)]
        admin = release.admin(log_level=0)
        for port in (9091, 9093):
            release.check_login_fails(**{"bootstrap.servers": f"weir-0.{domain(NAMESPACE)}:{port}"})
        producer = release.start_load(admin, -1)
        producer.grows()
        release.check_renewal(range(3), [9091, 9092, 9093])
        release.check_no_secret_shows()

        def isrs():
            return {tuple(sorted(it.isrs)) for it in admin.list_topics("load", timeout=WAIT).topics["load"].partitions.values()}

        def alter(*words):
            client = "".join(f"{name}={value}\n" for name, value in release.client.items() if name != "ssl.ca.location")
            client = client.replace("\\", "\\\\").replace("$", "\\u0024").replace("é", "\\u00e9") + "ssl.ca.location=/etc/weir/tls/ca.crt\n"
            done = old[0].exec("weir", "config", "-b", release.bootstrap, "--command-config", "/dev/stdin", "--alter", *words, stdin=client)
            equal(done.returncode, 0, done.stderr)

        stops = []
        pods.before_stop = lambda pod: stops.append((pod.name, isrs(), [it.name for it in pods.all if it.is_ready and it is not pod]))
        alter("--topic", "load", "--add-config", "follower.replication.throttled.replicas=*")
        alter("--broker", "2", "--add-config", "follower.replication.throttled.rate=1")
        release.helm("upgrade", memory="1200Mi")
        wait_until(lambda: (pod := pods.get(NAMESPACE, "weir-2")) is not old[2] and pod.probed and pod.probed[-1][1].startswith("replicating"),
                   "the first new pod serves, but is not in sync", 2 * WAIT, 0.5)
        producer.grows(1000)
        equal((len(stops), pods.get(NAMESPACE, "weir-2").readiness), (1, []), "the pods that stopped, and the new pod's readiness")
        alter("--topic", "load", "--delete-config", "follower.replication.throttled.replicas")

        new = []
        for pod in reversed(old):
            new.append(pods.wait_ready(NAMESPACE, pod.name, after=pod))
            producer.grows()
        equal([(name, isr, len(others)) for name, isr, others in stops], [(f"weir-{n}", {(0, 1, 2)}, 2) for n in (2, 1, 0)],
              "the ISRs and the other ready pods at each stop")
        equal([(pod.exit_code, pod.readiness) for pod in old + new], [(0, [True, False])] * 3 + [(None, [True])] * 3, "exit codes and readiness")
        check(all("controlled shutdown is complete" in pod.logs() for pod in old), "a pod stopped without a controlled shutdown")
        check(budget_mib(new[0]) > 64, "the budget has not grown")
        test.prove(f"{release.verify(producer)} records with acks=all survive a rolling update, in which each pod stopped with full ISRs")


@pytest.mark.full
@pytest.mark.jvm
@pytest.mark.seconds(120)
def test_tls_is_turned_on_and_nodes_then_need_a_certificate(test):
    with installed(test, image=image("jvm"), replicas=3, memory="1Gi", tls={}, sasl={}, config=BUSY_MACHINE) as release:
        old = [release.pods.wait_ready(NAMESPACE, f"weir-{node_id}") for node_id in range(3)]
        equal(wire.Wire(release.bootstrap).create_topic("t"), 0, "CreateTopics without TLS")
        release.helm("upgrade", tls={"secretName": "tls"}, updateStrategy="OnDelete")
        release.api.call("DELETE", release.api.path("v1", "Pod", NAMESPACE))
        for pod in old:
            release.pods.wait_ready(NAMESPACE, pod.name, after=pod)
        admin = AdminClient({"bootstrap.servers": release.bootstrap, "security.protocol": "SSL", "ssl.ca.location": release.client["ssl.ca.location"]})
        equal(list(admin.list_topics(timeout=WAIT).topics), ["t"], "the topics with TLS")

        def responds(port, identity):
            with contextlib.suppress(OSError), release.connect(0, port, identity) as connection:
                connection.sendall(bytes.fromhex("0000000a 0012 0000 00000001 ffff"))
                return bool(connection.recv(4))
            return False
        equal([(responds(port, None), responds(port, release.identity)) for port in (9092, 9091, 9093)],
              [(True, True), (False, True), (False, True)], "the responses to ApiVersions without and with a certificate")
        test.prove("a plaintext cluster restarts with TLS, after which the inter-broker and controller listeners require a certificate")


@pytest.mark.full
@pytest.mark.jvm
@pytest.mark.seconds(60)
def test_with_only_scram_clients_cannot_log_in_as_a_node(test):
    with installed(test, image=image("jvm"), replicas=3, memory="1Gi", config=BUSY_MACHINE,
                   sasl={"secretName": "users", "mechanisms": ["SCRAM-SHA-512"]}) as release:
        for index in range(3):
            release.pods.wait_ready(NAMESPACE, f"weir-{index}")
        release.client["sasl.mechanism"] = "SCRAM-SHA-512"
        check(release.admin().list_topics(timeout=WAIT).brokers, "the Secret's user sees no broker")
        release.check_login_fails(**{"sasl.username": "weir-node", "sasl.password": PASSWORDS["weir-node"].rstrip("\n")})
    test.prove("a user of the Secret logs in, and the nodes' super user does not")
