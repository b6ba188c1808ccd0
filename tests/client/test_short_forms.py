"""What a newcomer types: no address, topics as words, `consume -e`, the habits of rpk, and the manual's copy of a topic."""

import ctypes
import os
import re
import subprocess

import pytest

from client.shared import WEIR, on
from client.test_admin_commands import Command
from weirtest import brokers
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.weir import Weir

CLONE_NEWNET = 0x40000000
ADDRESS, FILE = "WEIR_BOOTSTRAP_SERVER", "WEIR_COMMAND_CONFIG"


@pytest.mark.root
@pytest.mark.external
def test_the_address_comes_from_flags_then_variables_then_the_default(test):
    """In a network namespace of its own, so that the default address reaches no other server."""
    equal(ctypes.CDLL(None).unshare(CLONE_NEWNET), 0, "the result of unshare")
    test.run("ip", "link", "set", "lo", "up")
    clean = {name: value for name, value in os.environ.items() if name not in (ADDRESS, FILE)}

    def weir(line, **variables):
        done = subprocess.run([brokers.BINARY, *line.split()], env=clean | variables, cwd=test.scratch, input="1\n", capture_output=True,
                              text=True, timeout=WAIT, check=False)
        return done.returncode, done.stdout + done.stderr

    def fails(text, line, **variables):
        code, said = weir(line, **variables)
        check(code == 1 and text in said, line, variables, code, said)

    for line in ("topic list", "consume orders", "produce orders", "cluster --timeout 100", "bench fetch"):
        fails("start `weir server`", line)
    with open(test.scratch / "default.log", "wb") as log:
        server = subprocess.Popen([*brokers.DIE_WITH_PARENT, brokers.BINARY, "server"], env=clean, cwd=test.scratch, stdout=log, stderr=log)
    wait_until(lambda: weir("topic create at-default")[0] == 0, "the default server")
    equal((weir("produce at-default"), weir("consume at-default -e")), ((0, ""), (0, "1\n")), "a record without an address")
    other, closed = Weir(test).bootstrap, "127.0.0.1:9"
    equal(weir(f"topic create at-other -b {other}")[0], 0, "the exit code")
    for name, text in (("other", f"bootstrap.servers={other}"), ("closed", f"bootstrap.servers={closed}"), ("invalid", "request.timeout.ms=soon")):
        (test.scratch / name).write_text(text)
    for arguments, variables, reached in (
        ("", {ADDRESS: "", FILE: ""}, "default"),
        ("-X client.id=a", {}, "default"),
        ("", {ADDRESS: other}, "other"),
        ("", {FILE: "other"}, "other"),
        ("", {ADDRESS: other, FILE: "closed"}, "other"),
        ("--command-config other", {ADDRESS: closed, FILE: "invalid"}, "other"),
        (f"-X bootstrap.servers={other}", {ADDRESS: closed}, "other"),
        (f"-b {other} --command-config closed", {ADDRESS: closed}, "other"),
    ):
        equal(weir(f"topic list {arguments}", **variables), (0, f"at-{reached}\n"), f"the topics with {arguments} and {variables}")
    (test.scratch / "application").write_text("group.id=billing")
    equal((weir("consume at-default -e", **{FILE: "application"}), weir("group list")), ((0, "1\n"), (0, "")), "a look with an application's file")
    fails(f"the address is from {ADDRESS}", "topic list", **{ADDRESS: closed})
    fails(f"{FILE}: cannot read", "topic list", **{FILE: "absent"})
    fails("request.timeout.ms", f"topic list -b {other}", **{FILE: "invalid"})
    for mistake in ("-b=", f"-X bootstrap.server={other}", f"-X metadata.broker.list={other}"):
        fails("bootstrap.servers", f"topic delete at-default {mistake}")
    equal(weir("topic list"), (0, "at-default\n"), "the topics after a misspelled address")
    server.kill()
    test.prove("flags override the variables, which override the default; a misspelled address reaches no server")


@on(WEIR)
def test_topics_are_plain_words(t):
    topic, consume = Command(t, "topic"), Command(t, "consume")
    equal(topic("create", "a", "b,c").splitlines(), [f"Created topic {name}." for name in "abc"], "the output")
    for name in "ab":
        t.run(t.weir, "produce", name, "-b", t.bootstrap, stdin=name)
    for topics in (["a", "b"], ["a,b"], ["-t", "a,b"], ["a", "-t", "b", "a"]):
        equal(sorted(consume(*topics, "-e").split()), ["a", "b"], topics)
    equal(Command(t, "config").json("describe", "a")[0]["entity_name"], "a", "the entity")
    equal(topic("--list", "a", "[c]").split(), ["a", "c"], "a name and a pattern")
    equal(topic.fails('"records" does not exist, so nothing was deleted', "delete", "records", "a"), "", "the output")
    equal(topic("delete", "a", "x", "b", "--if-exists"), "Deleted topic a.\nDeleted topic b.\n", "the output")
    for given, tip in (
        ("produce a,b", "one topic"),
        ("produce a file", "< FILE"),
        ("produce -t a file", "< FILE"),
        ("acl list a", "--topic orders"),
        ("topic consume a", "weir consume"),
        ("topic trim-prefix a", "weir records delete"),
        ("topic create a -p 3", "--partitions"),
        ("consume a -g billing", "-G"),
        ("consume a -n 1", "--max-messages"),
        ("group seek billing --to start", "--to-earliest"),
    ):
        name, *arguments = given.split()
        Command(t, name).rejects(tip, *arguments)
    t.prove("each command takes topics as words and lists, and rpk's forms get tips")


@on(WEIR)
def test_consume_with_exit_prints_records_or_a_reason(t):
    consume, topic, empty = Command(t, "consume"), t.topic(), t.topic()
    t.run(t.weir, "produce", topic, "-b", t.bootstrap, stdin="1\n2\n")
    equal((consume("-C", "-t", topic, "-e"), consume.stderr), ("1\n2\n", ""), "the records")
    for reason, *arguments in (
        ("are empty", empty),
        ("--from-beginning", topic, "-o", "end"),
        ("--from-beginning", topic, "-X", "auto.offset.reset=latest"),
        ("a new group starts there", topic, "-G", "billing"),
        ("no topic matches", "--include", "absent.*"),
    ):
        check(consume(*arguments, "-e") == "" and reason in consume.stderr and consume.stderr.count("\n") == 1, arguments, consume.stderr)
    t.prove("-e starts at the beginning, and says why it has printed nothing")


@on(WEIR)
def test_the_manuals_copy_leaves_out_aborted_records(t):
    from confluent_kafka import Producer
    producer = Producer({"bootstrap.servers": t.bootstrap, "transactional.id": "shop"})
    producer.init_transactions(WAIT)
    for value, end in (("first", producer.commit_transaction), ("aborted", producer.abort_transaction), ("last", producer.commit_transaction)):
        producer.begin_transaction()
        producer.produce("orders", value)
        producer.flush(WAIT)
        end(WAIT)
    [command] = re.findall(r"(?m)^weir topic copy -b old:9092 .*", (brokers.ROOT / "docs/reference/console.md").read_text("utf-8"))
    target = Weir(t).bootstrap
    t.run("bash", "-c", command.replace("weir ", f"{t.weir} ").replace("old:9092", t.bootstrap).replace("new:9092", target))
    # Records without a key may land in different partitions.
    equal(sorted(t.run(t.weir, "consume", "-b", target, "orders", "-e").split()), ["first", "last"], "the copy")
    t.prove("the copy has only the committed records")
