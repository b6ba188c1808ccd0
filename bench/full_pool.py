"""Fills weir's pool with state before the memory attacks, and watches how full they make it."""

import contextlib
import itertools
import threading
import time
from typing import Any

from weirtest.budgeted import await_coordinator, create, each_partition, partitions_of
from weirtest.kit import equal
from weirtest.weir import Weir
from weirtest.wire import Wire

# The short attacks need state for their own connections and topics, and new groups are refused well before state is full.
FREE_BYTES = 22 << 20


class FullPool:
    """Committed offsets take half of the pool, and partitions the rest of what state may have."""

    def __init__(self, broker: Any) -> None:
        self.broker, self.peak = broker, 0.0
        with contextlib.closing(Wire(broker.bootstrap)) as client:
            create(client, "ballast", 100)
            await_coordinator(client)
            offsets = each_partition(["ballast"], 100, offset=0, leader_epoch=-1, metadata="x" * 4000)
            for number in itertools.count():
                size, state, limit = self.read("bytes", "state_bytes", "state_limit_bytes")
                if limit - state < FREE_BYTES:
                    break
                if state < size / 2:
                    response = client.call("OffsetCommit", group=f"ballast-{number}", generation=-1, member="", topics=offsets)
                    equal({it["error"] for it in partitions_of(response)}, {0}, "the errors of a commit")
                else:
                    create(client, f"ballast-{number}", 250)
        threading.Thread(target=self.watch, daemon=True).start()

    def read(self, *names: str) -> list[float]:
        metrics = Weir.metrics(self.broker)
        return [float(metrics[f"weir_pool_{it}"]) for it in names]

    def watch(self) -> None:
        while True:
            # One attack restarts the broker.
            with contextlib.suppress(OSError, KeyError):
                size, used, withheld = self.read("bytes", "used_bytes", "fragmented_bytes")
                self.peak = max(self.peak, (used + withheld) / size)
            time.sleep(0.5)
