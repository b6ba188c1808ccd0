"""`PYTHONPATH=tests python3 -m compat.record` adds the data of the last release in `format4.RELEASES` to data/, and replaces interface.txt.

WEIR_BIN must be the binary of that commit, never the one under test. The native libraries beside it, agent/, bindings/ and the manual must be
that commit's too. Record an earlier release with the scripts of its time."""

import json
import re
import tarfile
import tempfile

from weirtest import measure

measure.in_venv()

from compat import agent, bindings, format2, format3, format4, format5, interface, stored
from weirtest import jvm, kit
from weirtest.brokers import ROOT

# The last key of a fact about JSON.
JSON_KEY = re.compile(r"\$\S*\.([\w-]+)(?:\[\])*(?: is \w+)?$")


def save(name, directories, expected):
    with tarfile.open(stored.DATA / f"{name}.tar.gz", "w:gz") as archive:
        for inner, directory in directories.items():
            archive.add(directory, inner)
    (stored.DATA / f"{name}.json").write_text(json.dumps(expected, indent=1, sort_keys=True) + "\n")


def end(server, how):
    if how == "clean":
        kit.equal(server.stop(), 0, "exit code")
    server.kill()


def save_facts(facts):
    """Saves what the manual shows. It refers to `--help` for flags, and lists all properties and metrics."""
    words = set(re.findall(r"[\w-]+", "".join(it.read_text() for it in [ROOT / "README.md", *ROOT.glob("docs/**/*.md")])))
    facts = {it for it in facts if not (key := JSON_KEY.search(it)) or key[1] in words}
    # What a plain server or a member shows too is pinned once, for that server.
    shared = {f"{kind} {fact.removeprefix('member ')}" for fact in facts for kind in ("third", "combined", "documented")}
    facts = sorted(facts - shared - {f"member {fact}" for fact in facts})
    # A fact that the next one extends is implied by it.
    interface.RECORDED.write_text("".join(f"{fact}\n" for fact, following in zip(facts, [*facts[1:], ""], strict=True)
                                          if " property: " in fact or not following.startswith(tuple(fact + mark for mark in " .["))))


def record_with_jvms(test, release):
    """Saves the data of format3.py, and returns the facts of its servers."""
    for how in ("clean", "killed"):
        server = format3.serve(test, test.scratch / f"new-{how}")
        known, _session = format3.write(server)
        expected = {**known, "state": format3.observe(server, known)}
        end(server, how)
        save(f"{release}-groups-{how}", {".": server.home}, expected)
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


def record_summarized(test, release):
    for how in ("clean", "killed"):
        server = format2.serve(test, test.scratch / f"summarized-{how}")
        expected = {"producer": format4.write(test, server), "state": format2.observe(test, server)}
        kit.wait_until(lambda data=server.data: format5.sizes(data), "the coordinators' sizes")
        end(server, how)
        save(f"{release}-{how}", {".": server.data.parent}, expected | {"summarized": format4.summarized(server.data)})


def record(test):
    release = format4.RELEASES[-1]
    record_summarized(test, release)
    facts = record_with_jvms(test, release) | set(agent.facts(test))
    with format2.cluster_on(test, stored.unpack(test, f"{format2.RELEASE}-cluster")) as cluster:
        cluster.start()
        format2.observe_member(cluster)
        facts |= {*interface.member_facts(cluster[1]), *interface.move_facts(cluster)}
    save_facts({*facts, *interface.facts(test), *interface.admin_facts(test), *bindings.facts(test)})


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as scratch:
        record(kit.Test(None, scratch, {}))
