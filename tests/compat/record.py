"""`PYTHONPATH=tests python3 -m compat.record RELEASE` writes that release's files in data/ and its list of interface facts.

WEIR_BIN must be the binary of that commit (CONTRIBUTING.md lists them), never the one under test. From ed2e3980 on, the
native libraries beside it, agent/, bindings/ and docs/ must be that commit's too. Record an earlier release with the scripts of its time."""

import json
import sys
import tarfile
import tempfile

from weirtest import measure

measure.in_venv()

from compat import agent, bindings, format2, format3, format4, format5, interface, stored
from weirtest import jvm, kit


def save(name, directories, expected):
    with tarfile.open(stored.DATA / f"{name}.tar.gz", "w:gz") as archive:
        for inner, directory in directories.items():
            archive.add(directory, inner)
    (stored.DATA / f"{name}.json").write_text(json.dumps(expected, indent=1, sort_keys=True) + "\n")


def end(server, how):
    if how == "clean":
        kit.equal(server.stop(), 0, "exit code")
    server.kill()


def save_facts(file, facts):
    facts = sorted(facts)
    # A fact that the next one extends is implied by it.
    file.write_text("".join(f"{fact}\n" for fact, following in zip(facts, [*facts[1:], ""], strict=True)
                            if " property: " in fact or not following.startswith(tuple(fact + mark for mark in " .["))))


def record_first(test):
    for how in ("clean", "killed"):
        server = stored.serve(test, test.scratch / f"new-{how}")
        client = server.wire()
        expected = {"producer": stored.write(client), "state": stored.observe(client)}
        end(server, how)
        save(how, {".": server.data}, expected)
    save_facts(interface.RECORDED, set(interface.facts(test)))


def record_second(test):
    for how in ("clean", "killed"):
        server = format2.serve(test, test.scratch / f"new-{how}")
        expected = {"producer": format2.write(test, server), "state": format2.observe(test, server)}
        end(server, how)
        save(f"{format2.RELEASE}-{how}", {".": server.data.parent}, expected)
    with format2.cluster_on(test) as cluster:
        format2.write_member(cluster)
        expected, facts = format2.observe_member(cluster), set(interface.member_facts(cluster[1]))
        cluster[1].kill()
        cluster.controller().stop()
        save(f"{format2.RELEASE}-cluster", {str(node.id): node.data for node in cluster.nodes.values()}, expected)
    facts |= {*interface.facts(test), *interface.added_facts(test)}
    save_facts(interface.ADDED[format2.RELEASE], facts - set(interface.RECORDED.read_text().splitlines()))


def record_with_jvms(test, release, prefix):
    """Saves the data of format3.py, and returns the facts of its servers."""
    for how in ("clean", "killed"):
        server = format3.serve(test, test.scratch / f"new-{how}")
        known, _session = format3.write(server)
        expected = {**known, "state": format3.observe(server, known)}
        end(server, how)
        save(f"{prefix}-{how}", {".": server.home}, expected)
    # The facts are those of a server that was started on the data, as in the test.
    server.start()
    format3.observe(server, known)
    facts = set(interface.third_facts(server))
    server.kill()
    with format3.combined_on(test) as cluster:
        format3.write_combined(cluster)
        expected, children = format2.observe_member(cluster), [pid for node in cluster.nodes.values() for pid in node.children()]
        for node in cluster.nodes.values():
            node.kill()
        jvm.wait_gone(children)
        save(f"{release}-combined", {str(node.id): node.data for node in cluster.nodes.values()}, expected)
        cluster.start()
        format2.observe_member(cluster)
        facts |= set(interface.combined_facts(cluster))
    return facts


def save_added_facts(test, release, facts):
    files, file = [interface.RECORDED, *interface.ADDED.values()], interface.ADDED[release]
    facts = {*facts, *interface.facts(test), *interface.added_facts(test), *bindings.facts(test)}
    earlier = {line for it in files[:files.index(file)] for line in it.read_text().splitlines()}
    # What a plain server or a member shows too is pinned once, for that server.
    shared = {f"{kind} {fact.removeprefix('member ')}" for fact in facts | earlier for kind in ("third", "combined", "documented")}
    shared |= {f"member {fact}" for fact in facts}
    implied = {fact[:at] for fact in earlier if " property: " not in fact for at, mark in enumerate(fact) if mark in " .["}
    save_facts(file, facts - earlier - shared - implied)


def record_third(test):
    save_added_facts(test, format3.RELEASE, record_with_jvms(test, format3.RELEASE, format3.RELEASE))


def record_summarized(test, release):
    for how in ("clean", "killed"):
        server = format2.serve(test, test.scratch / f"summarized-{how}")
        expected = {"producer": format4.write(test, server), "state": format2.observe(test, server)}
        kit.wait_until(lambda data=server.data: format5.sizes(data), "the coordinators' sizes")
        end(server, how)
        save(f"{release}-{how}", {".": server.data.parent}, expected | {"summarized": format4.summarized(server.data)})


def record_latest(test):
    release = format4.RELEASES[-1]
    record_summarized(test, release)
    facts = record_with_jvms(test, release, f"{release}-groups") | set(agent.facts(test))
    with format2.cluster_on(test, stored.unpack(test, f"{format2.RELEASE}-cluster")) as cluster:
        cluster.start()
        format2.observe_member(cluster)
        facts |= {*interface.member_facts(cluster[1]), *interface.move_facts(cluster)}
    save_added_facts(test, release, facts)


if __name__ == "__main__":
    recorders = {"4ab80aa": record_first, format2.RELEASE: record_second, format3.RELEASE: record_third, format4.RELEASES[-1]: record_latest}
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as scratch:
        recorders[sys.argv[1]](kit.Test(None, scratch, {}))
