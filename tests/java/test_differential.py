"""Runs the programs of `differential/` with the stock consumer and with weir's, which must print the same."""

from pathlib import Path

import pytest
from confluent_kafka import Producer

from java.launcher import Launcher
from weirtest import brokers, logins
from weirtest.error_codes import ErrorInjector
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.weir import Weir, fill, topic_of

pytestmark = pytest.mark.jvm

SOURCES = Path(__file__).with_name("differential")
JARS = brokers.INTEROP / "java/clients"
BROKER = {"offsets.topic.num.partitions": 1, "transaction.state.log.num.partitions": 1,
          "group.consumer.min.heartbeat.interval.ms": 100, "group.consumer.heartbeat.interval.ms": 100}
SOME_CODES = ["UNKNOWN_SERVER_ERROR", "CORRUPT_MESSAGE", "UNKNOWN_TOPIC_OR_PARTITION", "NOT_COORDINATOR", "ILLEGAL_GENERATION",
              "UNKNOWN_MEMBER_ID", "TOPIC_AUTHORIZATION_FAILED", "STALE_MEMBER_EPOCH"]


def outcomes(test, jar, version, program, *arguments):
    """{case: outcome} from the program's lines. `jar` is None for the stock consumer."""
    if not (test.scratch / f"{program}.class").exists():
        test.run(*brokers.JAVAC, "-d", test.scratch,
                 "-cp", JARS / "kafka-clients-4.4.0.jar", SOURCES / f"{program}.java")
    launcher = Launcher(test, jar)
    *command, _ = launcher.command(version, heap="512m")
    path = f"{test.scratch}:{JARS}/kafka-clients-{version}.jar:{JARS}/slf4j-api-1.7.36.jar"
    out = test.run(*command, path, program, *arguments, timeout=900)
    launcher.check_consumer()
    return dict(line.split("\t") for line in out.splitlines() if "\t" in line)


def agree(stock, weir):
    check(stock and stock.keys() == weir.keys(), "the cases differ:", stock.keys() ^ weir.keys())
    differences = [f"\n{case}\n  stock: {stock[case]}\n  weir:  {weir[case]}" for case in stock if stock[case] != weir[case]]
    check(not differences, f"{len(differences)} of {len(stock)} cases differ:", *differences)


@pytest.mark.parametrize("version", ["4.4.0", pytest.param("3.9.2", marks=pytest.mark.full)])
def test_a_poll_returns_once_a_position_has_advanced(test, weir_jar, version):
    server = Weir(test, overrides=BROKER)
    commits = [[False], [True], [False, True, True, False]]
    topic = topic_of(test, server, partitions=len(commits))
    producer = Producer({"bootstrap.servers": server.bootstrap, "transactional.id": topic})
    producer.init_transactions(WAIT)
    for partition, transactions in enumerate(commits):
        for is_committed in transactions:
            producer.begin_transaction()
            for value in (b"a", b"b"):
                producer.produce(topic, value, partition=partition)
            check(producer.flush(WAIT) == 0, "records were not sent")
            (producer.commit_transaction if is_committed else producer.abort_transaction)(WAIT)
    ends = [3 * len(transactions) for transactions in commits]
    wait_until(lambda: [server.wire().fetch(topic, index, 0, committed=True)[2] for index in range(len(ends))] == ends, "the markers")
    stock, weir = (outcomes(test, jar, version, "Polls", "transactions", server.bootstrap, topic) for jar in (None, weir_jar))
    agree(stock, weir)
    test.prove(f"{len(stock)} reads of transactions have the same polls, positions and next offsets, and no poll waits for its timeout")


def test_polls_are_as_large_as_the_stock_ones(test, weir_jar):
    server = Weir(test, overrides=BROKER)
    topic = topic_of(test, server, partitions=8)
    for partition in range(8):
        fill(server, topic, 1500, size=1000, partition=partition, **{"compression.type": "gzip"})
    stock, weir = (outcomes(test, jar, "4.4.0", "Polls", "backlog", server.bootstrap, topic) for jar in (None, weir_jar))
    agree(stock, weir)
    test.prove(f"a compressed backlog in eight partitions arrives in polls of {weir['sizes']} records")


def test_each_authentication_asks_the_client_callback_handler(test, weir_jar):
    setup = logins.Secured(test)
    server = setup.weir({"listener.name.sasl.sasl.enabled.mechanisms": "OAUTHBEARER", **logins.UNSECURED_SASL,
                         "listener.name.sasl.oauthbearer.sasl.jaas.config": logins.jaas("OAUTHBEARER", unsecuredLoginStringClaim_sub="broker")})
    topic = topic_of(test, server)
    stock, weir = (outcomes(test, jar, "4.4.0", "Logins", setup.address, topic) for jar in (None, weir_jar))
    agree(stock, weir)
    equal([outcome.split()[0] for outcome in weir.values()], ["[0]", *["SaslAuthenticationException"] * 2], "the outcomes")
    test.prove("connections log in with the handler's current token, and the handler's failure is an authentication error")


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("codes", [pytest.param(SOME_CODES, id="some", marks=pytest.mark.seconds(20)),
                                   pytest.param([], id="all", marks=[pytest.mark.full, pytest.mark.seconds(120)])])
@pytest.mark.parametrize("protocol", [pytest.param("classic", marks=pytest.mark.alone), "consumer"])
def test_each_error_code_has_the_same_outcome(test, weir_jar, protocol, codes):
    server = Weir(test, overrides=BROKER, budget="256MiB")
    topic = topic_of(test, server)
    fill(server, topic, 1)
    wait_until(lambda: server.wire().find_coordinator("any") == 0, "the coordinator")
    results = []
    for jar in (None, weir_jar):
        with ErrorInjector(server.port) as injector:
            results.append(outcomes(test, jar, "4.4.0", "ErrorCodes", injector.address, topic, protocol, *codes))
        equal(len(injector.injected), len(results[-1]), "the cases that got their error code")
    if protocol == "consumer" and not codes:
        # A bug of this stock consumer, which weir does not repeat. The classic one leaves the partition out.
        case = "ListOffsets partitions endOffsets UNSUPPORTED_FOR_MESSAGE_FORMAT"
        equal([result.pop(case) for result in results], ["java.lang.NullPointerException", "{}"], case)
    agree(*results)
    test.prove(f"{len(results[0])} combinations of a call, a response and an error code succeed or throw as with the stock consumer")
