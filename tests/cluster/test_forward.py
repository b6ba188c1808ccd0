"""Admin requests through a weir broker to Kafka's controller, and the security of the connections between nodes."""

import contextlib
import os
import re
import socket
import time

import pytest

from weirtest import frames
from weirtest.certificates import DAY, Authority
from weirtest.cluster import JVM, KAFKA_3, KAFKA_4, WEIR, Cluster, errors_in
from weirtest.encrypted import SECRET, USER
from weirtest.kit import check, equal, wait_until
from weirtest.logins import CANARY, METRIC, PACKAGE, Provider, Realm, Secured, check_no_secret, jaas
from weirtest.messages import kafka
from weirtest.session import Session, ask, is_settled

pytestmark = pytest.mark.jvm

REQUEST_TIMED_OUT, LOAD_IN_PROGRESS, TOPIC_AUTHORIZATION_FAILED, INVALID_REQUEST, VOTER_NOT_FOUND = 7, 14, 29, 42, 127
CREATE_TOPICS, REMOVE_RAFT_VOTER, UNREGISTER_CONTROLLER = 19, 81, 94
TOPIC, BROKER, BROKER_LOGGER = 2, 4, 8
# A resource type of ACLs.
CLUSTER = 4
AUTHORIZER = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users": f"User:{USER}",
              "allow.everyone.if.no.acl.found": "true"}


def versions(node):
    return {it["api_key"]: (it["min_version"], it["max_version"]) for it in ask(node, lambda it: it.call(kafka("ApiVersions", 0)))["api_keys"]}


def config_of(node, kind, name, key):
    response = ask(node, lambda it: it.call("DescribeConfigs", resources=[{"type": kind, "name": name, "keys": [key]}], synonyms=False))
    return next((it["value"] for it in response["resources"][0]["configs"]), None)


def connect_from(node, source):
    client = frames.Client(node.bootstrap)
    client.socket = socket.create_connection(client.address, client.timeout, (source, 0))
    return contextlib.closing(client)


def set_configs(client, *resources):
    """{resource name: error code} for resources of (type, name, key, value)."""
    asked = [{"type": kind, "name": name, "configs": [{"name": key, "op": 0, "value": value}]} for kind, name, key, value in resources]
    return {it["name"]: it["error"] for it in client.call("IncrementalAlterConfigs", resources=asked, validate=False)["resources"]}


def commit_across(cluster, name):
    """A transaction on a partition of every broker, which needs requests in both directions between them."""
    topic = cluster.create_topic(cluster.spread(len(cluster.brokers), len(cluster.brokers)))

    def coordinator():
        found = ask(cluster[1], lambda it: it.call("FindTransactionCoordinator", key=name, type=1))
        return found["error"] == 0 and cluster[found["node"]]
    session = Session(wait_until(coordinator, "a transaction coordinator"), name)
    for index, node in enumerate(cluster.brokers.values()):
        wait_until(lambda index=index: session.add(topic, index) == 0, "AddPartitionsToTxn")
        fields = session.produce_fields(topic, b"v", index)
        wait_until(lambda node=node, fields=fields: not errors_in(ask(node, lambda it: it.call("Produce", **fields))), f"Produce to {node}")
    equal(session.end(True), 0, "EndTxn")
    wait_until(lambda: all(is_settled(node, topic, index) for index, node in enumerate(cluster.brokers.values())), "the markers")


@pytest.mark.seconds(12)
@pytest.mark.parametrize("version", [KAFKA_4, pytest.param(KAFKA_3, marks=pytest.mark.full)])
def test_admin(test, version):
    sessions = {"connections.max.reauth.ms": 1500}
    properties = {**AUTHORIZER, **sessions, "num.partitions": 2, "default.replication.factor": 2}
    with Cluster(test, [WEIR, WEIR], version, security="SASL_SSL", properties=properties, controller_properties=AUTHORIZER | sessions,
                 dynamic_quorum=True, budget_mib=64) as cluster:
        broker, client = cluster[1], cluster[1].wire()
        ours, theirs = versions(broker), versions(cluster.controller())
        for key in (CREATE_TOPICS, REMOVE_RAFT_VOTER, UNREGISTER_CONTROLLER):
            equal(ours.get(key), theirs.get(key), f"the versions of API {key}")

        equal([client.create_topic(name) for name in ("open", "guarded", "open")], [0, 0, 36], "CreateTopics")
        grown = client.call("CreatePartitions", topics=[{"name": "open", "count": 3, "assignments": None}], timeout_ms=60_000, validate=False)
        equal(errors_in(grown), [], "CreatePartitions")
        cluster.wait_partitions(["open"], lambda it: len(it) == 3, "three partitions")
        quorum = client.call(kafka("DescribeQuorum", 0), topics=[{"topic_name": "__cluster_metadata", "partitions": [{}]}])
        equal(quorum["topics"][0]["partitions"][0]["leader_id"], 101, "the quorum's leader")
        removal = client.call(kafka("RemoveRaftVoter", 0), cluster_id=None, voter_id=999, voter_directory_id=b"\1" * 16)
        equal(removal["error_code"], VOTER_NOT_FOUND, "RemoveRaftVoter")
        test.prove(f"topic and quorum requests reach the {version} controller, and ApiVersions offers its versions")

        acl = {"resource_type": TOPIC, "resource_name": "guarded", "principal": "User:ANONYMOUS", "host": "127.0.0.2", "operation": 2, "permission_type": 3}
        equal(errors_in(client.call(kafka("CreateAcls", 1), creations=[acl])), [], "CreateAcls")
        change = (TOPIC, "guarded", "retention.ms", "1000")
        wait_until(lambda: set_configs(client, change) == {"guarded": TOPIC_AUTHORIZATION_FAILED}, "the controller denies the client")
        with connect_from(broker, "127.0.0.2") as permitted:
            equal(set_configs(permitted, change), {"guarded": 0}, "the change from the permitted address")
        test.prove("the controller authorizes the client's principal and address, not the broker's super user")
        accepted = "the controller accepted a change"
        check(broker.said(accepted, 'api="CreateAcls" resource="User:ANONYMOUS on guarded"', "by="), "the log does not say who added the ACL")
        equal([broker.said(accepted, 'resource="guarded"', f"from=127.0.0.{n}") for n in (1, 2)], [False, True], "who has changed the config")
        wait_until(lambda: cluster[2].said("config set", 'name="guarded" config="retention.ms" new="1000"'), "the other broker logs the change")
        test.prove("the forwarding broker logs who made a change, and every broker logs what changed")

        results = set_configs(client, (BROKER, "1", "log.retention.ms", "soon"), (BROKER, "2", "log.retention.ms", "1"),
                              (BROKER, "", "message.max.bytes", "2MiB"), (TOPIC, "open", "retention.ms", "5"))
        equal(results, {"1": INVALID_REQUEST, "2": INVALID_REQUEST, "": 0, "open": 0}, "the results by resource")
        equal(set_configs(client, (BROKER_LOGGER, "1", "root", "DEBUG")), {"1": 0}, "a log level")
        equal([config_of(cluster[n], BROKER_LOGGER, str(n), "root") for n in (1, 2)], ["DEBUG", "INFO"], "the brokers' log levels")
        equal(set_configs(client, (BROKER_LOGGER, "1", "root", "INFO"), (BROKER, "1", "memory.budget.bytes", "512MiB")), {"1": 0}, "the budget")
        wait_until(lambda: broker.metric("weir_memory_limit_bytes") == 512 << 20, "the raised budget")
        wait_until(lambda: config_of(cluster[2], BROKER, "", "message.max.bytes") == str(2 << 20), "the default on the other broker")
        equal(config_of(broker, BROKER, "1", "log.retention.ms"), None, "the refused config")
        results = set_configs(client, (TOPIC, "open", "retention.ms", None), (BROKER, "", "num.io.threads", "64"),
                              (BROKER, "1", "log.roll.ms", "86400000"), *[(TOPIC, "twice", "retention.ms", "1")] * 2)
        equal(list(results.items()), [("open", INVALID_REQUEST), ("", INVALID_REQUEST), ("1", 0), ("twice", INVALID_REQUEST)], "the results in order")
        test.prove("configs are validated before they are forwarded, and the valid resources of the same request apply")

        client.call("Metadata", topics=[{"id": bytes(16), "name": "wanted"}], create=True, authorized=False)
        created = cluster.wait_partitions(["wanted"], bool, "the auto-created topic")
        equal([len(it["replicas"]) for it in created.values()], [2, 2], "its replicas")
        commit_across(cluster, "t")
        equal(len(cluster.wait_partition("__transaction_state")["replicas"]), 2, "the transaction log's replicas")
        equal(config_of(broker, TOPIC, "__transaction_state", "min.insync.replicas"), "2", "its min.insync.replicas")
        clients = [client, cluster[2].wire()]
        ids = [clients[n % 2].call("InitProducerId", transactional_id=None, timeout_ms=1) for n in range(2200)]
        ids = [it["id"] for it in ids if it["error"] != LOAD_IN_PROGRESS]
        check(len(ids) == len(set(ids)) > 2000 and min(ids) >= 0, "distinct producer ids", len(ids), len(set(ids)))
        test.prove("auto-created and internal topics follow the properties; producer ids are distinct across brokers and blocks")

        def counted(word):
            return sum(float(value) for name, value in broker.metrics().items() if word in name.replace("_", "").lower())
        wait_until(lambda: counted("successfulreauthentication") >= 2, "re-authentications on the inter-broker listener")
        test.prove(f"connections between nodes use SASL_SSL and re-authenticate; {cluster.peaks()}")

        quota = {"entity": [{"entity_type": "user", "entity_name": None}], "ops": [{"key": "controller_mutation_rate", "value": 0.001}]}
        equal(errors_in(client.call(kafka("AlterClientQuotas", 0), entries=[quota])), [], "AlterClientQuotas")
        broker.said_soon("quota set", "controller_mutation_rate")

        def delay_ms():
            topic = {"name": test.name("slow"), "partitions": 1, "replication": 1, "assignments": [], "configs": []}
            return ask(broker, lambda it: it.call("CreateTopics", topics=[topic], timeout_ms=60_000, validate=False))["throttle_ms"]
        reported_ms = wait_until(delay_ms, "the controller's delay")
        equal(float(broker.metrics()['weir_quota_throttle_seconds_total{quota="request_percentage"}']), reported_ms / 1000, "the counted delay")
        test.prove("the broker counts the delay that the controller's quota imposes")


@pytest.mark.seconds(6)
def test_the_inter_broker_authority_changes_only_in_safe_steps(test):
    with Cluster(test, [WEIR], security="SSL") as cluster:
        broker, other, both = cluster[1], Authority(test.scratch, "other"), test.scratch / "both.pem"
        both.write_text(cluster.authority.certificate.read_text() + other.certificate.read_text())
        key, trust = (f"listener.name.internal.ssl.{store}.location" for store in ("keystore", "truststore"))
        new_key, new_trust = {key: other.issue("node").pem}, {trust: other.certificate}
        for change in (new_key, new_trust, new_key | new_trust):
            error, message = broker.wire().alter("1", change, kind=BROKER)
            check(error == INVALID_REQUEST and "cannot connect" in message, change, error, message)
        # A step is refused until the broker has applied the one before it.
        for change in ({trust: both}, new_key, new_trust):
            wait_until(lambda change=change: broker.wire().alter("1", change, kind=BROKER)[0] == 0, f"the change {change}")
        other.certificate.write_text(cluster.authority.certificate.read_text())
        broker.said_soon("WARN", "cannot connect to each other")
        test.prove("a store that would separate the brokers is refused as a config, and reported as a file")


@pytest.mark.alone
@pytest.mark.seconds(25)
def test_outgoing_connections_use_a_renewed_certificate_once_it_is_valid(test):
    with Cluster(test, [WEIR], security="SSL") as cluster:
        def states():
            """Only outgoing connections use the stores of CONTROLLER."""
            metrics, labels = cluster[1].metrics(), ['{listener="INTERNAL"}', '{listener="CONTROLLER"}']
            return {(metrics[f"weir_tls_reload_failed{it}"],
                     round((float(metrics[f"weir_tls_certificate_expiry_timestamp_seconds{it}"]) - time.time()) / DAY)) for it in labels}
        cluster.authority.issue("renewed", "/CN=node", days=(10 / DAY, 200)).pem.replace(cluster.identity.pem)
        wait_until(lambda: states() == {("1", 90)}, lambda: f"both directions keep the old certificate: {states()}")
        wait_until(lambda: states() == {("0", 200)}, lambda: f"both directions use the new certificate: {states()}")
        test.prove("a certificate from an issuer whose clock is ahead raises one alert, and is loaded later without a further change")


@pytest.mark.full
@pytest.mark.seconds(20)
def test_forward_without_a_controller(test):
    with Cluster(test, [WEIR], properties={"request.timeout.ms": 2000}, short_sessions=True) as cluster:
        client = cluster[1].wire()
        cluster[101].pause()
        equal(client.create_topic("late"), REQUEST_TIMED_OUT, "CreateTopics")
        equal(set_configs(client, (TOPIC, "late", "retention.ms", "1")), {"late": REQUEST_TIMED_OUT}, "IncrementalAlterConfigs")
        equal(client.call("InitProducerId", transactional_id=None, timeout_ms=1)["error"], LOAD_IN_PROGRESS, "InitProducerId")
        cluster[101].kill()
        cluster.start(101)
        wait_until(lambda: client.create_topic("again") == 0, "CreateTopics after the controller's restart")
        wait_until(lambda: client.call("InitProducerId", transactional_id=None, timeout_ms=1)["error"] == 0, "a producer id")
        test.prove("without a controller, clients get errors that they retry; forwarding resumes when it is back")


@pytest.mark.full
@pytest.mark.seconds(30)
@pytest.mark.parametrize("security, mechanism", [
    pytest.param("SSL", "PLAIN", id="client_certificates"),
    pytest.param("SASL_SSL", "SCRAM-SHA-512", id="scram_and_a_jaas_file"),
])
def test_secured(test, security, mechanism):
    with Cluster(test, [WEIR, JVM], security=security, mechanism=mechanism, budget_mib=32, start=False) as cluster:
        if mechanism != "PLAIN":
            # The same modules from a JAAS file, as operators of Kafka often have them.
            names = [name for name in cluster[1].properties if name.endswith(".sasl.jaas.config")]
            file = test.scratch / "jaas.conf"
            sections = {"internal": "internal.KafkaServer", "controller": "KafkaServer"}
            file.write_text("".join(f"{sections[name.split('.')[2]]} {{ {cluster[1].properties.pop(name)} }};\n" for name in names))
            cluster[1].properties["sasl.jaas.config.file"] = file
        cluster.start()
        for name in ("a", "b", "c"):
            commit_across(cluster, name)
        equal(ask(cluster[1], lambda it: it.create_topic("forwarded")), 0, "CreateTopics")
        cluster.compare_replicas()
        test.prove(f"replication, transactions and forwarding work over {security} beside a JVM broker; {cluster.peaks()}")


@pytest.mark.full
@pytest.mark.seconds(30)
@pytest.mark.parametrize("mechanism", ["OAUTHBEARER", "GSSAPI"])
def test_with_identity_provider(test, mechanism):
    provider, realm = (Provider(test), None) if mechanism == "OAUTHBEARER" else (None, Realm(test))
    os.environ["JAVA_TOOL_OPTIONS"] = " ".join(Secured(test, provider, realm).java_options())
    properties = {"sasl.mechanism.controller.protocol": mechanism, "sasl.mechanism.inter.broker.protocol": mechanism,
                  "connections.max.reauth.ms": 3000, **AUTHORIZER, "super.users": "User:alice" if provider else "User:kafka"}
    for listener in ("internal", "controller"):
        prefix = f"listener.name.{listener}.{mechanism.lower()}."
        properties |= {f"listener.name.{listener}.sasl.enabled.mechanisms": mechanism, f"listener.name.{listener}.plain.sasl.jaas.config": None}
        if provider:
            properties |= {**provider.properties(listener), prefix + "sasl.jaas.config": jaas(mechanism, clientId="alice", clientSecret=CANARY),
                           prefix + "sasl.login.callback.handler.class": PACKAGE + "oauthbearer.OAuthBearerLoginCallbackHandler",
                           "sasl.oauthbearer.token.endpoint.url": f"{provider.url}/token"}
        else:
            properties |= {prefix + "sasl.jaas.config": realm.jaas("kafka/localhost"), "sasl.kerberos.service.name": "kafka"}

    def configure(cluster):
        for node in cluster.nodes.values():
            node.properties |= properties
            # The service principal has the host's name.
            for name in ("advertised.listeners", "controller.quorum.voters"):
                node.properties[name] = re.sub(r"(INTERNAL://|CONTROLLER://|@)127\.0\.0\.1", r"\1localhost", node.properties[name])

    # The transactions do not follow a coordinator that moves, so a slow broker must not be fenced.
    with Cluster(test, [WEIR, JVM], security="SASL_PLAINTEXT", controller_properties={"broker.session.timeout.ms": 3_600_000},
                 prepare=configure) as cluster:
        node = cluster[1]
        # Clients may describe the cluster. From here on, only the nodes' own principal has ClusterAction.
        acl = {"resource_type": CLUSTER, "resource_name": "kafka-cluster", "principal": "User:ANONYMOUS", "host": "*", "operation": 8, "permission_type": 3}
        equal(errors_in(ask(node, lambda it: it.call(kafka("CreateAcls", 1), creations=[acl]))), [], "a forwarded CreateAcls")
        wait_until(lambda: commit_across(cluster, test.name("t")) or node.metric(METRIC + "successful_reauthentication_total") >= 2,
                   "re-authentications of the JVM broker", pause=1)
        commit_across(cluster, "last")
        cluster.compare_replicas()
        equal(node.metric(METRIC + "failed_authentication_total"), 0, "failed logins")
        check_no_secret(node)
        test.prove(f"weir and a JVM broker log in to each other and to the controller with {mechanism}, and replicate across re-authentications")


@pytest.mark.full
@pytest.mark.seconds(15)
def test_forward_with_bad_credentials(test):
    with Cluster(test, [WEIR], security="SASL_PLAINTEXT", properties={"initial.broker.registration.timeout.ms": 3000}, start=False) as cluster:
        node, name = cluster[1], "listener.name.controller.plain.sasl.jaas.config"
        module = node.properties.pop(name)
        check(name in (said := node.start_fails()), "the missing property is named", said[-600:])
        node.properties[name] = module.replace(SECRET, "not-the-password")
        said = node.start_fails()
        check("authentication with" in said and "not-the-password" not in said, "the refusal is logged without the password", said[-600:])
        test.prove("missing and wrong credentials for the controller end the startup with their cause")
