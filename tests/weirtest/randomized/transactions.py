"""A transactional producer of either protocol version, which records each outcome and can deliver an EndTxn late."""

import collections
import contextlib
import itertools
import random
import time
from typing import Any

from weirtest import batches, frames
from weirtest.cluster import errors_in
from weirtest.history import History, Transaction, Write
from weirtest.load import Worker
from weirtest.randomized.schedule import COMPACTED, OFFSETS, PLAIN, TIERED, TRANSACTIONS
from weirtest.randomized.views import TIMEOUT_S, Response, Router
from weirtest.session import TRANSACTIONAL

CONCURRENT_TRANSACTIONS = 51

frames.APIS.update({
    "ProduceAndAdd": (0, 12, True, *frames.APIS["Produce"][3:]),
    "TxnOffsetCommitAndAdd": (28, 5, True, (*frames.APIS["TxnOffsetCommit"][3][:4], ("generation", "i32"), ("member", "str"), ("instance", "str"),
                                            frames.APIS["OffsetCommit"][3][3]), frames.APIS["TxnOffsetCommit"][4])})


class Refused(Exception):
    """A response had an error."""


def _call(client: frames.Client, api: str, **fields: Any) -> Response:
    deadline = time.monotonic() + TIMEOUT_S
    while errors := errors_in(response := client.call(api, **fields)):
        if errors != [CONCURRENT_TRANSACTIONS] or time.monotonic() > deadline:
            raise Refused(f"{api}: {errors}")
        time.sleep(0.2)
    return response


class TransactionalId:
    """After any error it gets a new epoch. Without that, version 1 lets a late EndTxn end the next transaction, also in Kafka."""

    def __init__(self, name: str, router: Router, history: History) -> None:
        self.name, self.router, self.history = name, router, history
        self.version, self.committed_s, self.error, self.late_ends = 1, 0.0, "", 0
        self.who: Response = {}
        self.sequences: collections.Counter[tuple[str, int]] = collections.Counter()
        self.late_end: tuple[str, Response] | None = None

    def _ask(self, api: str, **fields: Any) -> Response:
        return _call(self.router.coordinator(TRANSACTIONS, self.name), api, **fields)

    def _adopt(self, response: Response) -> None:
        self.who = {"transactional_id": self.name, "id": response["id"], "epoch": response["epoch"]}
        self.sequences.clear()

    def run(self, version: int, partitions: list[tuple[str, int]], commit: bool, delays_end: bool) -> None:
        try:
            if not self.who or version != self.version:
                self.version = version
                self._adopt(self._ask("InitProducerId", transactional_id=self.name, timeout_ms=10_000))
            transaction = Transaction(f"{self.name}/{len(self.history.transactions)}")
            self.history.transactions.append(transaction)
            for topic, index in partitions:
                self._write(transaction, topic, index)
                self._send_late_end()
            self._commit_offset(transaction.name)
            # Pollers must meet open transactions.
            time.sleep(0.4)
            self._end(transaction, commit, delays_end)
        except (Refused, frames.Unanswered) as error:
            self.who, self.error = {}, str(error)

    def _write(self, transaction: Transaction, topic: str, index: int) -> None:
        partition, leader_epoch, leader = self.router.locate(topic, index)
        if self.version == 1:
            self._ask("AddPartitionsToTxn", **self.who, topics=[{"name": topic, "partitions": [index]}])
        value, producer = f"{transaction.name}/{partition}".encode(), (self.who["id"], self.who["epoch"], self.sequences[topic, index])
        write = self.history.writes[value] = Write(partition, value, transaction)
        batch = frames.batch([value], batches.now_ms(), producer, codec=TRANSACTIONAL, key=value)
        response = _call(leader, "Produce" if self.version == 1 else "ProduceAndAdd", transactional_id=self.name, acks=-1, timeout_ms=2000,
                         topics=[{"name": topic, "partitions": [{"index": index, "records": batch}]}])
        write.offset, write.leader_epoch = response["topics"][0]["partitions"][0]["base_offset"], leader_epoch
        self.sequences[topic, index] += 1

    def _commit_offset(self, group: str) -> None:
        if self.version == 1:
            self._ask("AddOffsetsToTxn", **self.who, group=group)
        topics = [{"name": PLAIN, "partitions": [{"index": 0, "offset": 1, "leader_epoch": -1, "metadata": ""}]}]
        _call(self.router.coordinator(OFFSETS, group), "TxnOffsetCommit" if self.version == 1 else "TxnOffsetCommitAndAdd",
              **self.who, group=group, generation=-1, member="", instance=None, topics=topics)

    def _end(self, transaction: Transaction, commit: bool, delays_end: bool) -> None:
        api, fields = "EndTxn" if self.version == 1 else "EndTxnWithBump", {**self.who, "commit": commit}
        if delays_end:
            self.late_end = (api, fields)
            if self.version == 1:
                raise frames.Unanswered("EndTxn is delayed")
        if commit:
            transaction.commit_sent_s = time.monotonic()
        response = self._ask(api, **fields)
        if self.version == 2:
            self._adopt(response)
        if commit:
            transaction.acknowledged, self.committed_s = True, transaction.commit_sent_s

    def _send_late_end(self) -> None:
        if self.late_end:
            (api, fields), self.late_end = self.late_end, None
            with contextlib.suppress(Refused):
                self._ask(api, **fields)
            self.late_ends += 1


class Transactor(Worker):
    """Takes turns among three ids, one for each coordinator partition. Those in `delayed` delay their next EndTxn."""

    pause = 0.6

    def __init__(self, router: Router, history: History, chance: random.Random) -> None:
        self.ids = [TransactionalId(f"txn-{n}", router, history) for n in range(3)]
        self.chance, self.order, self.version = chance, itertools.cycle(self.ids), 1
        self.delayed: set[TransactionalId] = set()

    def step(self) -> None:
        current, partitions = next(self.order), self.chance.sample(list(itertools.product((COMPACTED, TIERED), range(3))), 2)
        current.run(self.version, partitions, self.chance.random() < 0.75, current in self.delayed)
        if current.late_end:
            self.delayed.discard(current)
