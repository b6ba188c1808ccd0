"""scripts/local-cluster.sh, as a user runs it."""

import json
import os
import re
import signal
import subprocess

import pytest

from install.program import contains, run
from weirtest import brokers, frames, jvm, server_log
from weirtest.kit import WAIT, check, equal, lines_of, wait_until

pytestmark = pytest.mark.jvm

SCRIPT = brokers.ROOT / "scripts" / "local-cluster.sh"


@pytest.mark.seconds(40)
def test_local_cluster_sh(test):
    weir, directory = brokers.BINARY, test.scratch / "my cluster"
    ports = [str(brokers.free_port()) for _ in range(9)]
    bootstrap = ",".join(f"127.0.0.1:{port}" for port in ports[:3])
    # The long form fetches Kafka with Maven.
    command = [SCRIPT, "--dir", directory, "--ports", ",".join(ports[:3]), "--http-ports", ",".join(ports[3:6]),
               "--controller-ports", ",".join(ports[6:]), *([] if test.full else ["--kafka-libs", brokers.INTEROP / "kafka-4.4.0" / "libs"])]

    # A suite that runs in the background ignores SIGINT, and so would the script.
    signal.signal(signal.SIGINT, signal.SIG_DFL)

    def refused(*arguments):
        done = subprocess.run([*command, *arguments], stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=WAIT, check=False)
        check(done.returncode != 0, f"{arguments} were accepted")
        return done.stderr

    def start():
        process = test.spawn(*command)
        lines = lines_of(process)
        wait_until(lambda: process.poll() is not None or any("is ready" in line for line in lines), "the cluster is ready", 4 * WAIT)
        equal(process.poll(), None, f"the exit code; its errors: {[it.read_text() for it in test.scratch.glob('err-*.log')]}")
        return process, [int(pid) for pid in re.findall(r"pid (\d+)", "\n".join(lines))]

    def stop(process):
        process.send_signal(signal.SIGINT)
        equal(process.wait(2 * WAIT), 0, "the exit code")

    def check_records():
        equal(test.run(weir, "consume", "-b", bootstrap, "-t", "orders", "--from-beginning", "--max-messages", 3), "1\n2\n3\n", "records")

    check("'70000' is not a port" in refused("--controller-port", "70000"), "a wrong port is not named")
    check("does not hold Apache Kafka's jars" in refused("--kafka-libs", test.scratch), "a wrong directory is not named")
    process, pids = start()
    check("already running" in refused(), "a second cluster in the same directory is not named")
    test.run(weir, "produce", "-b", bootstrap, "-t", "orders", stdin="1\n2\n3\n")
    (topic,) = frames.Client(f"127.0.0.1:{ports[0]}").call("Metadata", topics=None, create=False, authorized=False)["topics"]
    equal(sorted(topic["partitions"][0]["replicas"]), [1, 2, 3], "replicas")
    (shown,) = json.loads(run(test, "cluster", "wait-healthy", "-b", bootstrap, "--brokers", 3, "--timeout", 1000 * WAIT, "--format", "json").stdout)
    check(all(0 < it["memory"]["used_bytes"] < it["memory"]["budget_bytes"] for it in shown["brokers"]), shown)
    active, controllers = shown["quorum"]["leader_id"], [child for pid in pids for child in jvm.children(pid)]
    os.kill(pids[active - 1], signal.SIGKILL if test.full else signal.SIGTERM)
    jvm.wait_gone([controllers[active - 1]])
    test.run(weir, "produce", "-b", bootstrap, "-t", "orders", stdin="4\n")
    check_records()
    run(test, "topic", "-b", bootstrap, "--create", "--topic", "later", "--replication-factor", 2)
    contains(run(test, "cluster", "wait-healthy", "-b", bootstrap, "--timeout", 2500, code=3).stdout,
             f"broker {active} is down", f"controller {active} is down", "under-replicated partitions: 1")
    stop(process)
    jvm.wait_gone(controllers)
    equal([pid for pid in pids if os.path.exists(f"/proc/{pid}")], [], "brokers that are left")
    test.prove("three combined nodes replicate a topic, go on without the node of the active controller, and stop on Ctrl-C")
    if test.full:
        process, _ = start()
        check_records()
        stop(process)
        test.prove("Kafka is fetched from Maven Central, and a second run keeps the data")
    for log in directory.glob("broker-*.log"):
        equal(server_log.problems(log.read_text()), [], f"errors in {log}")
