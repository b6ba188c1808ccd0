"""The status page at / in Chromium, and its JSON: largest requests, consumer lag, topics, memory history and hidden names."""

import base64
import contextlib
import json
import os
import socket
import struct
import urllib.error
import urllib.request
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

from weirtest import brokers, budgeted, devtools, frames, wire
from weirtest.cluster import WEIR, Cluster
from weirtest.kit import Skipped, check, equal, wait_until
from weirtest.weir import Weir

KIB, MIB = 1 << 10, 1 << 20
CLIENT_ID = '<img src=x onerror="window.injected=1">\u202e'
GROUP_ID = "</bdi><script>window.injected=1</script>"
LISTS = ("/status/requests", "/status/topics", "/status/lag", "/status/listeners")
ROWS = """
const titles = [...document.querySelectorAll("#%s th")].map(cell => cell.textContent);
return [...document.querySelectorAll("#%s tbody tr")].map(row =>
  Object.fromEntries([...row.children].map((cell, index) => [titles[index], cell.textContent])));"""


def get(server, path, headers=None, method="GET"):
    """(status, headers, text)"""
    request = urllib.request.Request(f"http://{server.http}{path}", headers=headers or {}, method=method)
    try:
        response = urllib.request.urlopen(request, timeout=60)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return response.status, response.headers, response.read().decode()


def load(server, path, headers=None):
    status, _, text = get(server, path, headers)
    check(status == 200 and len(text.encode()) <= 64 * KIB, path, status, text[:200])
    return json.loads(text)


def pick(rows, **fields):
    """The one row with these fields."""
    found = [row for row in rows if all(row[key.replace("__", " ")] == value for key, value in fields.items())]
    check(len(found) == 1, f"{len(found)} rows with {fields} in {rows}")
    return found[0]


def produce(settings, client_id, topic, sizes):
    """Sends one request for each size with librdkafka. Returns the error codes."""
    producer, errors = Producer({**settings, "client.id": client_id, "message.max.bytes": 200 * MIB, "retries": 0}), []
    for size in sizes:
        producer.produce(topic, bytes(size), partition=0, on_delivery=lambda error, _: errors.append(error and error.code()))
        equal(producer.flush(120), 0, "undelivered records")
    return errors


def frame(client_id, topic, records):
    """A Produce request with its size prefix."""
    fields = {"transactional_id": None, "acks": 1, "timeout_ms": 60_000, "topics": [{"name": topic, "partitions": [{"index": 0, "records": records}]}]}
    key, version, flexible, kind, _ = frames.APIS["Produce"]
    request = struct.pack(">hhih", key, version, 1, len(client_id)) + client_id + frames.encode(fields, kind, flexible)
    return struct.pack(">i", len(request)) + request


def send(client, client_id, topic, records):
    """Returns the error code and the size of the request."""
    request, client.count = frame(client_id, topic, records), 1
    client.socket.sendall(request)
    return client.receive("Produce")["topics"][0]["partitions"][0]["error"], len(request) - 4


@contextlib.contextmanager
def browser():
    program = devtools.find()
    if not program:
        raise Skipped("chromium is missing; tests/setup.sh installs it")
    with devtools.Chromium(program) as page:
        yield page


def text(page, selector="body"):
    return page.value(f"return document.querySelector('{selector}')?.textContent")


def rows(page, table):
    return page.value(ROWS % (table, table))


def visit(page, server, width=1280):
    page.call("Emulation.setDeviceMetricsOverride", width=width, height=900, deviceScaleFactor=1, mobile=False)
    page.call("Page.navigate", url="about:blank")
    page.call("Page.navigate", url=f"http://{server.http}/")
    wait_until(lambda: text(page, "#state") == "Healthy", lambda: f"the page is drawn: {text(page, '#offline')} {page.complaints}")
    check(page.value("return document.documentElement.scrollWidth") <= width, f"the page is wider than {width} pixels")


def screenshot(page, name):
    """Saves one for a person to look at, if WEIR_SCREENSHOTS names a directory."""
    if directory := os.environ.get("WEIR_SCREENSHOTS"):
        whole = page.call("Page.getLayoutMetrics")["cssContentSize"]
        image = page.call("Page.captureScreenshot", captureBeyondViewport=True, clip={**whole, "scale": 1})
        Path(directory, f"{name}.png").write_bytes(base64.b64decode(image["data"]))


def incident(server, port):
    """SASL clients send large, ordinary and rejected batches, and a group falls behind. Returns that group's consumer."""
    settings = {"bootstrap.servers": f"127.0.0.1:{port}", "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN",
                "sasl.username": "alice", "sasl.password": "secret"}
    client = server.wire()
    budgeted.create(client, "invoices", 1, {"max.message.bytes": 100 * MIB})
    budgeted.create(client, "clicks", 2)
    equal(produce(settings, CLIENT_ID, "invoices", [79 * MIB, MIB, 65 * MIB]), [None] * 3, "errors")
    equal(produce(settings, "web-frontend", "clicks", [300 * KIB] * 10), [None] * 10, "errors")
    equal(produce(settings, "backfill", "clicks", [3 * MIB] * 2), [KafkaError.MSG_SIZE_TOO_LARGE] * 2, "errors")
    # The broker closes the connection, and librdkafka sends the request again until it is purged.
    oversized = Producer({**settings, "client.id": "nightly-export", "message.max.bytes": 200 * MIB})
    oversized.produce("invoices", bytes(101 * MIB))
    server.said_soon("socket.request.max.bytes", "limit reached")
    oversized.purge()
    consumer = Consumer({**settings, "group.id": GROUP_ID, "enable.auto.commit": False, "auto.offset.reset": "earliest"})
    consumer.subscribe(["clicks"])
    wait_until(lambda: (message := consumer.poll(0.2)) is not None and not message.error(), "a record")
    consumer.commit(offsets=[TopicPartition("clicks", 0, 3), TopicPartition("clicks", 1, 0)], asynchronous=False)
    return consumer


@pytest.mark.seconds(8)
@pytest.mark.external
def test_an_incident_in_chromium_with_markup_in_names_and_with_names_hidden(test):
    port, plain, controller = (brokers.free_port() for _ in range(3))
    listeners = f"PLAINTEXT://127.0.0.1:{plain},SASL://127.0.0.1:{port}"
    server = Weir(test, wait=False, overrides={
        "listeners": f"{listeners},CONTROLLER://127.0.0.1:{controller}", "advertised.listeners": listeners,
        "controller.quorum.voters": f"1@127.0.0.1:{controller}",
        "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL:SASL_PLAINTEXT", "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.sasl.plain.sasl.jaas.config": 'org.apache.kafka.common.security.plain.PlainLoginModule required user_alice="secret";'})
    server.bootstrap = f"127.0.0.1:{plain}"
    server.wait_ready()
    with contextlib.closing(incident(server, port)), browser() as page:
        visit(page, server)
        screenshot(page, "light")
        first = rows(page, "received")[0]
        pick([first], Client__id=CLIENT_ID.replace("\u202e", "⟨U+202E⟩"), Topic="invoices", API="Produce", Largest__request="79.0 MiB",
             Largest__batch="79.0 MiB", Count="2 of ≥ 64 MiB", Source="127.0.0.1User:alice")
        pick(rows(page, "received"), Client__id="web-frontend", Topic="clicks", Count="10 of ≥ 256 KiB")
        pick(rows(page, "failed"), Client__id="backfill", Topic="clicks", Reason="MESSAGE_TOO_LARGE", Count="2 of ≥ 2 MiB")
        pick(rows(page, "failed"), Client__id="nightly-export", Topic="invoices", Reason="Above socket.request.max.bytes", Largest__batch="101.0 MiB")
        pick(rows(page, "lag"), Group=GROUP_ID, Topic="clicks", State="Stable", Members="1", Partitions="2", Lag="7")
        pick(rows(page, "topics")[:1], Topic="invoices", Size__on__disk="145.0 MiB", Records__in="3")
        pick(rows(page, "topics"), Topic="clicks", Partitions="2", Bytes__rejected="6.0 MiB")
        check(pick(rows(page, "disks"), Log__directory=str(server.data), State="Online")["Free"].endswith("iB"), rows(page, "disks"))
        check(f"version {load(server, '/health')['version']}" in text(page, "#identity"), text(page, "#identity"))
        check(text(page, "#container").startswith(f"Limit of {load(server, '/memory')['container']['limit_of']}: "), text(page, "#container"))
        test.prove("the page names the senders of 79 MiB, of rejected and of oversized requests, and shows the lag and the topics")

        equal(page.value("return [window.injected ?? null, document.images.length, document.scripts.length]"), [None, 0, 1], "injected markup")
        equal(page.complaints, [], "the browser's errors")
        check("Runtime.exceptionThrown" not in page.events, "the script threw an exception")
        equal([url for url in page.requests if not url.startswith((f"http://{server.http}/", "data:"))], [], "requests to other places")
        equal(page.value("try { document.body.innerHTML = '<b>'; } catch (error) { return error.name; }"), "TypeError", "markup from a string")
        test.prove("markup in a client id and a group id stays text, and the policy refuses markup from strings")

        for index, step in enumerate(("2 s", "10 s", "4 min", "30 min")):
            page.value(f"document.querySelectorAll('#ranges button')[{index}].click()")
            wait_until(lambda step=step: f"maximum of {step}." in text(page, "#readout"), f"the chart with steps of {step}")
            check("largest request 79.0 MiB" in text(page, "#readout"), text(page, "#readout"))
        drawn, budget, zero = page.value("return ['anonymous', 'budget', 'grid'].map(name => document.querySelector('#chart .' + name).getBBox().y)")
        history = load(server, "/status/history?range=7d")
        peak = max(point[1] for point in history["points"]["rows"])
        check(0 < (zero - drawn) / (zero - budget) <= peak / history["budget_bytes"] + 0.001 < 1, "the line's height", drawn, budget, zero, peak)
        test.prove("opened after the incident, every range of the chart shows it")

        page.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": "dark"}])
        visit(page, server, width=390)
        screenshot(page, "narrow")
        page.call("Network.setExtraHTTPHeaders", headers={"X-Forwarded-For": "192.0.2.1"})
        visit(page, server)
        screenshot(page, "hidden")
        pick(rows(page, "received")[:1], Client__id="hidden", Topic="hidden", Source="hidden", Largest__request="79.0 MiB")
        pick(rows(page, "lag"), Group="hidden", Topic="hidden", Lag="7")
        equal([name for name in ("invoices", "clicks", "injected", "alice", "backfill", "127.0.0.1") if name in text(page, "main")], [], "names")
        check(page.value("return document.querySelector('#hidden-names').checkVisibility()"), "the page does not say that names are hidden")
        test.prove("behind a proxy the figures are shown without names")

        server.stop()
        wait_until(lambda: "The figures below are from" in text(page, "#offline"), "the page says that it is stale")


@pytest.mark.seconds(8)
@pytest.mark.external
def test_long_names_hide_no_main_figure_on_a_phone_and_no_column_on_a_desktop(test):
    server, topic, name = Weir(test), "com.example.payments.authorisations.v2", "payments-authorisation-service-7d9f8b6c5-x2x4q-producer-1"
    client = server.wire()
    budgeted.create(client, topic)
    equal([send(client, name.encode(), topic, wire.batch([bytes(size)]))[0] for size in (500 * KIB, 2 * MIB)], [0, 10], "Produce")
    budgeted.await_coordinator(client)
    budgeted.commit(client, name, [topic], 1, 0)
    beyond = """return [...document.querySelectorAll("%s")].filter(cell =>
      cell.getBoundingClientRect().right > cell.closest(".scroll").getBoundingClientRect().right + 1).map(cell => cell.textContent)"""
    with browser() as page:
        visit(page, server)
        screenshot(page, "long")
        equal(page.value(beyond % "section th"), [], "the columns that need scrolling at 1,280 pixels")
        equal(text(page, "#listeners"), f"Clients connect to {server.bootstrap} (PLAINTEXT).", "the address")
        visit(page, server, width=390)
        page.value("document.querySelectorAll('details').forEach(it => it.open = true)")
        screenshot(page, "long-narrow")
        equal([text(page, f"#{table} th:nth-child(2)") for table in ("received", "failed", "lag", "topics", "disks")],
              ["Largest request", "Largest request", "Lag", "Size on disk", "Free"], "the second columns")
        equal(page.value(beyond % "th:nth-child(2)"), [], "the main figures that need scrolling at 390 pixels")
    test.prove("with long names, a phone shows each table's main figure, and a desktop shows every column and the address for clients")


def test_names_depend_on_the_listener_the_host_header_and_http_show_names(test):
    rebound, proxied = {"Host": "rebound.example"}, {"Forwarded": "for=192.0.2.1"}
    for setting, host, shown, hidden in [
        (None, "127.0.0.1", [{}, {"Host": "localhost:1"}], [{"Host": "broker-1"}, {"Host": "192.0.2.1"}, proxied]),
        (None, "0.0.0.0", [], [{}, {"Host": "localhost"}, rebound]),
        ("always", "0.0.0.0", [{}, {"Host": "broker-1.example"}, proxied], []),
        ("never", "127.0.0.1", [], [{}]),
    ]:
        port = brokers.free_port()
        server = Weir(test, f"{setting}-{host}", overrides={"http.listener": f"{host}:{port}"} | ({"http.show.names": setting} if setting else {}))
        server.http, client = f"127.0.0.1:{port}", server.wire()
        budgeted.create(client, "secret-topic")
        equal(send(client, b"secret-client", "secret-topic", wire.batch([bytes(300 * KIB)]))[0], 0, "Produce")
        budgeted.await_coordinator(client)
        budgeted.commit(client, "secret-group", ["secret-topic"], 1, 0)
        for headers in shown + hidden:
            everything = json.dumps([load(server, path, headers) for path in LISTS])
            expected = ["secret-topic", "secret-client", "secret-group", "User:ANONYMOUS", "127.0.0.1"]
            equal([name for name in expected if name in everything], expected if headers in shown else [], f"names with {setting}, {host}, {headers}")
        if host == "127.0.0.1":
            equal({get(server, path, rebound)[0] for path in ("/", *LISTS)}, {403}, "status with a foreign Host")
        client.socket.sendall(frame(b"slow", "secret-topic", wire.batch([bytes(300 * KIB)]))[:KIB])
        leases = wait_until(lambda server=server: [it for budget in load(server, "/memory")["budgets"] for it in budget["oldest"] if it["what"] == "produce"],
                            "the lease of a slow request")
        equal(leases[0]["peer"] is None, {} not in shown, "the peer in /memory is hidden")
        equal({get(server, path, method="POST")[0] for path in ("/", *LISTS)}, {405}, "status of POST")
        equal([get(server, path)[0] for path in ("/status/history?range=1y", "/status/other")], [400, 404], "status of invalid requests")
        check("default-src 'none'" in get(server, "/")[1]["Content-Security-Policy"], "the page has no policy")
        server.kill()
    test.prove("by default names need a loopback listener and Host and no proxy; always and never override that")


def test_failed_requests_of_every_kind_are_listed(test):
    server = Weir(test, overrides={"socket.request.max.bytes": 90 * MIB})
    client, batch = server.wire(), wire.batch([bytes(300 * KIB)])
    budgeted.create(client, "strict", 1, {"max.message.bytes": 100})
    budgeted.create(client, "open")
    equal(send(client, b"tiny", "strict", wire.batch([bytes(100)]))[0], 10, "MESSAGE_TOO_LARGE")
    error, size = send(client, b"lost", "no-such-topic", batch)
    equal(error, 3, "UNKNOWN_TOPIC_OR_PARTITION")
    equal(client.produce("open", 0, batch)[0], 0, "Produce")
    frames.Client.produce(client, {("open", 0): wire.batch([bytes(600 * KIB)]), ("strict", 0): batch})
    client.topics([f"{n:0200}" for n in range(1400)])
    for data in (frame(b"gone", "open", batch)[:-1], struct.pack(">i", 91 * MIB), struct.pack(">ihhih", 80 * MIB, 3, 4, 1, 4) + b"wide"):
        with socket.create_connection(client.address, 120) as other:
            other.sendall(data)
            other.shutdown(socket.SHUT_WR)
            equal(other.recv(1), b"", "the response")
    requests = load(server, "/status/requests")
    failed, received = requests["failed"]["rows"], requests["received"]["rows"]
    pick(failed, client_id="tiny", topic="strict", error="MESSAGE_TOO_LARGE")
    pick(failed, client_id="lost", topic="no-such-topic", error="UNKNOWN_TOPIC_OR_PARTITION", request_bytes=size, batch_bytes=len(batch))
    pick(failed, client_id="gone", topic="open", outcome="interrupted", batch_bytes=len(batch))
    pick(failed, client_id="", api=None, outcome="oversized", request_bytes=91 * MIB)
    pick(failed, client_id="wide", api="Metadata", outcome="no_memory", request_bytes=80 * MIB)
    mixed = pick(failed, client_id="tests", topic="strict", batch_bytes=len(batch))
    pick(received, client_id="tests", topic="open", request_bytes=mixed["request_bytes"], count=1, count_min_bytes=512 * KIB)
    pick(received, client_id="tests", api="Metadata", batch_bytes=None)
    test.prove("rejected, interrupted, oversized and unaffordable requests have rows; a request with mixed results has one of each")


@pytest.mark.parametrize("topics, groups, client_ids", [
    pytest.param(150, 300, 1000, id="hundreds", marks=pytest.mark.seconds(5)),
    pytest.param(10_000, 10_000, 1_000_000, id="a_million_client_ids", marks=[pytest.mark.full, pytest.mark.seconds(200), pytest.mark.timeout(1800)]),
])
@pytest.mark.external
def test_long_lists_are_truncated(test, topics, groups, client_ids):
    with budgeted.Server(test, 64 if topics < 5000 else 128, {"log.index.size.max.bytes": 4096}) as server:
        client, names = server.wire(), [f"{n:05}".ljust(240, "t") for n in range(topics)]
        for name in names:
            budgeted.create(client, name, 1, {"max.message.bytes": 1000} if name == names[0] else None)
        equal(client.produce(names[-1], 0, wire.batch([bytes(10)] * groups * 2))[0], 0, "Produce")
        budgeted.await_coordinator(client)
        for n in range(groups):
            # JSON needs six bytes for a control character.
            budgeted.commit(client, f"{n:05}".ljust(32_000 if n < 20 else 128, "\x01"), names[-1:], 1, n)
        small, large = wire.batch([bytes(1000)]), wire.batch([bytes(512 * KIB)])
        equal(send(client, b"largest", names[0], large)[0], 10, "MESSAGE_TOO_LARGE")
        for n in range(client_ids):
            equal(send(client, (b"%07d" % n).ljust(32_767, b"\x01"), names[0], small)[0], 10, "MESSAGE_TOO_LARGE")
        failed = load(server, "/status/requests")["failed"]
        equal((failed["truncated"], failed["rows"][0]["client_id"], len(failed["rows"][1]["client_id"])), (True, "largest", 128), "requests")
        listed, lag = load(server, "/status/topics"), load(server, "/status/lag")
        equal((listed["total"], listed["topics"]["truncated"], lag["total"], lag["lag"]["truncated"]), (topics + 1, True, groups, True), "totals")
        equal({row["topic"] for row in listed["topics"]["rows"][:2]}, {names[-1], "__consumer_offsets"}, "the largest topics")
        equal([row["lag"] for row in lag["lag"]["rows"][:25]], [2 * groups - n for n in range(25)], "the largest lags")
        with browser() as page:
            visit(page, server)
            screenshot(page, "many")
            for table in ("failed", "lag", "topics"):
                check("Truncated" in text(page, f"#{table}-note"), f"{table} does not say that it is truncated")
        test.prove(f"{topics:,} topics, {groups:,} groups and {client_ids:,} client ids of 32 KiB: responses of at most 64 KiB that say they are truncated")


@pytest.mark.full
@pytest.mark.seconds(20)
@pytest.mark.jvm
def test_the_coordinator_has_the_lag_of_partitions_led_elsewhere(test):
    with Cluster(test, [WEIR, WEIR], properties={"offsets.topic.num.partitions": 1},
                 controller_properties={"broker.session.timeout.ms": 3_600_000}) as cluster, browser() as page:
        cluster.create_topic([[1, 2], [2, 1]], name="both")
        wait_until(lambda: cluster[1].wire().find_coordinator("g") == 0, "a coordinator")
        own = cluster.wait_leader("__consumer_offsets")
        other = cluster[3 - own.id]
        cluster.create_topic([[other.id, own.id]], name="elsewhere")
        for node, topic, index in ((cluster[1], "both", 0), (cluster[2], "both", 1), (other, "elsewhere", 0)):
            equal(node.wire().produce(topic, index, wire.batch([b"x"] * 10))[0], 0, "Produce")
            wait_until(lambda topic=topic, index=index: own.wire().commit("g", topic, index, 4) == 0, "a commit")
        visit(page, own)
        screenshot(page, "cluster")
        pick(rows(page, "lag"), Topic="both", Partitions="2", Lag="12")
        pick(rows(page, "lag"), Topic="elsewhere", Lag="6")
        check('weir_group_lag{group="g",topic="both"} 12\n' in get(own, "/metrics")[2], "the metric")
        pick(rows(page, "topics"), Topic="both", Partitions="2", Led__here="1")
        visit(page, other)
        check(rows(page, "lag") == [] and "Only groups that this broker coordinates" in text(page, "#lag-note"), text(page, "#lag-note"))
        other.kill()
        visit(page, own)
        pick(rows(page, "lag"), Topic="both", Partitions="2 (1 unknown)", Lag="≥ 6")
        pick(rows(page, "lag"), Topic="elsewhere", Lag="unknown")
        check("Lag is unknown for 2 committed offsets" in text(page, "#lag-note"), text(page, "#lag-note"))
        test.prove("the coordinator asks the other leader, and gives a lower bound or no figure while that is down")


def test_with_an_authorizer_the_other_routes_hide_names_too(test):
    proxied = {"X-Forwarded-For": "192.0.2.1"}
    authorizer = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users": "User:ANONYMOUS"}
    for number, (overrides, in_metrics) in enumerate([({}, True), (authorizer, False), (authorizer | {"http.show.names": "metrics"}, True)]):
        server = Weir(test, f"server-{number}", overrides=overrides)
        budgeted.create(server.wire(), "secret-topic")
        equal(["secret-topic" in get(server, "/metrics", it)[2] for it in ({}, proxied)], [True, in_metrics], f"names in /metrics with {overrides}")
        check("secret-topic" not in str(load(server, "/status/topics", proxied)), "the status page shows a name")
        server.kill()
    test.prove("with an authorizer, only local requests get topic labels, unless http.show.names=metrics")
