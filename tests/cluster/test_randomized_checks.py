"""The randomized operator's checks name each planted anomaly and accept each permitted loss; its schedules can be shortened."""

from dataclasses import replace
from types import SimpleNamespace

from cluster.test_checkers import kinds
from weirtest import frames
from weirtest.history import Deletion, History, Partition, Poll, Transaction, Write, check_history
from weirtest.kit import Test as Context
from weirtest.kit import equal
from weirtest.randomized import schedule
from weirtest.randomized.actions import Actions
from weirtest.randomized.audit import Audit
from weirtest.randomized.consumer import CONTROL, decode
from weirtest.randomized.exhaustion import Exhaustion
from weirtest.randomized.faults import Faults
from weirtest.randomized.liveness import Liveness
from weirtest.session import TRANSACTIONAL

P = Partition(schedule.PLAIN, 0, b"id")


def written(transaction: Transaction | None = None, key: bytes | None = None, partition: Partition = P) -> History:
    """a and b were sent at 1 s, and acknowledged at 2 s in epoch 3 with the offsets 0 and 1."""
    writes = {value: Write(partition, key, transaction, 1, offset, 3, 2) for offset, value in enumerate((b"a", b"b"))}
    return History(writes, transactions=[transaction] if transaction else [])


def records(text: str) -> list[tuple[int, bytes]]:
    return [(offset, letter.encode()) for offset, letter in enumerate(text) if letter != "-"]


def polled(history: History, text: str, start: int = 0) -> History:
    return replace(history, polls=[Poll(P, 3, start, len(text), records(text), received_s=5)])


def expect(anomalies: list[str], history: History, log: str, *groups: str) -> None:
    found = check_history(history, {(P, offset): value for offset, value in records(log)}, set(groups))
    equal(kinds(found), anomalies, f"the anomalies of {log} after {history}")


def test_writes_and_polls(test: Context) -> None:
    for anomalies, log in (([], "ab"), (["lost"], "a"), (["duplicated"], "abb"), (["moved"], "a-b"), (["unexpected"], "abc")):
        expect(anomalies, written(), log)
    for anomalies, read in (([], "ab"), (["skipped"], "-b"), (["phantom"], "ba"), (["phantom"], "abb")):
        expect(anomalies, polled(written(), read), "ab")
    expect(["backward"], polled(written(), "a", start=1), "ab")
    expect(["backward"], replace(written(), polls=[Poll(P, 3, 0, 2, records("ab")[::-1])]), "ab")
    test.prove("each anomaly of a write or a poll is named")


def test_permitted_losses(test: Context) -> None:
    expect([], History({b"a": Write(P)}), "")
    expect([], polled(written(key=b"k"), "ab"), "-b")
    expect(["lost"], written(key=b"k"), "a")
    expect([], replace(polled(written(), "ab"), unclean_epochs={P: 3}), "")
    expect(["lost"], replace(written(), unclean_epochs={P: 2}), "")
    for anomalies, limits in (([], (0, 2, 9)), (["lost"], (1, 2, 9)), (["lost"], (0, 1, 9)), (["lost"], (0, 2, 0))):
        expect(anomalies, replace(written(), deletions=[Deletion(P.topic, *limits)]), "")
    expect(["phantom"], replace(polled(written(), "ba"), deletions=[Deletion(P.topic)]), "")
    for anomalies, deleted_s, log in (([], 3, ""), ([], 1.5, "a"), (["resurrected"], 3, "a")):
        expect(anomalies, replace(written(partition=P._replace(topic_id=b"old")), topics_deleted_s={b"old": deleted_s}), log)
    test.prove("compaction, deletion and an unclean election excuse only the records that they cover")


def test_transactions(test: Context) -> None:
    aborted, unknown, committed = (written(Transaction("t", *it)) for it in ((), (4,), (4, True)))
    expect([], aborted, "")
    expect([], unknown, "")
    expect([], polled(unknown, "ab"), "ab", "t")
    expect(["aborted read"], aborted, "ab", "t")
    expect(["aborted read", "torn transaction"], aborted, "", "t")
    expect(["aborted read", "phantom"], polled(unknown, "ab"), "")
    expect(["uncommitted read"], polled(written(Transaction("t", 6)), "ab"), "ab", "t")
    expect(["torn transaction"], unknown, "a", "t")
    expect(["torn transaction"], unknown, "ab")
    expect(["lost", "torn transaction"], committed, "")

    data = b"".join(frames.batch([b"v"], 0, (7, 0, 0), offset, codec=TRANSACTIONAL | it) for offset, it in enumerate((0, CONTROL, 0, CONTROL)))
    equal(decode(P, 0, 0, {"records": data, "aborted": [{"producer": 7, "first": 0}]}).records, [(2, b"v")], "the committed records")
    test.prove("each anomaly of a transaction is named")


def test_liveness(test: Context) -> None:
    class Member:
        group, offset = "g", 0

        def progress(self) -> list[int]:
            return [self.offset]

    state, response, member = {"leader": 1, "replicas": [1, 2, 3], "isr": [1, 2]}, {"error": 16}, Member()
    producer, transactional = SimpleNamespace(written_s={}, errors={}), SimpleNamespace(name="t", error="", committed_s=0)
    liveness = Liveness(SimpleNamespace(
        share_groups=[], streams_groups=[],
        watchers=[SimpleNamespace(node=SimpleNamespace(running=True), view={P: state, P._replace(topic=schedule.OFFSETS): state})],
        producer=producer, members={"classic": member}, transactor=SimpleNamespace(ids=[transactional]),
        router=SimpleNamespace(coordinator=lambda *_: SimpleNamespace(call=lambda *_, **__: response))))
    checks = (liveness.coordinators, liveness.groups, liveness.transactions, liveness.replicas, liveness.partitions)
    equal(kinds(line for it in checks for line in it()),
          ["coordinator unavailable", "stuck group", "stuck transactional id", "under-replicated", "unwritable"], "the anomalies")
    state["isr"], response["error"], member.offset = [3, 2, 1], 0, 1
    producer.written_s[P] = transactional.committed_s = liveness.since_s + 1
    equal([line for it in checks for line in it()], [], "the anomalies after recovery")
    test.prove("each kind of missing progress is named")


def test_a_log_that_cannot_be_read_to_its_end(test: Context) -> None:
    response = {"index": 0, "stable": 0, "records": b"", "aborted": None}
    leader = SimpleNamespace(offsets=lambda keys, timestamp: {keys[0]: 5 if timestamp == -1 else 0},
                             call=lambda *_, **__: {"topics": [{"id": P.topic_id, "partitions": [response]}]})
    audit = Audit(SimpleNamespace(cluster=None, history=History(), router=SimpleNamespace(clients={1: leader})))
    for anomaly, error in (("hanging transaction", 0), ("unreadable", 2)):
        response["error"] = error
        equal(kinds([audit.read(P, {"leader": 1, "epoch": 0})]), [anomaly], "the anomalies")
    test.prove("a stable offset below the log end and a fetch error are told apart")


def test_schedules(test: Context) -> None:
    steps, longer = (schedule.generate(7, rounds)[1] for rounds in (2, 200))
    equal(longer[:len(steps)], steps, "the start of a longer schedule")
    equal({it.name for it in longer} - {*dir(Faults), *dir(Actions), *dir(Exhaustion)}, {"settle"}, "the steps without a method")
    cause = [steps[1], steps[6]]
    equal(schedule.shrink(steps, lambda it: set(cause) <= set(it), 100), [*cause, steps[-1]], "the shortened schedule")
    equal(schedule.shrink(steps, lambda _: True, 0), steps, "the schedule without runs")
    test.prove("a seed decides its schedule, and shrinking keeps only the steps that a failure needs")
