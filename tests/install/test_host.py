"""What Kafka gets from the JDK and the machine, not from a property: host names, addresses, socket options and character sets."""

import contextlib
import ctypes
import os
import socket
from pathlib import Path

import pytest

from install.program import contains, run
from install.test_takeover import blockers, report
from weirtest import access, brokers
from weirtest.kit import check, equal, wait_until
from weirtest.weir import Weir, fill, read_all
from weirtest.wire import Client

CLONE_NEWNS, CLONE_NEWUTS, CLONE_NEWNET = 0x20000, 0x4000000, 0x40000000
FULL = "kafka-0.kafka-headless.prod.svc.cluster.local"
LOCALHOST = "::1 localhost\n127.0.0.1 localhost\n"
IPV6_FIRST = "-Djava.net.preferIPv6Addresses=true"
# The host name, its lines of /etc/hosts, a JVM option, and the canonical name.
MACHINES = [
    ("kafka-0", f"127.0.0.2 {FULL} kafka-0", "-Dnone", FULL),
    ("kafka-0", "127.0.0.2 kafka-0 kafka-0.example", "-Dnone", "kafka-0"),
    ("kafka-0", "127.0.0.2 first.example\n127.0.0.2 kafka-0.example kafka-0", "-Dnone", "first.example"),
    ("kafka-0", "::1 six.example kafka-0\n127.0.0.2 four.example kafka-0", "-Dnone", "four.example"),
    ("kafka-0", "fd00::2 six.example kafka-0\n127.0.0.2 four.example kafka-0", IPV6_FIRST, "six.example"),
    ("localhost", "", "-Dnone", "localhost"),
]
JAVA = "class Name { public static void main(String[] a) throws Exception { System.out.print(java.net.InetAddress.getLocalHost().getCanonicalHostName()); } }"


def isolate(test):
    """Gives this process a network with only loopback, a host name and /etc/hosts of its own. Returns the function that sets both."""
    equal(ctypes.CDLL(None).unshare(CLONE_NEWNS | CLONE_NEWUTS | CLONE_NEWNET), 0, "the result of unshare")
    (hosts := test.scratch / "hosts").write_text(LOCALHOST)
    (switch := test.scratch / "nsswitch.conf").write_text("hosts: files\n")
    (conf := test.scratch / "host.conf").write_text("multi on\n")
    test.run("mount", "--make-rprivate", "/")
    for file in (hosts, switch, conf):
        test.run("mount", "--bind", file, f"/etc/{file.name}")
    test.run("ip", "link", "set", "lo", "up")

    def become(name, lines):
        socket.sethostname(name)
        hosts.write_text(f"{LOCALHOST}{lines}\n")
    return become


def listening_on(test, host, name="weir", advertised="127.0.0.1", **options):
    ports = brokers.free_port(), brokers.free_port()
    return Weir(test, name, ports=ports, **options, overrides={
        "listeners": f"PLAINTEXT://{host}:{ports[0]},CONTROLLER://127.0.0.1:{ports[1]}", "advertised.listeners": f"PLAINTEXT://{advertised}:{ports[0]}"})


def advertised_host(server):
    return server.wire().call("Metadata", topics=[], create=False, authorized=False)["brokers"][0]["host"]


@pytest.mark.root
def test_an_empty_host_is_advertised_as_the_canonical_name(test):
    become = isolate(test)
    server = listening_on(test, "", advertised="")
    check(server.said("WARN", "does not resolve"), "a host name that is not in /etc/hosts is not reported")
    for name, lines, option, canonical in MACHINES:
        server.stop()
        become(name, lines)
        os.environ["KAFKA_OPTS"] = option
        server.start()
        equal(advertised_host(server), canonical, f"the advertised host with {lines!r}")
    test.prove(f"{len(MACHINES)} machines advertise their canonical name")

    file = server.dir / "server.properties"
    equal([it for it in report(test, file)["warnings"] if it["id"] == "listeners"], [], "warnings on the same machine")
    become(*MACHINES[0][:2])
    contains(str(report(test, file)["warnings"]), f"registered with PLAINTEXT://localhost:{server.port}", f"will advertise PLAINTEXT://{FULL}:")
    test.prove("the takeover plan warns if the address differs from the node's registration")


@pytest.mark.root
@pytest.mark.jvm
def test_the_jdk_finds_the_same_names(test):
    become = isolate(test)
    (source := test.scratch / "Name.java").write_text(JAVA)
    test.run("javac", "-J-XX:TieredStopAtLevel=1", source)
    for name, lines, option, canonical in MACHINES:
        become(name, lines)
        equal(test.run("java", option, "-cp", test.scratch, "Name"), canonical, f"Java's name with {lines!r}")
    test.prove("the expected names are the JDK's")


@pytest.mark.root
def test_listeners_bind_the_addresses_that_java_binds(test):
    isolate(test)

    def accepts(address, port):
        with contextlib.suppress(ConnectionRefusedError), socket.create_connection((address, port), 60):
            return True
        return False
    ipv4_stack = "-Djava.net.preferIPv4Stack=true"
    for number, (host, option, has_ipv6) in enumerate([("localhost", "", False), ("0.0.0.0", "", True), ("", "", True),
                                                       ("0.0.0.0", ipv4_stack, False), ("", ipv4_stack, False)]):
        server = listening_on(test, host, f"weir-{number}", prefix=["env", f"KAFKA_JVM_PERFORMANCE_OPTS={option}"])
        equal([accepts(it, server.port) for it in ("127.0.0.1", "::1")], [True, has_ipv6], f"IPv4 and IPv6 on {host!r} with {option!r}")
        server.stop()
    test.prove("a name means its IPv4 address, and a wildcard means both families unless the JVM options prefer the IPv4 stack")


@pytest.mark.root
def test_both_ends_send_keepalive_probes_at_the_system_s_time(test):
    isolate(test)
    Path("/proc/sys/net/ipv4/tcp_keepalive_time").write_text("20")
    server = Weir(test)
    equal(server.wire().create_topic("t"), 0, "CreateTopics")
    test.spawn(brokers.BINARY, "consume", "-b", server.bootstrap, "-t", "t")

    def seconds_to_probe(column):
        """Of the established connections whose local (1) or remote (2) port is the server's."""
        rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()]
        timers = [it[5].split(":") for it in rows if it[column].endswith(f":{server.port:04X}") and it[3] == "01"]
        return [int(ticks, 16) / os.sysconf("SC_CLK_TCK") for kind, ticks in timers if kind == "02"]
    for column, end in ((1, "server"), (2, "client")):
        seconds = wait_until(lambda column=column: seconds_to_probe(column), f"a keepalive timer at the {end}'s end")
        check(max(seconds) <= 20, end, seconds)
    test.prove("accepted and outgoing connections follow tcp_keepalive_time")


def test_the_takeover_plan_finds_a_taken_http_port(test):
    server = Weir(test)
    file = server.dir / "server.properties"
    equal([it for it in report(test, file)["warnings"] if it["id"] == "listeners"], [], "warnings about the node's own ports")
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        for stop in (lambda: None, server.stop):
            stop()
            for host in ("127.0.0.1", "localhost", "0.0.0.0", ""):
                contains(blockers(test, file, f"http.listener={host}:{port}"), f"listeners: port {port} of http.listener", "another process")
            report(test, file, f"http.listener=127.0.0.2:{port}")
    test.prove("a port of another process blocks; the node's own port and another address do not")


def test_a_password_matches_as_java_reads_it(test):
    password, ports, port = "Straße-Ü€-voilà", (brokers.free_port(), brokers.free_port()), brokers.free_port()
    (jaas := test.scratch / "jaas.conf").write_text(f'KafkaClient {{ {access.LOGIN_MODULE} username="bob" password="plain"; }};')
    server = Weir(test, ports=ports, overrides=access.properties(ports, port) | {
        "listener.name.users.plain.sasl.jaas.config": f'{access.LOGIN_MODULE} user_alice="{password}" user_bob="plain";'})
    client = Client(f"127.0.0.1:{port}")
    client.call("SaslHandshake", mechanism="PLAIN")
    equal(client.call("SaslAuthenticate", token=f"\0alice\0{password.encode().decode('latin-1')}".encode())["error"], 0, "a Java client's login")
    file, common = test.scratch / "client.properties", "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n"
    command = ["topic", "--list", "-b", f"127.0.0.1:{port}", "--command-config", file]
    file.write_text(f'{common}sasl.jaas.config={access.LOGIN_MODULE} username="alice" password="{password}";\n', "utf-8-sig")
    run(test, *command)
    file.write_text(common)
    run(test, *command, env={"JAVA_TOOL_OPTIONS": f"-Djava.security.auth.login.config={jaas}"})
    server.stop()
    test.prove("the server and the commands read ISO 8859-1; a JAAS file is found through any variable with JVM options")


@pytest.mark.parametrize("encoding", ["cp1252", "utf-8"])
def test_a_directory_that_an_older_version_named_differently_is_kept(test, encoding):
    written = test.scratch / "Übung"
    server = Weir(test, data=written)
    equal(server.wire().create_topic("t"), 0, "CreateTopics")
    records = fill(server, "t", 10)
    server.stop()
    javas, older = (Path(str(written).encode().decode(it)) for it in ("latin-1", encoding))
    javas.rename(older)
    server.start()
    equal(read_all(server, "t"), records, "the records")
    check(server.said("WARN", "which has the data") and not javas.exists(), server.tail())
    test.prove(f"a path that was read as {encoding} keeps its data")
