"""What a service manager sees of `weir server`: notifications, reloads, exit codes and the priorities of its log."""

import os
import pty
import signal
import socket
import ssl
import subprocess
import threading
import time

import pytest

from weirtest import brokers, jvm, wire
from weirtest.cluster import WEIR, Cluster
from weirtest.encrypted import Listeners
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.weir import SLOW_DISK, Weir, preloaded

# Makes standard error look like a connection to the journal.
JOURNAL = ["sh", "-c", 'export JOURNAL_STREAM=$(stat -L -c %d:%i /proc/self/fd/2); exec "$@"', "-"]
STALL_US = 300_000_000


class Manager:
    """The receiving end of NOTIFY_SOCKET. `messages` has the assignments of each datagram."""

    def __init__(self, name):
        self.prefix, self.messages = ["env", f"NOTIFY_SOCKET={name}"], []
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.socket.bind(str(name).replace("@", "\0"))
        threading.Thread(target=self.receive, daemon=True).start()

    def receive(self):
        while True:
            self.messages.append(dict(line.split("=", 1) for line in self.socket.recv(4096).decode().splitlines()))

    def count(self, name):
        return sum(name in it for it in self.messages)

    def wait_for(self, status):
        return wait_until(lambda: next((it for it in self.messages if status in it["STATUS"]), None), lambda: f"{status!r} in {self.messages}")


def set_property(server, line):
    with open(server.dir / "server.properties", "a") as file:
        file.write(f"{line}\n")


def reload(server, manager):
    before = manager.count("READY")
    server.process.send_signal(signal.SIGHUP)
    wait_until(lambda: manager.count("READY") > before, "the end of the reload")


def member_without_controllers(test, **options):
    port = brokers.free_port()
    return Weir(test, wait=False, ports=(port, brokers.free_port()), **options, overrides={
        "process.roles": "broker", "listeners": f"PLAINTEXT://127.0.0.1:{port}", "initial.broker.registration.timeout.ms": 600_000,
        "controller.quorum.voters": f"101@127.0.0.1:{brokers.free_port()}"})


def test_recovery_and_shutdown_extend_the_timeout_only_while_they_advance(test):
    hold, held, manager = test.scratch / "hold", test.scratch / "held", Manager(test.scratch / "notify")
    server = Weir(test, overrides={"scrub.bytes.per.second": 0, "logging.level": "warn"}, prefix=preloaded(test, SLOW_DISK, HOLD=hold, HELD=held))
    client = server.wire()
    equal(client.create_topic("t", 4), 0, "CreateTopics")
    equal([client.produce("t", index, wire.batch([b"a"])) for index in range(4)], [(0, 0)] * 4, "Produce")
    server.kill()

    hold.touch()
    server.command = [*manager.prefix, *server.command]
    server.launch()
    wait_until(held.exists, "the recovery reads the partition")
    equal(int(manager.wait_for("recovering logs")["EXTEND_TIMEOUT_USEC"]), STALL_US, "the extension")
    set_property(server, "logging.level=info")
    server.process.send_signal(signal.SIGHUP)

    def is_silent():
        before = len(manager.messages)
        time.sleep(2.2)
        return len(manager.messages) == before
    wait_until(is_silent, "a recovery that hangs no longer extends the timeout")
    equal(manager.count("READY"), 0, "READY during recovery")
    hold.unlink()
    equal(manager.wait_for("serving"), {"READY": "1", "STATUS": f"serving on {server.bootstrap}"}, "the notification")
    # This line is at the level that the reload has set.
    server.said_soon("flushed the recovered logs")
    server.said_soon("the reload is complete")
    equal(server.wire().produce("t", 0, wire.batch([b"b"])), (0, 1), "Produce once it is ready")

    hold.touch()
    server.process.terminate()
    check("EXTEND_TIMEOUT_USEC" in manager.wait_for("closing 4 logs") and manager.count("STOPPING") == 1, manager.messages)
    server.process.send_signal(signal.SIGHUP)
    hold.unlink()
    equal(server.process.wait(WAIT), 0, "the exit code")
    test.prove("READY follows the recovery, a hang is not reported as progress, and SIGHUP ends neither a startup nor a shutdown")


def test_the_wait_for_the_quorum_gets_its_own_timeout_and_is_not_ready(test):
    manager = Manager(f"@weir-test-{os.getpid()}")
    server = member_without_controllers(test, prefix=manager.prefix)
    equal(int(manager.wait_for("waiting for the controller quorum")["EXTEND_TIMEOUT_USEC"]), STALL_US + 600_000_000, "the extension")
    equal(server.stop(), 0, "the exit code")
    manager.wait_for("stopped")
    equal(manager.count("READY"), 0, "READY")
    test.prove("a member without controllers says what it waits for, on an abstract socket, and is never ready")


def test_sighup_while_the_properties_are_read_does_not_end_the_server(test):
    server, pipe = Weir(test), test.scratch / "pipe"
    server.stop()
    os.mkfifo(pipe)
    file, server.command = server.command[-1], ["env", "--default-signal", *server.command[:-1], pipe]
    server.launch()
    with open(pipe, "w") as properties, open(file) as original:
        server.process.send_signal(signal.SIGHUP)
        properties.write(original.read())
        os.replace(file, pipe)
    server.wait_ready()
    test.prove("the server serves after a SIGHUP that arrived before it had its configuration")


@pytest.mark.root
def test_sigterm_while_the_first_process_of_a_container_reads_its_properties_stops_it(test):
    server, pipe = Weir(test), test.scratch / "pipe"
    server.stop()
    os.mkfifo(pipe)
    file, server.command = server.command[-1], ["unshare", "--pid", "--fork", "--kill-child", *server.command[:-1], pipe]
    server.log_before = server.log.stat().st_size
    server.launch()
    with open(pipe, "w") as properties, open(file) as original:
        [first] = jvm.children(server.pid)
        os.kill(first, signal.SIGTERM)
        properties.write(original.read())
    equal(server.process.wait(WAIT), 0, "the exit code")
    check(server.said("starting weir", "pid=1") and server.said("stopping", "SIGTERM"), server.tail())
    test.prove("process 1, whose signals without a handler the kernel discards, obeys a SIGTERM from before its configuration")


@pytest.mark.external
def test_sighup_reloads_certificates_and_log_levels(test):
    listeners, manager = Listeners(test.scratch, SSL="SSL"), Manager(test.scratch / "notify")
    server = Weir(test, ports=listeners.ports, overrides=listeners.properties() | {"logging.level": "warn"}, prefix=manager.prefix)
    manager.wait_for("serving")
    check(not server.said(": started "), "logging.level has no effect at startup")
    connected = listeners.connect("SSL")

    renewed = listeners.authority.issue("renewed")
    os.replace(renewed.properties()["ssl.keystore.location"], listeners.identity.properties()["ssl.keystore.location"])
    set_property(server, "logging.level=info\nssl.key.password=canary")
    reload(server, manager)
    equal(listeners.connect("SSL").socket.getpeercert(True), ssl.PEM_cert_to_DER_cert(renewed.certificate.read_text()), "the certificate")
    check(server.said("INFO", "the reload is complete") and server.said("WARN", "only after a restart", "ssl.key.password"), server.tail())
    check(not server.said("canary") and any("RELOADING" in it and "MONOTONIC_USEC" in it for it in manager.messages), manager.messages)

    with open(listeners.identity.properties()["ssl.keystore.location"], "w") as store:
        store.write("broken")
    set_property(server, "logging.level=loud")
    reload(server, manager)
    check(server.said("keeping the previous log levels", "loud") and server.said("keeping the previous TLS configuration"), server.tail())
    (server.dir / "server.properties").unlink()
    reload(server, manager)
    check(server.said("keeping the previous log levels", "cannot read"), server.tail())
    equal([it.topics() for it in (connected, listeners.connect("SSL"))], [{}, {}], "Metadata on an old and a new connection")
    test.prove("a reload applies a new certificate and level at once, and keeps both if their files are broken")


def test_closing_the_terminal_still_stops_the_server(test):
    server = Weir(test)
    server.stop()
    terminal, device = pty.openpty()
    with open(server.log, "ab") as log:
        server.log_before = log.tell()
        server.process = subprocess.Popen([*brokers.DIE_WITH_PARENT, "env", "--default-signal", "setsid", "--ctty", *server.command],
                                          stdin=device, stdout=log, stderr=log)
    server.said_soon(": started ")
    server.process.send_signal(signal.SIGHUP)
    server.said_soon("the reload is complete")
    os.close(terminal)
    equal(server.process.wait(WAIT), 0, "the exit code")
    test.prove("SIGHUP reloads while the terminal is open, and shuts down once it is closed")


def test_only_a_wrong_configuration_has_the_exit_code_that_prevents_a_restart(test):
    stopped, running = Weir(test, "stopped"), Weir(test, "running")
    equal(stopped.wire().create_topic("t", 3), 0, "CreateTopics")
    stopped.stop()
    tls = ["listeners=SSL://127.0.0.1:0", "ssl.keystore.location=missing.p12"]
    member = ["process.roles=broker", "controller.listener.names=C", f"controller.quorum.voters=9@127.0.0.1:{brokers.free_port()}"]
    combined = ["controller.listener.names=C", "listeners=PLAINTEXT://127.0.0.1:0,C://127.0.0.1:1", "cluster.id=MkU3OEVBNTcwNTJENDM2Qg",
                "controller.quorum.voters=1@127.0.0.1:1,2@127.0.0.1:2,3@127.0.0.1:3"]
    for number, (code, words, properties) in enumerate([
            (78, "num.partitions", ["num.partitions=many"]),
            (78, "logging.level", ["logging.level=loud"]),
            (78, "max.partitions", ["max.partitions=100000000"]),
            (78, "max.partitions", [f"log.dirs={stopped.data}", "max.partitions=2"]),
            (78, "node.id", [f"log.dirs={stopped.data}", "node.id=2"]),
            (78, "missing.p12", tls),
            (78, "SASL", ["listeners=SASL_PLAINTEXT://127.0.0.1:0", "sasl.enabled.mechanisms=PLAIN", "inter.broker.listener.name=SASL_PLAINTEXT",
                          "sasl.mechanism.inter.broker.protocol=PLAIN"]),
            (78, "Kafka's jars", [*combined, "kafka.libs=missing"]),
            (1, "in use", [f"listeners=PLAINTEXT://{running.bootstrap}"]),
            (1, "in use", [f"http.listener={running.http}"]),
            (1, "lock", [f"log.dirs={running.data}"]),
            (1, "mount", ["log.dirs.auto.format=false"]),
            (1, "log.dirs", [f"log.dirs={stopped.log}/data"]),
            (1, "controller", [*member, "initial.broker.registration.timeout.ms=100"])]):
        properties = ["listeners=PLAINTEXT://127.0.0.1:0", "http.listener=", f"log.dirs=data-{number}", *properties]
        for flags, expected in [(["--config-error-exit-code=78"], code), ([], 1)][:2 if number == 0 else 1]:
            done = subprocess.run([brokers.BINARY, "server", *flags, *(f"--override={it}" for it in properties)], capture_output=True, text=True,
                                  timeout=WAIT, check=False)
            check(done.returncode == expected and words in done.stderr.rpartition("\nweir: ")[2], properties, done.returncode, done.stderr)
    test.prove("eight wrong configurations exit with the chosen code, and with 1 without the flag; six transient failures exit with 1")


@pytest.mark.parametrize("log_format", ["text", "json"])
def test_every_line_for_the_journal_has_its_priority(test, log_format):
    def priorities(prefix, *properties):
        with open(test.scratch / "stderr", "w+") as stream:
            subprocess.run([*prefix, brokers.BINARY, "server", "--log-level=debug", f"--log-format={log_format}",
                            *(f"--override={it}" for it in properties)], stderr=stream, timeout=WAIT, check=False)
            stream.seek(0)
            return [line[:3] for line in stream]
    refused = ["log.dirs.auto.format=false", "no.such.property=1"]
    found = priorities(JOURNAL, *refused)
    equal((set(found), found[-1]), ({"<3>", "<4>", "<6>", "<7>"}, "<3>"), "the priorities")
    check(log_format == "json" or found.count("<7>") > 10, "the lines of the plan are not all at the debug level:", found)
    found = priorities(JOURNAL, "num.partitions=0", "log.retention.ms=x")
    check(len(found) > 1 and set(found) == {"<3>"}, found)
    check(not any(it.startswith("<") for it in priorities(["env", "JOURNAL_STREAM=1:2"], *refused)), "a redirected log has priorities")
    test.prove("messages of several lines have their priority on each, and only if standard error is the journal")


@pytest.mark.jvm
@pytest.mark.seconds(15)
def test_a_combined_node(test):
    manager = Manager(test.scratch / "notify")

    def prepare(cluster):
        cluster[1].prefix = [*JOURNAL, *manager.prefix]
        cluster[1].properties |= {
            "kafka.controller.enable": "true", "sasl.enabled.mechanisms": "SCRAM-SHA-256",
            "listeners": f"{cluster[1].properties['listeners']},SASL_PLAINTEXT://127.0.0.1:{brokers.free_port()}",
            "listener.security.protocol.map": f"{cluster[1].properties['listener.security.protocol.map']},SASL_PLAINTEXT:SASL_PLAINTEXT"}
    with Cluster(test, kinds=(WEIR,), controllers=0, prepare=prepare, short_sessions=True) as cluster:
        node = cluster[1]
        manager.wait_for("serving")
        steps = " ".join(it["STATUS"] for it in manager.messages)
        check(all(it in steps for it in ("starting", "waiting for the controller quorum", "registering", "unfence")), steps)
        [controller] = jvm.children(node.pid)
        with open(f"/proc/{controller}/environ", "rb") as variables:
            check(b"NOTIFY_SOCKET" not in variables.read(), "the controller can notify the service manager")
        check(node.said("<4>", "SCRAM is enabled", "--add-scram") and not node.said("--offline"), node.tail())
        # The JVM's output is a pipe, to which this test can write as Log4j would.
        with open(f"/proc/{controller}/fd/2", "w") as output:
            output.write("ERROR Example: broken\nWARN Example: odd\n")
        node.said_soon("<3>", "Example: broken")
        node.said_soon("<4>", "Example: odd")
        node.stop()
        manager.wait_for("moving leadership")
    test.prove("a combined node reports each wait; its JVM has no NOTIFY_SOCKET, and the JVM's errors have the priority of errors")
