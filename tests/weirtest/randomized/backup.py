"""Takes backups of a standalone server under load, starts a server on each, and checks it against the history up to its instant."""

import contextlib
import dataclasses
import shutil
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from weirtest import brokers, history, stores
from weirtest.cluster import errors_in
from weirtest.history import History, Log
from weirtest.kit import check, wait_until
from weirtest.load import PARTITIONS
from weirtest.randomized.clients import Clients
from weirtest.randomized.consumer import decode, fetch
from weirtest.randomized.deployment import PROPERTIES
from weirtest.randomized.schedule import PLAIN, TOPICS
from weirtest.randomized.views import view_of
from weirtest.tiered import EARLIEST, LATEST, QUICK
from weirtest.wire import Wire


class Backup:
    def __init__(self, clients: Clients) -> None:
        cluster, recorded = clients.cluster, clients.history
        self.dir = Path(tempfile.mkdtemp(prefix="backup-", dir=cluster.test.scratch))
        self.commits, began_s = dict(clients.committer.commits), time.monotonic()
        acknowledged = {it.name for it in list(recorded.transactions) if it.acknowledged}
        # The original goes on deleting remote segments, so the copy gets a store of its own.
        self._link_store(cluster.store.dir)
        cluster.test.run(brokers.BINARY, "backup", cluster[1].file, "--to", self.dir / "copy")
        self._link_store(cluster.store.dir)
        # What was acknowledged only during the backup may be missing, but a transaction must be whole.
        writes = list(recorded.writes.items())
        transactions = {it.name: dataclasses.replace(it, acknowledged=it.name in acknowledged) for it in list(recorded.transactions)}
        self.history = dataclasses.replace(
            recorded, transactions=list(transactions.values()), polls=[it for it in list(recorded.polls) if it.received_s < began_s],
            writes={value: dataclasses.replace(it, transaction=transactions[it.transaction.name]) if it.transaction
                    else dataclasses.replace(it, offset=it.offset if it.acknowledged_s < began_s else None) for value, it in writes})

    def _link_store(self, store: Path) -> None:
        subprocess.run(["cp", "-alnT", store, self.dir / "store"], stderr=subprocess.DEVNULL, check=False)

    def check(self) -> None:
        server = brokers.Broker("weir", self.dir / "server", {
            **PROPERTIES, **QUICK, **stores.Directory(self.dir / "store").properties(), "log.initial.task.delay.ms": 3_600_000,
            "remote.log.manager.task.interval.ms": 3_600_000, "log.cleaner.enable": "false",
            "log.dirs": ",".join(map(str, sorted((self.dir / "copy").glob("dir-*"))))})
        try:
            with contextlib.closing(Wire(server.bootstrap)) as client:
                history.expect_none(_violations(client, self.history, self.commits), f"the backup in {self.dir}")
            check("had read records" not in server.log.read_text(), "a group is ahead of its log:", server.tail())
        finally:
            server.kill()
        shutil.rmtree(self.dir)


def _read_all(client: Wire) -> Log:
    """Waits until the transactions that were open at the instant have timed out."""
    log: Log = {}
    for key, state in view_of(client.call("Metadata", topics=None, create=False, authorized=False)).items():
        at, end = (client.offsets([key[:2]], it)[key[:2]] for it in (EARLIEST, LATEST))
        while key.topic in TOPICS and at < end:
            poll = wait_until(lambda key=key, epoch=state["epoch"], at=at: decode(key, epoch, at, fetch(client, {key: (epoch, at)}, 500)[key]),  # type: ignore[misc]
                              f"{key} can be read at {at}")
            log |= {(key, offset): value for offset, value in poll.records}
            at = poll.end
    return log


def _offsets(client: Wire, group: str) -> list[int]:
    def stable() -> list[int] | None:
        response = client.call("StableOffsetFetch", group=group, topics=[{"name": PLAIN, "partitions": range(PARTITIONS)}], stable=True)
        return None if errors_in(response) else [it["offset"] for it in response["topics"][0]["partitions"]]
    return list(wait_until(stable, f"the offsets of {group}"))


def _violations(client: Wire, recorded: History, commits: dict[tuple[str, int], int]) -> list[str]:
    log, with_offset = _read_all(client), {it.name for it in recorded.transactions if _offsets(client, it.name)[0] >= 0}
    stored = {(group, index): offset for group in {group for group, _ in commits} for index, offset in enumerate(_offsets(client, group))}
    return history.check_history(recorded, log, with_offset) + history.check_commits(commits, stored)


def back_up(clients: Clients, count: int) -> None:
    with ThreadPoolExecutor(count) as threads:
        for checked in [threads.submit(Backup(clients).check) for _ in range(count)]:
            checked.result()
