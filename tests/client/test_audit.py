"""The audit of every command that deletes, resets or moves. Each case states what the command prints, and everything that it changes."""

import json
import re
import threading
from collections.abc import Callable
from dataclasses import dataclass, field

import pytest

from client.shared import ALL, KAFKA_3, WEIR, on
from client.test_admin_commands import Command, fill, member
from weirtest import brokers, jvm
from weirtest.access import AUTHORIZER
from weirtest.error_codes import EDITED, Editor
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.messages import Message

POLICY_VIOLATION, TOPIC_DENIED = 44, 29
Edit = Callable[[Message], object]


@dataclass
class Case:
    line: str
    code: int
    # A regular expression for standard output and standard error together.
    says: str
    # The facts of `state` that change, with their new values; None if one disappears.
    changes: dict[str, object] = field(default_factory=dict)
    edits: dict[str, Edit] = field(default_factory=dict)
    # The values of one field in the JSON output.
    results: tuple[str, list[object]] | None = None


def lists_in(value: object) -> list[list[object]]:
    """All lists in a message, the outer ones first."""
    inner = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
    return [value] * isinstance(value, list) + [found for it in inner for found in lists_in(it)]


def is_partition(entry: object, index: int) -> bool:
    return isinstance(entry, dict) and index in (entry.get("partition_index"), entry.get("partition"))


def without_partition(index: int) -> Edit:
    """In a request, this makes the broker skip the partition and leave it out of the response."""
    def edit(body: Message) -> None:
        for entries in lists_in(body):
            entries[:] = [it for it in entries if not is_partition(it, index)]
    return edit


def in_partition(index: int, only_if: Callable[[Message], bool] = bool, **fields: object) -> Edit:
    return lambda body: [it.update(fields) for entries in lists_in(body) for it in entries if is_partition(it, index) and only_if(it)]


def emptied(body: Message) -> None:
    lists_in(body)[0].clear()


def without_leader(topic: str) -> Edit:
    return lambda body: [it["partitions"][0].update(leader_id=-1) for it in body["topics"] if it["name"] == topic]


NO_SEARCH_RESULT = {"ListOffsetsResponse": in_partition(0, lambda it: it["timestamp"] >= 0, offset=-1, timestamp=-1)}
NO_OFFSET = {"ListOffsetsResponse": in_partition(1, offset=-1)}
RESET = "group reset-offsets billing --topic orders"
ALICE = "--allow-principal User:alice --operation Read"

# Each topic has two partitions with six records, which are an hour apart. Each group is at offset 1 of orders.
SLIPS = [
    Case("topic delete records orders", 1, "nothing was deleted"),
    Case("topic delete records,orders", 1, "nothing was deleted"),
    Case("topic alter orders,6 --partitions 6", 1, "nothing was changed"),
    Case("topic alter orders 6 --partitions 6", 1, "nothing was changed"),
    Case("topic delete orders --dry-run", 2, "unexpected argument"),
    Case("topic list orders --delete", 2, "cannot be used"),
    Case("topic creat x", 2, "tip: .*'create'"),
    Case("topic delet orders", 2, "tip: .*'delete'"),
    Case("topic orders delete", 2, "unexpected argument"),
    Case("group delete offsets billing", 1, "nothing was changed"),
    Case("group --delete offsets --group billing", 1, "nothing was changed"),
    Case("group delete billing dry-run", 1, "nothing was changed"),
    Case("group delete-offsets billing from --topic orders", 1, "nothing was changed"),
    Case("group delete-offsets billing --topic orders,0", 1, "nothing was changed"),
    Case("group delete-offsets billing --topic orders --topic 0", 1, "nothing was changed"),
    Case("group reset-offsets billing orders --all-topics --to-latest --execute", 1, "nothing was changed"),
    Case(f"{RESET} earliest --to-latest --execute", 1, "nothing was changed"),
    Case("group delete --all-groups billing", 2, "cannot be used"),
    Case("group reset billing", 2, "tip: .*'reset-offsets'"),
    Case(f"{RESET} --to-latest --exec", 2, "(?s)^(?!.*--execute).*unexpected argument"),
    Case("records delete orders --before 500", 2, "--before-offset or --before-datetime"),
    Case("records delete orders --all --forc", 2, "unexpected argument"),
    Case("records --forse delete orders --all", 2, "unexpected argument"),
    Case("records delete orders --older 7d --force", 2, "--older-than"),
    Case("records delete orders --older-than 7 --force", 2, "invalid value"),
    Case("records delete orders 3 --all --force", 1, "does not exist"),
    Case("records delete orders --partition 0 1 --all --force", 1, "does not exist"),
    Case("acl remove --topic orders User:alice --force", 2, "its own flag"),
    Case("acl remove --topic orders --principal User:alice --force", 2, "cannot be used"),
    Case("acl remove --topic orders --for User:alice", 2, "unexpected argument"),
    Case("acl remov --topic orders", 2, "tip: .*'remove'"),
    Case("user delete alice bob", 2, "unexpected argument"),
    Case("user delete alice --mechanisms SCRAM-SHA-256", 2, "--mechanism"),
    Case("config alter topic orders --delete-config retention.ms", 2, "cannot be used multiple times"),
    Case("config alter orders --delete-config retention.ms segment.ms", 2, "cannot be used multiple times"),
    Case("config alter orders --delete-config retention.ms,segment.mss", 1, "nothing was changed"),
    Case("quota alter --user alice bob --delete-config producer_byte_rate", 2, "unexpected argument"),
    Case("quota alter --user alice --delete-config producer_byte_rate,consumer_rate", 1, "nothing was changed"),
    Case("quota --alter --add-config producer_byte_rate=1 --entity-type clients --entity-default", 2, "--client-defaults"),
    Case("transaction abort open 0 --start-offset 0 --force", 2, "one topic"),
    Case("transaction abort open:0 --start-offset 0 --for", 2, "unexpected argument"),
    Case("transaction abort open:0 --start-offset 0", 1, "does not hang"),
    Case("reassign cancel all", 1, "cannot read"),
    Case("reassign execute plan.json 50MiB", 2, "unexpected argument"),
    Case("reassign execute plan.json --dry-run", 2, "unexpected argument"),
    Case("leaders elect preferred orders", 1, "does not exist"),
]
DOUBTS = [
    Case("records delete orders --all --force", 1, "no valid offsets", edits=NO_OFFSET),
    Case("records delete orders --all --force --timeout 2000", 1, "timed out", edits={"ListOffsetsRequest": without_partition(1)}),
    Case("records delete orders --older-than 7d --force --timeout 2000", 1, "cannot be checked",
         edits={"FetchResponse": lambda body: body["responses"].clear()}),
    Case("records delete orders:0 --older-than 7d --force", 1, "cannot be checked",
         edits={"FetchResponse": in_partition(0, error_code=TOPIC_DENIED)}),
    Case("records delete orders --all --force", 1, "no result", edits={"OffsetForLeaderEpochResponse": emptied}),
    Case("records delete orders:0 --all --force", 1, "truncated", edits={"OffsetForLeaderEpochResponse": in_partition(0, end_offset=-1)}),
    Case("records delete orders --all --force", 1, "no partitions",
         edits={"MetadataResponse": lambda body: [it["partitions"].clear() for it in body["topics"]]}),
    Case(f"{RESET} --to-latest --execute", 1, "no valid offsets", edits=NO_OFFSET),
    Case(f"{RESET} --to-current --execute", 1, "no result", edits={"OffsetFetchResponse": without_partition(1)}),
    Case(f"{RESET}:0 --by-duration PT3H --execute", 0, "", {"billing in orders-0": 3}, NO_SEARCH_RESULT),
    Case("group reset-offsets billing --all-topics --to-latest --execute", 0, "no committed offsets", edits={"OffsetFetchResponse": emptied}),
    Case("group reset-offsets billing --topic guarded:0 --by-duration PT1M --export", 0, "(?s)guarded,0,6.*guarded-0 rests on .* needs Read"),
    Case("records delete unruled --all --dry-run", 0, "Kafka 3 refuses"),
    Case("group delete --all-groups", 0, "^$", edits={"ListGroupsResponse": emptied}),
    Case("group delete --all-groups --idle-for PT1H --timeout 2000", 1, "cannot read",
         edits={"FetchResponse": lambda body: body["responses"].clear()}),
    Case("topic delete ord.*", 1, "no topic matches", edits={"MetadataResponse": lambda body: body["topics"].clear()}),
    Case("acl remove --topic guarded", 0, "Removed 0", edits={"DescribeAclsResponse": emptied}),
    Case("user delete alice", 1, "no result", edits={"DescribeUserScramCredentialsResponse": emptied}),
    Case("config alter orders --delete-config retention.ms", 1, "no result", edits={"DescribeConfigsResponse": emptied}),
    Case("quota alter --user alice --delete-config producer_byte_rate", 1, "nothing was changed", edits={"DescribeClientQuotasResponse": emptied}),
    Case("transaction abort open:0 --start-offset 0", 1, "no result", edits={"DescribeTransactionsResponse": emptied}),
    Case("transaction abort open:0 --start-offset 0", 1, "coordinator is offline",
         edits={"ListTransactionsResponse": lambda body: body["transaction_states"].clear(),
                "MetadataResponse": without_leader("__transaction_state")}),
    Case("transaction find-hanging open", 1, "no result", edits={"DescribeProducersResponse": without_partition(0)}),
    Case("reassign cancel --all", 0, "no reassignment is in progress"),
    Case("reassign verify plan.json", 0, "have no throttles"),
    Case("reassign execute plan.json --throttle 1MiB", 0, "no throttle is needed"),
]
# A dry run and the real run refuse the same.
REFUSALS = [Case(f"{line} {mode}", 1, says) for line, says, real in (
    ("records delete compacted --all", "cleanup.policy", "--force"),
    ("records delete compacted --older-than 1m", "cleanup.policy", "--force"),
    ("records delete __consumer_offsets --all", "internal", "--force"),
    ("records delete guarded --all", "needs DELETE", "--force"),
    ("records delete guarded --older-than 1m", "needs READ,DELETE", "--force"),
    ("records delete orders --before-offset 7", "ends at offset 6", "--force"),
    ("group reset-offsets busy --topic orders --to-latest", "is active", "--execute"),
    ("group reset-offsets guarded --topic orders --to-latest", "needs READ on group", "--execute"),
    (f"{RESET},guarded --to-latest", "needs READ on topic", "--execute"),
) for mode in ("--dry-run", real)]
PARTIAL_FAILURES = [
    Case("records delete a --before-offset 1 --force", 1, r"a +0 +0 +1 +6\na +1 +0 +- ", {"start of a-0": 1},
         {"DeleteRecordsRequest": without_partition(1)}),
    Case("records delete a guarded:0 --before-offset 2 --force", 1, "guarded", {"start of a-0": 2, "start of a-1": 2},
         results=("executed", [True, True, False])),
    Case("records delete a --before-offset 3 --force", 1, "a-0.*POLICY_VIOLATION", {"start of a-0": 3, "start of a-1": 3},
         {"DeleteRecordsResponse": in_partition(0, error_code=POLICY_VIOLATION)}, ("log_start_offset", [None, 3])),
    Case("topic delete a guarded b", 1, "guarded",
         {f"{fact} of {name}{index}": None for name in "ab" for fact, index in (("configs", ""), ("start", "-0"), ("start", "-1"))},
         results=("deleted", [True, True, False])),
    Case(f"{RESET} --to-offset 4 --execute", 1, r"orders +0 +4 +3\n.*orders +1 +- +1", {"billing in orders-0": 4},
         {"OffsetCommitRequest": without_partition(1)}),
    Case("group reset-offsets billing busy --topic orders:0 --to-offset 5 --execute", 1, "is active", {"billing in orders-0": 5},
         results=("executed", [True, False])),
    Case("group delete-offsets billing --topic orders", 1, r"(?s)in orders:0\..*orders-1", {"billing in orders-0": None},
         {"OffsetDeleteRequest": without_partition(1)}),
    Case("group delete billing busy", 1, "NON_EMPTY_GROUP", {"billing in orders-1": None}, results=("deleted", [True, False])),
    Case(f"acl remove {ALICE} --topic x --topic y", 1, "TOPIC y LITERAL", {"ACL of User:alice on x": None},
         {"DeleteAclsRequest": lambda body: body["filters"][1].update(resource_name_filter="z"),
          "DeleteAclsResponse": lambda body: body["filter_results"][1].update(error_code=POLICY_VIOLATION)}, ("resource_name", ["x"])),
    Case("user delete alice", 1, "SCRAM-SHA-512", {"user alice": ["SCRAM-SHA-512"]},
         {"AlterUserScramCredentialsRequest": lambda body: [it.update(name="nobody") for it in body["deletions"] if it["mechanism"] == 2]},
         ("credentials", [[{"mechanism": "SCRAM-SHA-256", "iterations": 4096}]])),
    Case("reassign execute plan.json", 1, r"(?s)Started the reassignment of orders-0\..*orders-1",
         edits={"AlterPartitionReassignmentsRequest": without_partition(1)}),
    Case("leaders elect orders", 1, "orders-1", edits={"ElectLeadersRequest": lambda body: body["topic_partitions"][0]["partitions"].pop()},
         results=("elected", [False])),
]


def state(t) -> dict[str, object]:
    def listed(name: str, *arguments: str) -> list[Message]:
        return Command(t, name).json(*arguments)
    topics = listed("topic", "describe", "--exclude-internal")
    return {
        **{f"start of {topic['topic']}-{it['partition']}": it["log_start_offset"] for topic in topics for it in topic["partitions"]},
        **{f"configs of {topic['topic']}": topic["configs"] for topic in topics},
        **{f"{group['group']} in {it['topic']}-{it['partition']}": it["current_offset"]
           for group in listed("group", "describe", "--all-groups") for it in group["offsets"]},
        **{f"ACL of {it['principal']} on {it['resource_name']}": True for it in listed("acl", "list")},
        **{f"user {it['user']}": [each["mechanism"] for each in it["credentials"]] for it in listed("user", "list")},
        "quotas": listed("quota", "describe"),
        # An abort marker would move the end.
        "end of open-0": next(topic for topic in topics if topic["topic"] == "open")["partitions"][0]["log_end_offset"],
    }


def wait_for_state(t, expected: dict[str, object], what: str) -> None:
    """Kafka's brokers show a change of metadata a moment later."""
    def differences() -> dict[str, object]:
        actual = state(t)
        return {fact: actual.get(fact) for fact in actual | expected if actual.get(fact) != expected.get(fact)}
    wait_until(lambda: not differences(), lambda: f"{what}; unexpected: {differences()}")


def prepare(t) -> None:
    topic, group, acl = (Command(t, name) for name in ("topic", "group", "acl"))
    topic("create", "orders", "a", "b", "guarded", "open", "--partitions", 2,
          "--config", "retention.ms=-1", "--config", "leader.replication.throttled.replicas=*")
    topic("create", "compacted", "--partitions", 1, "--config", "cleanup.policy=compact")
    topic("create", "unruled", "--partitions", 1, "--config", "cleanup.policy=")
    t.run(t.weir, "produce", "compacted", "-k", "key", "-b", t.bootstrap, stdin="kept\n")
    for name in ("orders", "a", "guarded"):
        fill(t, name, 2, 6)
    group("reset-offsets", "-G", "billing", "-G", "guarded", "--topic", "orders", "--to-offset", 1, "--execute")
    for user in ("alice", "bob"):
        t.run(t.weir, "user", "create", user, "-b", t.bootstrap, stdin="secret\n")
    Command(t, "quota")("alter", "--user", "alice", "--add-config", "producer_byte_rate=1000000")
    acl("add", *ALICE.split(), "--topic", "x", "--topic", "y")
    acl("add", "--allow-principal", "User:*", "--operation", "Describe", "--operation", "DescribeConfigs", "--topic", "guarded", "--group", "guarded")
    # Delete on the cluster would allow deleting any topic.
    acl("add", "--allow-principal", "User:*", "--cluster", *(f"--operation={it}" for it in ("Create", "Alter", "AlterConfigs", "ClusterAction")))
    (t.scratch / "plan.json").write_text(Command(t, "reassign")("generate", "orders"))


def failures_of(t, proxy: Editor, case: Case) -> list[str]:
    name, *arguments = [str(t.scratch / word) if word == "plan.json" else word for word in case.line.split()]
    proxy.edits, proxy.used = case.edits, set()
    done = Command(t, name).run(*arguments, "-X", f"client.id={EDITED}", *["--format", "json"] * bool(case.results))
    problems = {
        "the exit code": done.returncode != case.code,
        "the text": not re.search(case.says, done.stdout + done.stderr),
        "a tip of --force": "--force" in done.stderr and "--force" not in arguments,
        "an edit that was not used": proxy.used != set(case.edits),
        "the results": case.results and [it.get(case.results[0]) for it in json.loads(done.stdout or "[]")] != case.results[1],
    }
    return [f"{case.line}: {what}: {done.returncode} {done.stdout!r} {done.stderr!r}" for what, is_wrong in problems.items() if is_wrong]


@pytest.mark.jvm
@pytest.mark.seconds(40)
@pytest.mark.parametrize("kind", [pytest.param(kind, marks=[pytest.mark.full] * (kind == KAFKA_3)) for kind in ALL])
def test_commands_change_only_what_they_were_asked_to(test, kind):
    from confluent_kafka import Producer
    ports, failures = (brokers.free_port(), brokers.free_port()), []
    options = {} if kind == WEIR else {"heap": "384m", "java_options": jvm.quick(kind)}
    properties = {**AUTHORIZER, "allow.everyone.if.no.acl.found": "true", "offsets.topic.num.partitions": 1,
                  "transaction.state.log.num.partitions": 1, "broker.session.timeout.ms": 600_000}
    with Editor(ports[0]) as proxy, brokers.shared(kind, properties | {"advertised.listeners": f"PLAINTEXT://{proxy.address}"},
                                                   test.scratch / "broker", ports=ports, **options):
        test.weir, test.bootstrap = brokers.BINARY, proxy.address
        prepare(test)
        producer = Producer({"bootstrap.servers": test.bootstrap, "transactional.id": "shop", "transaction.timeout.ms": 900_000})
        producer.init_transactions(WAIT)
        producer.begin_transaction()
        producer.produce("open", b"open", partition=0)
        equal(producer.flush(WAIT), 0, "the unsent records")
        with member(test, "busy", "orders", 2, **{"max.poll.interval.ms": 900_000}):
            expected, cases = state(test), [*SLIPS, *DOUBTS, *REFUSALS, *PARTIAL_FAILURES]
            for case in cases:
                failures += failures_of(test, proxy, case)
                expected = {fact: value for fact, value in (expected | case.changes).items() if case.changes.get(fact, True) is not None}
                wait_for_state(test, expected, f"the state after `{case.line}`; earlier failures: {failures}")
            # Without Describe on all transactional ids, the coordinator leaves the transaction out.
            Command(test, "acl")("add", "--deny-principal", "User:*", "--transactional-id", "*")
            wait_until(lambda: not Command(test, "transaction").json("list"), "the ACL")
            failures += failures_of(test, proxy, Case("transaction abort open:0 --start-offset 0", 1, "lack Describe"))
            equal(state(test)["end of open-0"], 1, "the end of the partition")
    check(not failures, "\n".join(failures))
    test.prove(f"{len(cases)} slips, doubtful responses, dry runs and partial failures change exactly what they report")


@on(*ALL)
@pytest.mark.seconds(5)
def test_consume_does_not_fence_the_member_of_a_shared_file(t):
    topic, group, file, consume = t.topic(partitions=2), t.name("billing"), t.scratch / "application.properties", Command(t, "consume")
    file.write_text(f"group.id={group}\ngroup.instance.id=billing-1\n")
    with member(t, group, topic, 2, **{"group.instance.id": "billing-1", "heartbeat.interval.ms": 100}) as application:
        member_id = application.memberid()
        for arguments, variables in ((["--command-config", file], {}), (["-G", group], {"WEIR_COMMAND_CONFIG": str(file)})):
            done = []
            thread = threading.Thread(target=lambda *it, env=variables, done=done: done.append(t.run(*it, env=env)),
                                      args=(t.weir, "consume", topic, "-e", "-b", t.bootstrap, *arguments))
            thread.start()
            wait_until(lambda thread=thread: application.poll(0.05) is None and not thread.is_alive(), "the end of the command")
            [described] = Command(t, "group").json("describe", group)
            equal(([it["member_id"] for it in described["members"]], done), ([member_id], [""]), "the members and the output")
    other = t.name("own")
    consume(topic, "-e", "-G", other, "--command-config", file, "-X", "group.instance.id=console")
    equal([it["instance_id"] for it in Command(t, "group").json("describe", other)[0]["members"]], ["console"], "the static member")
    t.prove("only -X sets group.instance.id, so the application's member stays")
