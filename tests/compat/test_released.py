"""The two compatibility promises: released data opens whole, and programs that follow the manual of the last release keep working."""

import json
import re
import shutil

import pytest

from compat import agent, bindings, format2, format3, format4, format5, format6, interface, stored, summary
from weirtest.kit import check, equal, wait_until
from weirtest.session import Session, is_settled

# The beginnings of the facts that need more than a plain standalone server.
MEMBER, THIRD, COMBINED, JAVA, PYTHON, AGENT = KINDS = ("member ", "third ", "combined ", "java", "python", "agent")
# The short run opens the oldest data of each kind, and that of the last two releases.
LATER_RELEASES = [*(pytest.param(it, marks=pytest.mark.full) for it in format4.RELEASES[:-2]), *format4.RELEASES[-2:]]


def expected_of(name):
    return json.loads((stored.DATA / f"{name}.json").read_text())


def check_facts(recorded, facts):
    missing = sorted(set(recorded) - set(facts))
    check(not missing, "no longer true:\n" + "\n".join(missing))


def check_state(state, expected):
    for what in state | expected["state"]:
        equal(state.get(what), expected["state"].get(what), what)


def recorded_facts(*kinds):
    """The facts of these kinds; without one, those of a plain standalone server."""
    lines = interface.RECORDED.read_text().splitlines()
    return [line for line in lines if (line.startswith(kinds) if kinds else not line.startswith(KINDS))]


@pytest.mark.parametrize("name", ["clean", "killed", f"{format2.RELEASE}-clean", f"{format2.RELEASE}-killed"])
def test_released_data_opens(test, name):
    expected, is_format_2 = expected_of(name), name.startswith(format2.RELEASE)
    server = (format2 if is_format_2 else stored).serve(test, stored.unpack(test, name))
    for stop in (server.kill, server.stop):
        check_state(format2.observe(test, server) if is_format_2 else stored.observe(server.wire()), expected)
        stop()
        server.start()
    client, producer = server.wire(), expected["producer"]
    for sequence, what in ((6, "retry of the last batch"), (7, "next batch")):
        equal(client.produce("idempotent", 0, stored.idempotent_batch(producer, sequence)), (0, sequence), what)
    check(client.new_producer()[0] > producer[0], "a producer id was issued twice")
    if is_format_2:
        Session(server, "unfinished")
        wait_until(lambda: is_settled(server, format2.OPEN_TOPIC), "the open transaction ends")
        equal(format2.committed_values(test, server, format2.OPEN_TOPIC), [], "the records of the open transaction")
        test.prove("compacted, transactional and tiered topics, users, ACLs and quotas work, and the open transaction is aborted")
    equal(server.stop(), 0, "exit code")
    dumped = interface.weir("log", "dump", "--deep", "--quiet", server.data)
    check(dumped.returncode == 0, dumped.stdout, dumped.stderr)
    test.prove("topics, configs, records of every codec, offsets and producer state are as the release left them")


@pytest.mark.slow
@pytest.mark.parametrize("how", ["clean", "killed"])
@pytest.mark.parametrize("is_in_place", [True, pytest.param(False, marks=pytest.mark.full)], ids=["in-place", "copied"])
@pytest.mark.parametrize("release", format4.RELEASES)
def test_released_summary_and_reserve_open(test, release, how, is_in_place):
    name = f"{release}-{how}"
    expected, home = expected_of(name), stored.unpack(test, name)
    file, reserve = home / "data" / summary.FILE, home / "data" / format4.RESERVE
    released, reserve_before = file.read_bytes(), reserve.stat()
    equal("codecs-0" in expected["summarized"], how == "clean", "whether the summary has the last write")
    adopted = expected["summarized"] if is_in_place else []
    summary.adopt(home / "data", adopted)

    server = format2.serve(test, home)
    equal(format4.opened_from_summary(server), len(adopted), "the logs that were opened from the released summary")
    check_state(format2.observe(test, server), expected)
    retry, following = (stored.idempotent_batch(expected["producer"], it) for it in (6, 7))
    equal(server.wire().produce("idempotent", 0, retry), (0, 6), "the retry of the last batch")
    Session(server, "unfinished")
    wait_until(lambda: is_settled(server, format2.OPEN_TOPIC), "the open transaction ends")
    equal(format2.committed_values(test, server, format2.OPEN_TOPIC), [], "the records of the open transaction")
    test.prove(f"{len(adopted)} logs open from the released entries and the rest from their files, with records, producers and transactions")

    server.kill()
    file.write_bytes(released)
    server.start()
    equal(format4.opened_from_summary(server), 0, "the logs that were opened from entries that describe other files")
    check_state(format2.observe(test, server), expected)
    check(not re.search(r"WARN.*weir-(summary|reserve)", server.log.read_text()), server.tail())
    equal(server.wire().produce("idempotent", 0, following), (0, 7), "the next batch")
    equal(server.stop(), 0, "exit code")
    check(file.read_bytes() != released, "the shutdown did not replace the summary")
    equal(reserve.stat().st_ino, reserve_before.st_ino, "the reserve's inode")
    check(reserve.stat().st_blocks * 512 >= reserve_before.st_size >= 4 << 20, reserve.stat(), reserve_before)
    test.prove("in a copy, the summary is ignored without a warning and then replaced; the reserve file keeps its space")


@pytest.mark.slow
@pytest.mark.parametrize("how", ["clean", "killed"])
@pytest.mark.parametrize("release", format5.RELEASES)
def test_released_coordinator_sizes_open(test, release, how):
    name = f"{release}-{how}"
    home = stored.unpack(test, name)
    released = format5.sizes(home / "data")
    check(released, "the release left no record")
    # Startup reads the record only if it has to choose the budget.
    server = format2.serve(test, home, budget=None)
    check_state(format2.observe(test, server), expected_of(name))
    current = wait_until(lambda: (it := format5.sizes(server.data)) != released and it, "the record of this run")
    check(current.broker_epoch > released.broker_epoch and current.budget_bytes >= released.budget_bytes, current, released)
    test.prove("a server that chooses its budget starts on the released record with all of its state, and writes its own record")


@pytest.mark.slow
@pytest.mark.parametrize("how", ["clean", "killed"])
@pytest.mark.parametrize("release", format6.RELEASES)
def test_released_topic_ids_of_offsets_apply(test, release, how):
    name = f"{release}-{how}"
    home, state, released = stored.unpack(test, name), expected_of(name)["state"], test.scratch / "offsets"
    committed = (("billing", "codecs"), ("audit-ä", "codecs"), ("ledger", "transactional"))
    equal(format6.topic_ids(home / "data"), {(group, topic, state[f"id of {topic}"]) for group, topic in committed}, "the stored topic ids")
    for log in (home / "data").glob(f"{format6.OFFSETS}-*"):
        shutil.copytree(log, released / log.name)

    server = format2.serve(test, home)
    equal(server.wire().call("DeleteTopics", names=["codecs"], timeout_ms=60_000)["topics"][0]["error"], 0, "DeleteTopics")
    equal(server.wire().create_topic("codecs", 5), 0, "CreateTopics")
    equal(server.stop(), 0, "exit code")
    # With the released logs, the coordinator has missed the deletion.
    test.expect_errors(f"records at the end of the log are missing partition={format6.OFFSETS}")
    for log in released.iterdir():
        shutil.rmtree(server.data / log.name)
        shutil.copytree(log, server.data / log.name)
    server.start()
    client = server.wire()
    wait_until(lambda: client.call("ListGroups")["error"] == 0, "the groups are loaded")
    equal({client.committed("billing", "codecs", index) for index in range(5)}, {(0, -1)}, "the offsets of the deleted topic")
    equal(str(client.committed("ledger", "transactional", 0)), state["transactional offset"], "the offset of another topic")
    test.prove("plain and transactional commits have their topic ids, so a new topic with the same name inherits no offset")


@pytest.mark.seconds(30)
@pytest.mark.jvm
@pytest.mark.alone
def test_released_cluster_opens(test):
    name = f"{format2.RELEASE}-cluster"
    with format2.cluster_on(test, stored.unpack(test, name)) as cluster:
        cluster.start()
        cluster.wait_isr("replicated", 0, [1, 2])
        equal(format2.observe_member(cluster), expected_of(name), "the stored state")
        cluster.compare_replicas("replicated")
        cluster.move_leader("replicated", 0, 1)
        format2.observe_member(cluster)
        check_facts(recorded_facts(MEMBER), [*interface.member_facts(cluster[1]), *interface.move_facts(cluster)])
        test.prove("two members start on their directories; the ISR grows again, although the release stored a wrong partition epoch")


@pytest.mark.seconds(8)
@pytest.mark.jvm
@pytest.mark.parametrize("how", ["clean", "killed"])
@pytest.mark.parametrize("release", [format3.RELEASE, *LATER_RELEASES])
def test_released_groups_tokens_moves_and_plugin_segments_open(test, release, how):
    name = f"{release}-{how}" if release == format3.RELEASE else f"{release}-groups-{how}"
    expected, server = expected_of(name), format3.serve(test, stored.unpack(test, name))
    for stop in (server.kill, server.stop, None):
        check_state(format3.observe(server, expected), expected)
        if stop:
            stop()
            server.start()
    check_facts(recorded_facts(THIRD), interface.third_facts(server))
    format3.resume(server, expected)
    equal(server.stop(), 0, "exit code")
    test.prove("share and streams groups, a token, a move in progress and a plug-in's segments are as the release left them, and continue")


@pytest.mark.seconds(25)
@pytest.mark.alone
@pytest.mark.jvm
@pytest.mark.parametrize("release", [format3.RELEASE, *LATER_RELEASES])
def test_released_combined_nodes_open(test, release):
    name = f"{release}-combined"
    with format3.combined_on(test, stored.unpack(test, name)) as cluster:
        equal(format2.observe_member(cluster), expected_of(name), "the stored state")
        check_facts(recorded_facts(COMBINED), interface.combined_facts(cluster))
        cluster.compare_replicas("replicated")
        test.prove("two combined nodes that were killed start on their directories, with their quorum, records and offsets")


@pytest.mark.jvm
def test_nothing_is_removed_from_the_bindings(test):
    recorded = recorded_facts(JAVA, PYTHON)
    check_facts(recorded, bindings.facts(test))
    test.prove(f"{len(recorded)} facts about the names of the Java consumer and the API of the Python consumer hold")


@pytest.mark.seconds(25)
@pytest.mark.jvm
def test_nothing_is_removed_from_the_agent(test):
    recorded = recorded_facts(AGENT)
    check_facts(recorded, agent.facts(test))
    test.prove(f"{len(recorded)} facts about the agent's options, exit codes, output and MBeans hold")


def test_nothing_is_removed(test):
    recorded = recorded_facts()
    check_facts(recorded, [*interface.facts(test), *interface.admin_facts(test)])
    test.prove(f"{len(recorded)} facts about flags, exit codes, JSON fields, properties, routes and metrics hold")
