"""The memory plan in a cgroup: the default budget follows the limit, and a plan that cannot fit is reported."""

import itertools
import json
import subprocess
import sys
import urllib.request

import pytest

from weirtest import brokers, session, stores, wire  # noqa: F401 - session defines FindTransactionCoordinator
from weirtest.budgeted import await_coordinator, check_committed, create, each_partition, partitions_of
from weirtest.cgroups import memory_group
from weirtest.cluster import WEIR, Cluster, errors_in
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.tiered import Tiered, await_offloaded, tiered_topic
from weirtest.weir import Weir

pytestmark = pytest.mark.root

MIB = 1 << 20
COMBINED = ["controller.quorum.voters=1@a:9093,2@b:9093,3@c:9093", "controller.listener.names=CONTROLLER",
            "listeners=PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093"]


def page(server, path):
    """The response, which must have the status 200."""
    with urllib.request.urlopen(f"http://{server.http}{path}", timeout=60) as response:
        return json.load(response) if path in ("/health", "/memory") else response.read()


def plan(prefix, *arguments, properties=()):
    """The budget and the container limit in MiB, and the warnings."""
    done = subprocess.run([*prefix, brokers.BINARY, "plan", "--format=json", *arguments, *(f"--override={it}" for it in properties)],
                          capture_output=True, text=True, check=False)
    equal(done.returncode, 0, f"the exit code after {done.stderr}")
    planned = json.loads(done.stdout)
    return planned["limit_bytes"] / MIB, planned["container_bytes"] / MIB, done.stderr


def commit(client, group):
    """Commits 400 KB of offsets, and returns the errors."""
    topics = each_partition(["t"], 100, offset=7, leader_epoch=-1, metadata="m" * 4000)
    return {it["error"] for it in partitions_of(client.call("OffsetCommit", group=group, generation=-1, member="", topics=topics))}


@pytest.mark.full
def test_a_kill_at_the_limit_is_counted(test):
    """Without this, the attacks could pass in a cgroup that enforces or reports nothing."""
    # The pages are locked, so that swap cannot take them.
    program = f"import ctypes; ctypes.CDLL(None).mlockall(2); b'x' * {64 * MIB}"
    with memory_group(32 * MIB) as group:
        equal((subprocess.call([*group.prefix, sys.executable, "-c", program]), group.oom_kills()), (-9, 1), "the exit code and the kills")
    test.prove("the kernel kills a process that exceeds the limit, and the cgroup reports it")


def test_the_default_budget_is_the_largest_whose_plan_fits(test):
    with memory_group(128 * MIB) as group:
        for limit, properties, budget, fits in [
                (128, [], 64, True), (57, [], 28, True), (511, [], 255, True), (512, [], 256, True), (8192, [], 256, True), (24, [], 32, False),
                (128, ["socket.buffers.max.bytes=28MiB"], 100, True), (128, ["memory.budget.bytes=256MiB"], 256, False),
                (700, COMBINED, 94, True), (300, COMBINED, 32, False)]:
            group.limit(limit * MIB)
            planned, container, said = plan(group.prefix, properties=properties)
            equal((planned, container <= limit, "exceeds the memory of the cgroup" not in said), (budget, fits, fits), f"in {limit} MiB with {properties}")
        check("512 MiB for the JVM" in said and "the limit is 300 MiB" in said, said)
        if group.is_v1:
            # Version 1 reports the limits of ancestors that a container cannot see.
            group.limit(128 * MIB)
            remount = 'umount --lazy /sys/fs/cgroup && mount -t cgroup -o memory cgroup /mnt && exec "$@"'
            equal(plan([*group.prefix, "unshare", "--cgroup", "--mount", "sh", "-c", remount, "-"])[0], 64, "the budget in a cgroup namespace")
    test.prove("the budget, the socket buffers and the controller's JVM fit in an ancestor's limit, or a warning has the figures")


def test_the_server_follows_the_plan_and_reports_a_limit_that_is_too_small(test):
    with memory_group(128 * MIB) as group:
        server = Weir(test, budget=None, prefix=group.prefix)
        file = server.dir / "server.properties"
        memory = page(server, "/memory")
        container = {"planned": 128 * MIB, "page_cache": 1024 * MIB, "limit": 128 * MIB, "limit_of": "the cgroup"}
        equal((memory["limit"], memory["container"]), (64 * MIB, container), "/memory")
        check(server.said("the cgroup has 128 MiB, so the budget is 64 MiB") and server.said("memory plan", f"limit_bytes={128 * MIB}"), server.tail())
        check(server.said("disk space", "free_bytes=") and not server.said("exceeds the memory"), server.tail())
        equal(page(server, "/health")["status"], "ok", "the status")

        equal(server.wire().alter("1", {"memory.budget.bytes": 100 * MIB}, kind=4)[0], 0, "raising the budget")
        server.said_soon("WARN", "the limit is 128 MiB, but the plan needs 164 MiB")
        server.stop()
        equal(plan(group.prefix, file)[:2], (100, 164), "the plan of the raised budget")
        server.start()
        # The listeners accept clients a moment before the server counts as started.
        server.said_soon("INFO", "started", "milliseconds=")
        health = page(server, "/health")
        check(health["status"] == "degraded" and "100 MiB of budget" in health["problems"]["memory_limit"], health)
        check(server.said("WARN", "the limit is 128 MiB, but the plan needs 164 MiB"), server.tail())
        equal((page(server, "/livez"), page(server, "/readyz")), (b"live\n", b"ready\n"), "the probes")
        group.limit(164 * MIB)
        wait_until(lambda: page(server, "/health")["status"] == "ok", "the problem ends with a higher limit")
        equal(server.stop(), 0, "the exit code")
    test.prove("the server and weir plan agree; a plan beyond the limit degrades /health, but not the probes, until the limit is raised")


def test_the_default_budget_holds_the_stored_state(test):
    server = Weir(test, budget=None, overrides={"offsets.topic.num.partitions": 2})
    client, groups = server.wire(), [f"group-{number}" for number in range(60)]
    create(client, "t", 100)
    equal(client.produce("t", 0, wire.batch([b"a"])), (0, 0), "Produce")
    await_coordinator(client)
    for name in groups:
        equal(commit(client, name), {0}, "the errors of a commit")
    server.kill()
    with memory_group(72 * MIB) as group:
        budget, _, said = plan(group.prefix, server.dir / "server.properties")
        check(36 < budget < 96 and "the stored state needs that much" in said, budget, said)
        server.command = [*group.prefix, *server.command]
        server.start()
        client = server.wire()
        await_coordinator(client)
        for name in groups:
            check_committed(client, name, ["t"], 100, 7)
        equal(page(server, "/memory")["limit"], budget * MIB, "the server's budget")
        equal(list(page(server, "/health")["problems"]), ["memory_limit"], "the problems")
        equal(server.stop(), 0, "the exit code")
    test.prove(f"24 MB of offsets get a budget of {budget} MiB where only 36 MiB fit, and all of them are loaded")


def test_a_budget_that_groups_have_filled_is_the_same_after_a_restart(test):
    with memory_group(80 * MIB) as group:
        server = Weir(test, budget=None, prefix=group.prefix, overrides={"offsets.topic.num.partitions": 2})
        client = server.wire()
        create(client, "t", 100)
        await_coordinator(client)
        admitted = next(number for number in itertools.count() if commit(client, f"group-{number}") != {0})
        server.kill()
        server.start()
        client = server.wire()
        await_coordinator(client)
        check_committed(client, f"group-{admitted - 1}", ["t"], 100, 7)
        equal(page(server, "/memory")["limit"], 40 * MIB, "the budget")
        equal(server.stop(), 0, "the exit code")
    test.prove(f"the {admitted} groups that fill the lowered budget do not raise it beyond the container")


def test_the_default_budget_holds_the_segments_of_a_stray_directory(test):
    server = Weir(test, budget=None)
    server.stop()
    server.partition("stray").mkdir()
    for offset in range(16_000):
        (server.partition("stray") / f"{offset:020}.log").touch()
    with memory_group(48 * MIB) as group:
        file = server.dir / "server.properties"
        refused = subprocess.run([brokers.BINARY, "server", file, "--override=memory.budget.bytes=24MiB"], capture_output=True, text=True,
                                 timeout=WAIT, check=False)
        check(refused.returncode == 1 and "segments" in refused.stderr, "the budget that fits is enough:", refused.stderr)
        server.command = [*group.prefix, *server.command]
        server.start()
        check(server.said("the stored state needs that much") and server.said("renamed it as stray"), server.tail())
        equal(server.stop(), 0, "the exit code")
    test.prove("16,000 segments that startup charges before it sets them aside raise the default budget")


def test_a_node_with_remote_segments_keeps_the_default_budget(test):
    server = Tiered(test, stores.Directory(test.scratch / "store"), budget_mib=None)
    client = server.wire()
    tiered_topic(client, "t")
    for offset in range(2):
        equal(client.produce("t", 0, wire.batch([b"a" * 600_000])), (0, offset), "Produce")
    await_offloaded(server, "t")
    server.stop()
    with memory_group(128 * MIB) as group:
        file = server.dir / "server.properties"
        equal(plan(group.prefix, file, properties=[f"log.dirs={test.scratch}/empty"])[0], 64, "the budget of a new node")
        budget, _, said = plan(group.prefix, file)
        check(budget == 256 and "it includes remote segments" in said and "exceeds the memory of the cgroup" in said, budget, said)
    test.prove("the memory of remote segments cannot be measured, so the default is not lowered, and a warning says so")


def register_ids(server, count):
    """Registers transactional ids of 4 KB, which are idle at once. Returns the memory of all ids that are kept."""
    client = server.wire()
    wait_until(lambda: client.call("FindTransactionCoordinator", key="any", type=1)["error"] == 0, "a transaction coordinator")
    wait_until(lambda: server.metrics()['weir_transaction_coordinator_partitions{state="active"}'] == "1", "the ids are loaded")
    errors = {client.call("InitProducerId", transactional_id=f"{it:04000}", timeout_ms=1)["error"] for it in range(count)}
    equal(errors - {0}, set(), "the errors of InitProducerId")
    return server.metric("weir_transaction_state_bytes")


IDLE_AT_ONCE = {"transaction.state.log.num.partitions": 1, "transaction.max.timeout.ms": 1}


def test_the_default_budget_holds_idle_transactional_ids(test):
    server = Weir(test, budget=None, overrides=IDLE_AT_ONCE)
    before = register_ids(server, 1500)
    server.stop()
    with memory_group(48 * MIB) as group:
        server.command = [*group.prefix, *server.command]
        server.start()
        equal(register_ids(server, 0), before, "the memory of the ids")
        oldest = server.wire().call("InitProducerId", transactional_id=f"{0:04000}", timeout_ms=1)
        equal((oldest["error"], oldest["epoch"]), (0, 1), "the next epoch of the oldest id")
        check(server.said("the stored state needs that much") and not server.said("evicting"), server.tail())
        equal(server.stop(), 0, "the exit code")
    test.prove(f"{before / MIB:.1f} MiB of idle ids survive a restart in a container whose budget would evict them")


def test_a_budget_that_transactional_ids_have_filled_is_the_same_after_a_restart(test):
    with memory_group(48 * MIB) as group:
        server = Weir(test, budget=None, prefix=group.prefix, overrides=IDLE_AT_ONCE)
        register_ids(server, 1500)
        server.said_soon("evicting transactional ids")
        server.stop()
        server.start()
        equal((page(server, "/memory")["limit"], server.stop()), (24 * MIB, 0), "the budget and the exit code")
    test.prove("the ids that a lowered budget has kept do not raise it beyond the container")


@pytest.mark.jvm
@pytest.mark.seconds(15)
@pytest.mark.parametrize("state", ["metadata", pytest.param("replicas", marks=pytest.mark.full)])
def test_the_default_budget_of_an_empty_member_holds_what_its_cluster_has(test, state):
    with memory_group(56 * MIB) as group, Cluster(test, [WEIR], start=state == "replicas", short_sessions=True) as cluster:
        node = cluster[1]
        if state == "replicas":
            cluster.create_topic([[1]] * 2000, name="t")
            node.stop()
            node.wipe()
        else:
            for number in range(30):
                # These are subscriptions to client metrics, of which a broker keeps nothing but the metadata.
                configs = [{"name": "metrics", "op": 0, "value": "m" * 30_000}]
                resources = [{"type": 16, "name": f"{number}-{it}", "configs": configs} for it in range(10)]
                equal(errors_in(cluster.admin("IncrementalAlterConfigs", resources=resources, validate=False)), [], "the errors")
        node.prefix = group.prefix
        node.start()
        check(node.said("so the budget is 28 MiB") and node.said("starting again") and node.said("the stored state needs that much"), node.tail())
        budget = page(node, "/memory")["limit"] / MIB
        check(28 < budget < 96, budget)
        if state == "replicas":
            cluster.wait_serving("t")
        node.stop()
    test.prove(f"a member with empty disks takes a budget of {budget} MiB for its cluster's {state}, where only 28 MiB fit")


@pytest.mark.full
@pytest.mark.external
@pytest.mark.timeout(3600)
@pytest.mark.alone
def test_the_memory_attacks_in_a_cgroup_of_the_planned_size(test):
    _, limit_mib, _ = plan([], properties=["memory.budget.bytes=64MiB"])
    with memory_group(int(limit_mib * MIB)) as group:
        code = subprocess.call([*brokers.DIE_WITH_PARENT, sys.executable, brokers.ROOT / "bench/attack.py", "--start", "weir", "--budget", "64MiB",
                                "--check", "--cgroup", group.inner], stdin=subprocess.DEVNULL, stderr=subprocess.STDOUT)
        equal((group.oom_kills(), code), (0, 0), "the OOM kills, and the exit code of bench/attack.py")
    test.prove(f"every attack passes in a cgroup of {limit_mib:.0f} MiB")
