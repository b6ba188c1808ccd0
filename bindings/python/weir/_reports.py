"""What a consumer tells `logger`, `error_cb` and `stats_cb`."""

import itertools
import json
import logging
import time
from collections import deque
from typing import Any

from confluent_kafka import OFFSET_INVALID, KafkaError, KafkaException

from weir._config import Config
from weir._link import Link
from weir._partitions import Partitions

ERROR, WARNING = 3, 4
_PYTHON_LEVELS = {3: logging.ERROR, 4: logging.WARNING, 6: logging.INFO, 7: logging.DEBUG}
# How often the connections are checked, how long the brokers may take to respond then, and how often one error is repeated.
_CHECK_SECONDS, _PROBE_SECONDS, _REPEAT_SECONDS = 1.0, 5.0, 30.0
_INSTANCES = itertools.count(1)


class Reports:
    def __init__(self, config: Config, link: Link, partitions: Partitions) -> None:
        self._config, self._link, self._partitions = config, link, partitions
        self._name = f"{config.values['client.id']}#consumer-{next(_INSTANCES)}"
        self._started = time.monotonic()
        self._statistics_seconds = config.values["statistics.interval.ms"] / 1000 if "stats_cb" in config.callbacks else 0
        self._statistics_due, self._check_due = self._started + self._statistics_seconds, self._started
        self._reported: dict[int, float] = {}
        self._brokers: list[tuple[int, str, int]] = []
        # Other threads add to these. The program's logger and callbacks run only in its own calls.
        self._lines = deque((WARNING, "CONFWARN", text) for text in config.warnings)
        self.errors: deque[KafkaError] = deque(maxlen=16)
        if config.logger is None:
            self.flush_log()
        link.probe = link.native.cluster([], _PROBE_SECONDS)

    def log(self, level: int, facility: str, text: str) -> None:
        if level <= self._config.values["log_level"] or self._config.values["debug"]:
            logger = logging.getLogger("weir") if self._config.logger is None else self._config.logger
            logger.log(_PYTHON_LEVELS[level], "%s [%s] %s", facility, self._name, text)

    def flush_log(self) -> None:
        self._lines.extend((level, "WEIR", text) for level, text in self._link.native.drain_logs())
        while self._lines:
            self.log(*self._lines.popleft())

    def serve(self, now: float) -> None:
        self.flush_log()
        if now >= self._check_due:
            self._check_due = now + _CHECK_SECONDS
            self._check_connections()
        while self.errors:
            self._report(self.errors.popleft(), now)
        if self._statistics_seconds and now >= self._statistics_due:
            self._statistics_due = now + self._statistics_seconds
            self._config.callbacks["stats_cb"](json.dumps(self._statistics(now)))

    def _report(self, error: KafkaError, now: float) -> None:
        if now >= self._reported.get(error.code(), now):
            self._reported[error.code()] = now + _REPEAT_SECONDS
            if callback := self._config.callbacks.get("error_cb"):
                callback(error)
            else:
                self.log(ERROR, "ERROR", error.str())

    def _check_connections(self) -> None:
        """A failed request concerns one broker. All are down if a request for metadata, which any of them can serve, fails too."""
        link = self._link
        failure = link.native.failure()
        if failure and failure.kind != "Broker":
            self.errors.append(failure.error())
        if link.probe:
            try:
                is_done, value = link.native.wait(link.probe, 0)
            except KafkaException as failed:
                error = failed.args[0]
                self.errors.append(KafkaError(KafkaError._TRANSPORT, error.str()) if error.code() == KafkaError._TIMED_OUT else error)
                self.errors.append(KafkaError(KafkaError._ALL_BROKERS_DOWN, f"no broker responds: {error.str()}"))
                link.probe = link.native.cluster([], _PROBE_SECONDS)
                return
            if is_done:
                link.probe, self._brokers = None, value.brokers
            elif value is not None:
                link.queue(value)
        elif failure:
            link.probe = link.native.cluster([], _PROBE_SECONDS)
        else:
            self._reported.pop(KafkaError._TRANSPORT, None)
            self._reported.pop(KafkaError._ALL_BROKERS_DOWN, None)

    def _statistics(self, now: float) -> dict[str, Any]:
        """The fields of librdkafka's statistics that have a meaning here, and `buffer_memory`."""
        native = self._link.native
        counters = native.counters()
        topics: dict[str, Any] = {}
        assigned = self._partitions.assigned
        for key, (stored, _, _) in self._partitions.stored(assigned):
            if state := native.partition_state(key):
                low, high = (OFFSET_INVALID if it is None else it for it in (state.log_start_offset, state.end_offset))
                committed = assigned[key].committed_offset
                topics.setdefault(key[0], {"topic": key[0], "partitions": {}})["partitions"][str(key[1])] = {
                    "partition": key[1], "broker": state.leader, "leader": state.leader, "desired": True,
                    "app_offset": state.consumed[0] if state.consumed else OFFSET_INVALID, "stored_offset": stored,
                    "committed_offset": committed, "lo_offset": low, "hi_offset": high, "ls_offset": high,
                    "consumer_lag": max(high - committed, 0) if min(high, committed) >= 0 else -1 if state.lag is None else state.lag,
                    "consumer_lag_stored": max(high - stored, 0) if min(high, stored) >= 0 else -1,
                    **dict(zip(("fetchq_size", "rxmsgs", "rxbytes"), state.counters, strict=True)),
                }
        brokers = [{"name": f"{host}:{port}/{node}", "nodeid": node, "nodename": f"{host}:{port}"} for node, host, port in self._brokers]
        return {
            "name": self._name, "client_id": self._config.values["client.id"], "type": "consumer",
            "ts": int(now * 1e6), "time": int(time.time()), "age": int((now - self._started) * 1e6),
            "rxmsgs": counters["records"], "rxmsg_bytes": counters["bytes"],
            "brokers": {broker["name"]: broker for broker in brokers}, "topics": topics,
            "cgrp": {"rebalance_cnt": counters["rebalances"], "assignment_size": len(self._partitions.assigned)},
            "buffer_memory": {name: counters[name] for name in ("limit_bytes", "used_bytes", "peak_bytes", "discarded_bytes", "depleted_ms")},
        }
