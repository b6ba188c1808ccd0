"""Kafka's own share consumer, Streams and their tools."""

import base64
import re

import pytest

from weirtest import batches, brokers, logins
from weirtest.budgeted import Server, create
from weirtest.cluster import JVM, WEIR, Cluster
from weirtest.encrypted import SECRET, USER
from weirtest.kit import check, equal, wait_until
from weirtest.messages import Connection
from weirtest.sharing import EARLIEST, ENABLED, configure

pytestmark = pytest.mark.jvm


def tool(test, address, name, *arguments):
    return test.tool("4.4.0", [f"org.apache.kafka.tools.{name}"], "--bootstrap-server", address, *arguments)


@pytest.mark.seconds(10)
def test_share_tools(test, with_tools):
    with Server(test, 64, ENABLED) as server:
        def groups(*arguments):
            return tool(test, server.bootstrap, "consumer.group.ShareGroupCommand", *arguments)
        client = Connection(server.bootstrap)
        create(client, "t", 2)
        configure(client, "g", EARLIEST)
        for index in range(2):
            client.produce("t", index, batches.build([b"line"] * 50))
        printed = test.run(*brokers.java_command("4.4.0"), "org.apache.kafka.tools.consumer.ConsoleShareConsumer",
                           "--bootstrap-server", server.bootstrap, "--topic", "t", "--group", "g", "--max-messages", "100")
        equal(printed.split().count("line"), 100, "the console consumer's records")
        check(re.search(r"g +Empty", shown := groups("--list", "--state")), shown)
        equal(re.findall(r"g +t +\d +(\d+) +(\d+)", groups("--describe", "--group", "g")), [("50", "0")] * 2, "start offsets and lag")
        groups("--reset-offsets", "--group", "g", "--topic", "t", "--to-earliest", "--execute")
        equal(re.findall(r"g +t +\d +(\d+) +(\d+)", groups("--describe", "--group", "g")), [("0", "50")] * 2, "after the reset")
        check(", 100, " in (shown := tool(test, server.bootstrap, "ShareConsumerPerformance", "--topic", "t", "--group", "g", "--num-records", "100",
                                          "--timeout", "60000")), shown)
        check("Successful" in (shown := groups("--delete-offsets", "--group", "g", "--topic", "t")), shown)
        groups("--delete", "--group", "g")
        equal(groups("--list").split(), [], "groups after the deletion")
    test.prove("kafka-console-share-consumer, kafka-share-consumer-perf-test and kafka-share-groups work")


@pytest.mark.seconds(15)
@pytest.mark.parametrize("guarantee", ["exactly_once_v2", pytest.param("at_least_once", marks=pytest.mark.full)])
def test_streams(test, with_tools, guarantee):
    quick = {"group.streams.initial.rebalance.delay.ms": 0, "group.streams.heartbeat.interval.ms": 500, "transaction.state.log.num.partitions": 1}
    with Server(test, 64, ENABLED | quick) as server:
        client = Connection(server.bootstrap)
        for topic in ("words", "counts"):
            create(client, topic, 2)
        config = logins.write_properties(test.scratch / "streams.properties", {"group.protocol": "streams", "processing.guarantee": guarantee})
        for run in range(1, 3 if test.full else 2):
            client.produce("words", 0, batches.build([b"the fox and the dog"]))
            test.run(*brokers.java_command("4.4.0", extra=[f"-Dstreams.config={config}"]), "WordCount", server.bootstrap, "app", "words", "counts",
                     test.scratch / f"state-{run}", f"the={2 * run},fox={run}")
        equal(client.committed("app", "words", 0), (0, run), "the committed offset")
        check(re.search(r"app +streams", shown := logins.weir("group", "-b", server.bootstrap, "--list", "--type")), shown)
        check("words" in (shown := logins.weir("group", "-b", server.bootstrap, "--describe", "--group", "app")), shown)
        equal(tool(test, server.bootstrap, "streams.StreamsGroupCommand", "--list").split(), ["app"], "kafka-streams-groups")
    test.prove(f"a word count with group.protocol=streams and {guarantee} gets its internal topics and its tasks")


@pytest.mark.full
@pytest.mark.seconds(30)
def test_a_token_is_valid_on_both_kinds_of_broker(test, with_tools):
    key = {"delegation.token.secret.key": logins.CANARY}
    with Cluster(test, [WEIR, JVM], security="SASL_PLAINTEXT", mechanism="SCRAM-SHA-256", properties=key, controller_properties=key) as cluster:
        def config(**options):
            properties = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-256", "sasl.jaas.config": logins.jaas("SCRAM-SHA-256", **options)}
            return "--command-config", logins.write_properties(test.scratch / "client.properties", properties)
        addresses = [re.search(r"INTERNAL://([^,]+)", cluster[n].properties["advertised.listeners"])[1] for n in (1, 2)]
        owner = Connection(addresses[0])
        equal(logins.Connection.login(owner, "SCRAM-SHA-256", USER, SECRET)["error"], 0, "the owner's login")
        token = owner.ask("CreateDelegationToken")
        name, password = token["token_id"], base64.b64encode(token["hmac"]).decode()
        for address in addresses:
            wait_until(lambda it=address: logins.token_login(Connection(it), name, password) == 0, "a login with the token")
        tool(test, addresses[0], "TopicCommand", "--create", "--topic", "t", *config(username=name, password=password, tokenauth="true"))
        for owners in ([], ["--owner-principal", f"User:{USER}"]):
            shown = [tool(test, it, "DelegationTokenCommand", "--describe", *owners, *config(username=USER, password=SECRET)) for it in addresses]
            equal(shown[0], shown[1], "the tool's output")
        check(name in shown[0], shown)
        equal(Connection(cluster[1].bootstrap).ask("RenewDelegationToken", hmac=token["hmac"])["error_code"], 64, "a renewal without a login")
        equal(owner.ask("ExpireDelegationToken", hmac=token["hmac"], expiry_time_period_ms=-1)["error_code"], 0, "the expiry")
        wait_until(lambda: logins.token_login(Connection(addresses[0]), name, password), "the refusal of the expired token")
    test.prove("a token that weir has forwarded to Kafka's controller logs in on both brokers, also from the Java client, until it expires")


@pytest.mark.full
@pytest.mark.seconds(15)
def test_a_kerberos_user_obtains_a_token_for_its_executors(test):
    secured = logins.Secured(test, realm=logins.Realm(test))
    secured.weir({"delegation.token.secret.key": logins.CANARY})
    shown = test.run(*brokers.java_command("4.4.0", extra=secured.java_options()), "org.apache.kafka.tools.DelegationTokenCommand", "--create",
                     "--max-life-time-period", "-1", "--bootstrap-server", secured.address, "--command-config", secured.client("GSSAPI"))
    check(token := re.search(r"(\S{22}) +(\S{88}) +User:alice ", shown), shown)
    equal(logins.token_login(logins.Connection(secured.address), *token.groups(), "SCRAM-SHA-512"), 0, "a login with the token")
    test.prove("kafka-delegation-tokens creates a token over GSSAPI, and it logs in with SCRAM")
