"""Reads from weir's metrics and log whether a limit has acted."""

import re
from collections import Counter

from weirtest.node import WEIR, Node

COUNTERS = (
    "weir_limit_reached_total", "weir_budget_waited_total", "weir_state_refusals_total", "weir_connections_refused_total",
    "weir_connections_stalled_total", "weir_producer_evictions_total", "weir_transactional_ids_evicted_total", "weir_delayed_batches_total",
    "kafka_server_fetchsessioncache_incrementalfetchsessionevictions_total")
# The warning of a limit names the property that sets it.
PROPERTY = re.compile(r"memory\.budget\.bytes|[\w.]*\b(?:max|stall|backpressure)\.[\w.]*\w")


class Limits:
    """`acted` counts by metric and by property. `warnings` has all warnings and errors of the log, without their numbers."""

    def __init__(self) -> None:
        self.acted: Counter[str] = Counter()
        self.warnings: Counter[str] = Counter()

    def collect(self, node: Node) -> None:
        """Call this once before each end of a broker's process."""
        if node.kind != WEIR:
            return
        self.acted += Counter({series: int(value) for series, value in node.metrics().items() if series.startswith(COUNTERS)})
        for level, warning in re.findall(r"(?m)^\S+ +(WARN|ERROR) +(.*)", node.log.read_bytes()[node.log_before:].decode(errors="replace")):
            self.warnings[re.sub(r"\d+", "N", warning)] += 1
            self.acted.update(["ERROR lines"] if level == "ERROR" else [f"warnings about {it}" for it in PROPERTY.findall(warning)])
