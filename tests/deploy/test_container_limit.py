"""`--container-limit`, from which the Helm chart takes its budget."""

import json
import re
import subprocess
import urllib.error
import urllib.request
from pathlib import Path

import pytest

from deploy.test_strimzi import probe
from install.program import Container
from weirtest import brokers
from weirtest.cluster import WEIR, Cluster
from weirtest.kit import WAIT, check, equal, wait_until

MIB = 1 << 20
COMBINED = ["controller.quorum.voters=1@a:9093,2@b:9093,3@c:9093", "controller.listener.names=CONTROLLER",
            "listeners=PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093"]


def plan(*arguments, properties=()):
    return subprocess.run([brokers.BINARY, "plan", *arguments, *(f"--override={it}" for it in properties)], capture_output=True, text=True,
                          check=False)


def fitted(limit_mib, properties=()):
    done = plan(f"--container-limit={limit_mib}MiB", "--format=json", properties=properties)
    equal(done.returncode, 0, f"the exit code after {done.stderr}")
    return json.loads(done.stdout)


def test_the_budget_grows_with_the_limit_and_its_plan_fits(test):
    for properties in ([], COMBINED, ["socket.buffers.max.bytes=100MiB"]):
        plans = {limit: fitted(limit, properties) for limit in (700, 1024, 2048, 4096, 65536)}
        budgets = [it["limit_bytes"] for it in plans.values()]
        equal(budgets, sorted(set(budgets)), "the budgets")
        for limit, it in plans.items():
            left = limit * MIB - it["container_bytes"]
            check(left >= 0 and (limit < 4096 or 0 <= left - it["page_cache_bytes"] < 2 * MIB), f"{left} bytes are left of {limit} MiB")
    equal([fitted(limit)["limit_bytes"] // MIB for limit in (128, 1536)], [64, 256], "the budgets of the guide's limits")
    check("set memory.budget.bytes=256MiB" in plan("--container-limit=1536MiB").stdout, "the text does not name the budget")
    test.prove("the budget follows the limit, beside child JVMs, socket buffers and the page cache")


def test_the_recommended_limit_covers_what_a_pause_queues(test):
    for properties, each, pause in [([], 8 * MIB, 1024 * MIB), (["socket.buffers.max.bytes=64MiB", "max.connections=100"], 4 * MIB, 400 * MIB),
                                    (["socket.receive.buffer.bytes=102400", "max.connections=1000"], 204_800, 204_800_000)]:
        it = json.loads(plan("--format=json", properties=["memory.budget.bytes=256MiB", *properties]).stdout)
        equal((it["pause_connection_bytes"], it["pause_bytes"]), (each, pause), f"the pause with {properties}")
        check(it["recommended_container_bytes"] >= it["container_bytes"] + pause, it)
    test.prove("the plan says what a pause queues for each connection and in all")


def test_a_limit_that_cannot_be_used_is_explained(test):
    for properties in ([], COMBINED, ["max.partitions=100000"]):
        refused = plan("--container-limit=20MiB", properties=properties)
        equal(refused.returncode, 1, "the exit code")
        needed = int(re.search(r"a container of at least (\d+) MiB", refused.stderr)[1])
        equal(fitted(needed, properties)["container_bytes"], needed * MIB, "the plan for the limit that the error names")
    check("that property is set" in plan("--container-limit=2GiB", properties=["memory.budget.bytes=64MiB"]).stderr, "two budgets are accepted")
    equal([plan(f"--container-limit={it}").returncode for it in ("2 gigs", "0", str(2**63 - 1))], [2, 1, 0], "the exit codes")
    test.prove("the error for a small limit names one that is enough")


def in_sync(server):
    try:
        return urllib.request.urlopen(f"http://{server.http}/readyz/in-sync", timeout=WAIT).read().decode()
    except urllib.error.HTTPError as error:
        return error.read().decode()


def commit_40_mb(server):
    client, groups = server.wire(), [f"g{it}" for it in range(100)]
    client.create_topic("t", 100)
    client.find_coordinator("g0")
    topics = [{"name": "t", "partitions": [{"index": it, "offset": 7, "leader_epoch": -1, "metadata": "m" * 4000} for it in range(100)]}]
    for group in groups:
        wait_until(lambda it=group: not client.call("OffsetCommit", group=it, generation=-1, member="", topics=topics)["topics"][0]["partitions"][0]["error"],
                   "a commit")
    return groups


@pytest.mark.slow
def test_stored_state_comes_before_the_page_cache_or_the_pod_is_not_ready(test):
    test.expect_errors("a partition of __consumer_offsets is unavailable")
    server = Container(test, {"WEIR_DEPLOYMENT": "chart", "KAFKA_LOG_DIRS": test.scratch / "data"}, ["--container-limit=2GiB"])
    groups = commit_40_mb(server)

    def restart(limit_mib, option="--container-limit"):
        server.stop()
        server.arguments = [f"{option}={limit_mib}MiB"]
        server.start()
        return wait_until(lambda: not (said := in_sync(server)).startswith("starting") and said, "the probe's verdict")

    needed = int(re.fullmatch(r"memory: .* `memory` to at least (\d+)Mi\n", restart(128))[1])
    check(server.said("is unavailable", "the chart's value `memory`"), server.tail())
    refused = plan("--container-limit=128MiB", properties=[f"log.dirs={test.scratch}/data"])
    check(refused.returncode == 1 and f"at least {needed} MiB" in refused.stderr, refused.stderr)
    equal(restart(64, "--override=memory.budget.bytes")[:7], "memory:", "the probe with a budget that nothing has measured")
    for limit_mib in (needed, 512):
        equal(restart(limit_mib), "in sync\n", f"the probe in {limit_mib} MiB")
        client = server.wire()
        equal({client.committed(it, "t", 0) for it in groups}, {(0, 7)}, "the offsets")
    test.prove(f"40 MB of offsets load in 512 MiB; in 128 MiB the probe fails and names {needed} MiB, which is enough")


def test_a_restart_reads_old_commits_once_and_in_large_reads(test):
    data, commits = test.scratch / "data", 40_000
    variables = {"KAFKA_LOG_DIRS": data, "KAFKA_OFFSETS_TOPIC_NUM_PARTITIONS": 1, "KAFKA_SCRUB_BYTES_PER_SECOND": 0}
    server = Container(test, variables, ["--container-limit=2GiB"])
    client, sizes, segment = server.wire(), data / "weir-coordinator-sizes", data / f"__consumer_offsets-0/{0:020}.log"
    client.create_topic("t")
    client.find_coordinator("g")
    wait_until(lambda: client.commit("g", "t", 0, 7) == 0, "a commit")
    wait_until(sizes.exists, "the recorded sizes")
    server.kill()
    commit, of_first_run = segment.read_bytes()[8:], sizes.read_text()
    segment.write_bytes(b"".join(offset.to_bytes(8, "big") + commit for offset in range(commits)))

    def passes_of_a_run():
        before = sizes.read_text()
        server.start()
        wait_until(lambda: in_sync(server) == "in sync\n" and sizes.read_text() != before, "the loaded state and its record")
        io = dict(line.split(": ") for line in Path(f"/proc/{server.process.pid}/io").read_text().splitlines())
        server.stop()
        check(int(io["syscr"]) < commits / 4, "too many reads:", io)
        return int(io["rchar"]) // segment.stat().st_size
    passes_of_a_run()
    equal(passes_of_a_run(), 1, "the passes over the log")
    sizes.write_text(of_first_run)
    check(passes_of_a_run() > 1, "startup relies on sizes that are not from the last run")
    test.prove("only the coordinator reads the log, unless the recorded sizes are outdated")


@pytest.mark.full
@pytest.mark.root
@pytest.mark.jvm
def test_a_member_whose_state_does_not_fit_is_not_ready_and_names_enough_memory(test):
    test.expect_errors("a partition of __consumer_offsets is unavailable")
    with Cluster(test, [WEIR], start=False, short_sessions=True) as cluster:
        properties = [f"--override={name}={value}" for name, value in cluster[1].properties.items()
                      if value is not None and "listener" not in name]
        properties.append("--override=controller.listener.names=CONTROLLER")
        server = Container(test, {}, properties)
        groups = commit_40_mb(server)

        def restart(deployment, option):
            server.stop()
            server.variables, server.arguments = {"WEIR_DEPLOYMENT": deployment}, [*properties, option]
            server.start()
            return wait_until(lambda: (said := in_sync(server)).startswith(("memory", "in sync")) and said, "the probe's verdict")

        for deployment, option, small, setting in [("chart", "--container-limit", 128, r"`memory` to at least (\d+)Mi"),
                                                   ("strimzi", "--default-budget", 64, r"`-Xmx: (\d+)m` in jvmOptions and `memory: \d+Mi`")]:
            said = restart(deployment, f"{option}={small}MiB")
            check(needed := re.search(setting, said), said)
            done = probe("readiness", server.http)
            equal((done.returncode, done.stdout), (1, said), "Strimzi's probe")
            equal(restart(deployment, f"{option}={needed[1]}MiB"), "in sync\n", "the probe with the advised memory")
            equal(probe("readiness", server.http).returncode, 0, "the exit code of Strimzi's probe")
            client = server.wire()
            wait_until(lambda it=client: {it.committed(group, "t", 0) for group in groups} == {(0, 7)}, "all offsets")
        server.stop()
    test.prove("under the chart and under Strimzi, the probe fails and names a size in which all groups load")
