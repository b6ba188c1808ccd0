"""The two compatibility promises: released data opens whole, and programs written against the release keep working."""

import json

import pytest

from compat import bindings, format2, format3, interface, stored
from weirtest.kit import check, equal, wait_until
from weirtest.session import Session, is_settled

# The beginnings of the facts that need more than a plain standalone server.
MEMBER, THIRD, COMBINED, JAVA, PYTHON = KINDS = ("member ", "third ", "combined ", "java", "python")


def expected_of(name):
    return json.loads((stored.DATA / f"{name}.json").read_text())


def check_facts(recorded, facts):
    missing = sorted(set(recorded) - set(facts))
    check(not missing, "no longer true:\n" + "\n".join(missing))


def recorded_facts(*kinds):
    """The facts of these kinds; without one, those of a plain standalone server."""
    lines = "".join(file.read_text() for file in (interface.RECORDED, interface.ADDED, interface.THIRD)).splitlines()
    return [line for line in lines if (line.startswith(kinds) if kinds else not line.startswith(KINDS))]


@pytest.mark.parametrize("name", ["clean", "killed", f"{format2.RELEASE}-clean", f"{format2.RELEASE}-killed"])
def test_released_data_opens(test, name):
    expected, is_format_2 = expected_of(name), name.startswith(format2.RELEASE)
    server = (format2 if is_format_2 else stored).serve(test, stored.unpack(test, name))
    for stop in (server.kill, server.stop):
        state = format2.observe(test, server) if is_format_2 else stored.observe(server.wire())
        for what in state | expected["state"]:
            equal(state.get(what), expected["state"].get(what), what)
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


@pytest.mark.seconds(20)
@pytest.mark.jvm
def test_released_cluster_opens(test):
    name = f"{format2.RELEASE}-cluster"
    with format2.cluster_on(test, stored.unpack(test, name)) as cluster:
        cluster.start()
        cluster.wait_isr("replicated", 0, [1, 2])
        equal(format2.observe_member(cluster), expected_of(name), "the stored state")
        cluster.compare_replicas("replicated")
        cluster.move_leader("replicated", 0, 1)
        format2.observe_member(cluster)
        check_facts(recorded_facts(MEMBER), interface.member_facts(cluster[1]))
        test.prove("two members start on their directories; the ISR grows again, although the release stored a wrong partition epoch")


@pytest.mark.seconds(8)
@pytest.mark.jvm
@pytest.mark.parametrize("how", ["clean", "killed"])
def test_released_groups_tokens_moves_and_plugin_segments_open(test, how):
    name = f"{format3.RELEASE}-{how}"
    expected, server = expected_of(name), format3.serve(test, stored.unpack(test, name))
    for stop in (server.kill, server.stop, None):
        state = format3.observe(server, expected)
        for what in state | expected["state"]:
            equal(state.get(what), expected["state"].get(what), what)
        if stop:
            stop()
            server.start()
    check_facts(recorded_facts(THIRD), interface.third_facts(server))
    format3.resume(server, expected)
    equal(server.stop(), 0, "exit code")
    test.prove("share and streams groups, a token, a move in progress and a plug-in's segments are as the release left them, and continue")


@pytest.mark.seconds(25)
@pytest.mark.jvm
def test_released_combined_nodes_open(test):
    name = f"{format3.RELEASE}-combined"
    with format3.combined_on(test, stored.unpack(test, name)) as cluster:
        equal(format2.observe_member(cluster), expected_of(name), "the stored state")
        check_facts(recorded_facts(COMBINED), interface.combined_facts(cluster))
        cluster.compare_replicas("replicated")
        test.prove("two combined nodes that were killed start on their directories, with their quorum, records and offsets")


@pytest.mark.jvm
def test_nothing_is_removed_from_the_bindings(test):
    recorded = recorded_facts(JAVA, PYTHON)
    check_facts(recorded, bindings.facts(test))
    test.prove(f"{len(recorded)} facts about the classes, methods, arguments, flags and names of the Java and Python consumers hold")


def test_nothing_is_removed(test):
    recorded = recorded_facts()
    check_facts(recorded, [*interface.facts(test), *interface.added_facts(test)])
    test.prove(f"{len(recorded)} facts about flags, exit codes, JSON fields, properties, routes and metrics hold")
