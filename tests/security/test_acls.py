"""ACLs with real clients: enforcement, the audit log, the commands, and their survival."""

import json
import urllib.request

import pytest

from weirtest import brokers, jvm, wire
from weirtest.access import fetch, librdkafka, log_in, manage, properties, run, secured, weir
from weirtest.kit import check, equal, wait_until
from weirtest.weir import Weir, fill, read_all

DENIED = 29


def errors_of(response):
    return {topic["name"]: topic["partitions"][0]["error"] for topic in response["topics"]}


def health(server):
    with urllib.request.urlopen(f"http://{server.http}/health", timeout=60) as page:
        return json.load(page)


def test_roles_of_producer_and_consumer(test):
    from confluent_kafka import Consumer, KafkaError, Producer
    with secured(test) as server:
        manage(test, server, "acl --add --allow-principal User:alice --producer --topic orders. --resource-pattern-type prefixed")
        manage(test, server, "acl --add --allow-principal User:bob --consumer --topic orders.eu --group billing")
        fill(server, "orders.eu", 10, **librdkafka(server, "alice"))
        refused = []
        producer = Producer(librdkafka(server, "bob"))
        producer.produce("orders.eu", b"no", on_delivery=lambda error, _: refused.append(error.code()))
        producer.flush(120)
        equal(refused, [KafkaError.TOPIC_AUTHORIZATION_FAILED], "what a consumer is told when it produces")
        for group, expected in (("billing", None), ("other", KafkaError.GROUP_AUTHORIZATION_FAILED)):
            consumer = Consumer({**librdkafka(server, "bob"), "group.id": group, "auto.offset.reset": "earliest"})
            consumer.subscribe(["orders.eu"])
            error = consumer.poll(120).error()
            equal(error and error.code(), expected, f"the first result in group {group}")
            consumer.close()
        test.prove("librdkafka: an idempotent producer creates and writes its topic, a group reads it, and neither can do more")

        for user, line, error in (
                # bob may write no topic, so he gets no producer id.
                ("bob", "produce -t orders.eu", "CLUSTER"), ("alice", "produce -t secret", "TOPIC"),
                ("alice", "consume -t orders.eu --from-beginning", "TOPIC"), ("bob", "consume -t secret", "TOPIC"),
                ("bob", "consume -t orders.eu --group other", "GROUP"), ("bob", "consume -t secret --group billing", "TOPIC"),
                ("alice", "acl --list", "CLUSTER"), ("alice", "quota --alter --user alice --add-config request_percentage=1", "CLUSTER")):
            code, _, said = weir(test, server, *line.split(), user=user, stdin="x\n", ok=False)
            check(code == 1 and f"{error}_AUTHORIZATION_FAILED" in said and "timed out" not in said, user, line, code, said)
        equal(len(read_all(server, "orders.eu")), 10, "records after the denied writes")
        equal(set(server.wire().topics()), {"orders.eu", "__consumer_offsets"}, "topics after the denied creations")
        test.prove("weir-client reports each denial instead of retrying it")


def test_a_denied_batch_of_79_mib_is_skipped(test):
    with secured(test, {"message.max.bytes": 100 << 20}) as server:
        equal(server.wire().create_topic("t"), 0, "creating the topic")
        batch, alice = wire.batch([bytes(79 << 20)]), log_in(server, "alice")
        equal(alice.produce({("t", 0): batch, ("absent", 0): batch[:100]}), {("t", 0): (DENIED, -1), ("absent", 0): (DENIED, -1)}, "errors")
        peaks = [value for name, value in server.metrics().items() if name.startswith("weir_budget_peak_bytes") and "receive" in name]
        equal((server.metric("weir_spool_batches_total"), peaks), (0, ["0"]), "spooled batches and buffered bytes")
        manage(test, server, "acl --add --allow-principal User:alice --operation Write --topic t")
        equal(alice.produce({("t", 0): batch}), {("t", 0): (0, 0)}, "the same batch on the same connection, once it is allowed")
        equal(server.metric("weir_spool_batches_total"), 1, "spooled batches")


def test_fetch_sessions_follow_acls_and_belong_to_their_principal(test):
    with secured(test) as server:
        for topic in ("a", "b"):
            fill(server, topic, 1)
        manage(test, server, "acl --add --allow-principal User:* --operation Read --topic a --topic b")
        alice, bob = log_in(server, "alice"), log_in(server, "bob")
        session = fetch(alice, ["a", "b"], epoch=0)["session"]
        equal(fetch(bob, [], session, 1)["error"], 70, "another principal's incremental fetch")
        fetch(bob, [], session, -1)
        manage(test, server, "acl --add --deny-principal User:alice --operation Read --topic b")
        response = fetch(alice, [], session, 1)
        equal(errors_of(response), {"a": 0, "b": DENIED}, "the session after a denial, and after another principal closed it")
        check(not any(topic["partitions"][0]["records"] for topic in response["topics"] if topic["name"] == "b"), response)
        manage(test, server, "acl --remove --deny-principal User:alice --operation Read --topic b")
        equal(errors_of(fetch(alice, [], session, 2)), {"a": 0, "b": 0}, "the session after the denial is removed")


def test_a_cluster_with_hidden_topics_is_not_called_healthy(test):
    with secured(test) as server:
        fill(server, "secret", 1)
        manage(test, server, "acl --add --allow-principal User:alice --operation Describe --operation DescribeConfigs --cluster")
        code, printed, _ = weir(test, server, "cluster", "wait-healthy", "--timeout", "1", user="alice", ok=False)
        check(code == 3 and "without Describe" in printed, code, printed)
        manage(test, server, "acl --add --allow-principal User:alice --operation Describe --topic *")
        equal(weir(test, server, "cluster", "wait-healthy", user="alice", ok=False)[0], 0, "the exit code")


def test_the_audit_log(test):
    with secured(test) as server:
        alice = log_in(server, "alice")
        alice.call("Heartbeat", group='g"\n\x1b[2J' + "x" * 20_000, generation=1, member="m")
        server.said_soon("weir::audit", "access denied", 'principal="User:alice"', "host=127.0.0.1", "api=Heartbeat", "operation=Read",
                         "resource_type=Group", r'resource="g\"\n\u{1b}[2Jxxx')
        alice.topics([f"t{n}" for n in range(500)])
        equal(server.metric("weir_authorization_denials_total"), 501, "denials, each counted once")

        def lines():
            return [line for line in server.log.read_text().splitlines() if "access denied" in line]

        def accounts_for_all():
            alice.topics(["t"])
            logged = sum(1 + int(line.rsplit("suppressed=", 1)[1]) for line in lines())
            return logged == server.metric("weir_authorization_denials_total")
        wait_until(accounts_for_all, "a line that counts the suppressed ones", pause=0.3)
        check(len(lines()) < 100 and max(map(len, lines())) < 1000, len(lines()))


def test_the_acl_command(test):
    # Its metadata.version is too low for a CIDR host.
    with secured(test, {"log.dirs.format.release": "4.0"}) as server:
        def listed(flags=""):
            return [(acl["resource_name"], acl["principal"], acl["operation"]) for acl in manage(test, server, f"acl --list {flags}")]
        for _ in range(2):
            manage(test, server, "acl --add --allow-principal User:a --consumer --topic orders --group g")
        added = manage(test, server, "acl --add --deny-principal User:b --deny-host ::1 --topic or --resource-pattern-type prefixed")
        equal(added, [{"resource_type": "TOPIC", "resource_name": "or", "pattern_type": "PREFIXED", "principal": "User:b",
                       "host": "0:0:0:0:0:0:0:1", "operation": "ALL", "permission": "DENY"}], "the added ACL")
        own, prefixed = [("orders", "User:a", "READ"), ("orders", "User:a", "DESCRIBE")], [("or", "User:b", "ALL")]
        equal(listed("--topic orders"), own, "literal ACLs")
        equal(listed("--topic orders --resource-pattern-type match"), prefixed + own, "all ACLs that apply")
        equal(listed("--principal User:b"), prefixed, "one principal's ACLs")
        for flags, code, words in (
                ("--add --allow-principal alice --topic t", 2, "User:alice"), ("--add --allow-principal User:a", 2, "--topic"),
                ("--add --allow-principal User:a --operation Write --group g", 2, "not an operation on a GROUP"),
                ("--add --allow-principal User:a --allow-host example.org --topic t", 2, "IP address"),
                ("--add --allow-principal User:a --allow-host 10.0.0.0/8 --topic t", 1, "4.4-IV1"),
                ("--remove --topic orders", 1, "--force")):
            got, _, said = weir(test, server, "acl", *flags.split(), ok=False)
            check(got == code and words in said, flags, got, said)
        equal(len(manage(test, server, "acl --remove --topic orders --resource-pattern-type match --force")), 3, "removed ACLs")
        equal(listed(), [("g", "User:a", "READ")], "the remaining ACL")


def test_acls_are_limited_by_max_metadata_bytes(test):
    with secured(test, {"max.metadata.bytes": 256 << 10}) as server:
        topics = [f"--topic=t{n}" for n in range(1000)]
        code, _, said = weir(test, server, "acl", "--add", "--allow-principal", "User:alice", *topics, ok=False)
        check(code == 1 and "max.metadata.bytes" in said, code, said[:500])
        count = len(manage(test, server, "acl --list"))
        check(100 < count < 1000, count)
        server.crash()
        equal(len(manage(test, server, "acl --remove --force " + " ".join(topics))), count, "ACLs removed at the limit, after a restart")
        manage(test, server, "acl --add --allow-principal User:alice --topic again")


def test_plugins_and_unenforced_acls_are_not_silent(test):
    server = secured(test)
    manage(test, server, "acl --add --deny-principal User:* --topic t")
    equal(health(server)["warnings"], [], "warnings with an authorizer")
    server.stop()
    open_server = Weir(test, "open", data=server.data, overrides={"authorizer.class.name": ""})
    check(open_server.said("WARN", "1 stored ACLs are NOT enforced"))
    page = health(open_server)
    check(page["status"] == "ok" and "NOT enforced" in page["warnings"][0], page)
    open_server.stop()
    file = open_server.command[-1]
    lines = (open_server.dir / "server.properties").read_text().splitlines(keepends=True)
    (open_server.dir / "server.properties").write_text("".join(it for it in lines if not it.startswith("authorizer.")))
    for said in (open_server.start_fails(), " ".join(run(test, "plan", "--takeover", file, ok=False)[1].split())):
        check("1 stored ACLs would not be enforced" in said and "`authorizer.class.name=`" in said, said)
    for name in ("authorizer.class.name", "client.quota.callback.class", "create.topic.policy.class.name", "authoriser.class.name"):
        code, _, said = run(test, "server", file, "--override", f"{name}=com.example.Plugin", ok=False)
        check(code == 1 and name in said, code, said)
    test.prove("plug-ins, a policy, a misspelled authorizer and stored ACLs without one refuse startup, unless the property is empty")


@pytest.mark.seconds(30)
@pytest.mark.jvm
def test_acls_and_quotas_survive_kill_9_and_a_swap_with_kafka(test):
    def grant(server, topic):
        manage(test, server, f"acl --add --allow-principal User:alice --operation Describe --topic {topic}")
        manage(test, server, f"quota --alter --user alice --client {topic} --add-config producer_byte_rate=1000")
        manage(test, server, f"quota --alter --ip 192.0.2.{len(topic)} --add-config connection_creation_rate=7")

    def state(server):
        return manage(test, server, "acl --list"), manage(test, server, "quota --describe"), sorted(log_in(server, "alice").topics())
    server = secured(test)
    for topic in ("weir", "kafka", "revoked", "hidden"):
        equal(server.wire().create_topic(topic), 0, "creating a topic")
    grant(server, "weir")
    grant(server, "revoked")
    before = state(server)
    equal((len(before[0]), len(before[1]), before[2]), (2, 4, ["revoked", "weir"]), "ACLs, quotas and visible topics")
    server.crash()
    equal(state(server), before, "after kill -9")
    server.stop()

    ports, users_port = (brokers.free_port(), brokers.free_port()), brokers.free_port()
    kafka = brokers.Broker("kafka-4.4.0", test.scratch / "kafka", {**properties(ports, users_port), "log.dirs": str(server.data)},
                           heap="256m", java_options=jvm.quick("4.4.0"), ports=ports)
    kafka.users = f"127.0.0.1:{users_port}"
    wait_until(lambda: brokers.is_ready(kafka.bootstrap) and state(kafka) == before, "Kafka to have what weir stored")
    manage(test, kafka, "acl --remove --topic revoked --force")
    manage(test, kafka, "quota --alter --user alice --client revoked --delete-config producer_byte_rate")
    grant(kafka, "kafka")
    wait_until(lambda: len(manage(test, kafka, "quota --describe")) == 5, "Kafka to apply the changes")
    after = state(kafka)
    equal(after[2], ["kafka", "weir"], "visible topics on Kafka")
    kafka.stop()
    server.start()
    equal(state(server), after, "what Kafka stored, on weir")
    test.prove("the same ACLs, quotas and visible topics after kill -9, on Kafka 4.4.0, and back on weir")
