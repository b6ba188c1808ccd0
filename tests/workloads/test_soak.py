"""A year of churn with shortened timers: memory, disk use, files, descriptors and startup work level off, and nothing is refused.

The days form three equal periods. The first and the last have restarts. The second has none, because a restart would hide a leak.
How much is alive during the churn depends on the machine's speed, so the figures are compared after each period, when its clients
have expired and only the steady ones still write.
"""

import contextlib
import json
import os
import time
import urllib.request
from pathlib import Path

import pytest

from weirtest import measure
from weirtest.batches import MIB
from weirtest.budgeted import Server
from weirtest.kit import check, equal, wait_until
from workloads.churn import EXPIRY_MS, MARK, WIDTH, Churn

KIB = 1024
PROPERTIES = {
    "offsets.topic.num.partitions": WIDTH, "transaction.state.log.num.partitions": WIDTH,
    "producer.id.expiration.ms": EXPIRY_MS, "transactional.id.expiration.ms": EXPIRY_MS,
    "transaction.remove.expired.transaction.cleanup.interval.ms": 200, "transaction.abort.timed.out.transaction.cleanup.interval.ms": 200,
    "offsets.retention.minutes": 1, "offsets.retention.check.interval.ms": 200,
    "group.min.session.timeout.ms": EXPIRY_MS, "group.consumer.min.session.timeout.ms": EXPIRY_MS,
    "group.consumer.session.timeout.ms": EXPIRY_MS, "group.consumer.min.heartbeat.interval.ms": 500, "group.consumer.heartbeat.interval.ms": 500,
    "group.consumer.assignment.interval.ms": 0,
    "log.roll.ms": 500, "log.retention.ms": EXPIRY_MS, "log.retention.check.interval.ms": 200, "log.initial.task.delay.ms": 0,
    "log.segment.delete.delay.ms": 0, "log.flush.offset.checkpoint.interval.ms": 500,
    "log.cleaner.backoff.ms": 100, "log.cleaner.delete.retention.ms": 200, "log.cleaner.max.compaction.lag.ms": 500,
    "metadata.log.max.snapshot.interval.ms": 500, "metadata.log.segment.ms": 500,
}
STATE = ("connections", "partitions", "segments", "metadata", "producers", "sessions", "waiting", "groups")
# The groups budget moves in steps of 64 KiB; these show its content exactly.
GAUGES = ("weir_group_state_bytes", "weir_transaction_state_bytes")
# A startup replays these logs.
REPLAYED = ("__consumer_offsets", "__transaction_state", "__cluster_metadata")
# By how much a figure may exceed that of the first period: the steady clients' newest segments come and go.
SLACK = {"anonymous memory": 2 * MIB, "heap": 64 * KIB, **{f"{use} budget": 2 * KIB for use in STATE}, **dict.fromkeys(GAUGES, KIB),
         "disk": 16 * KIB, **dict.fromkeys(REPLAYED, 4 * KIB), "files": 16, "descriptors": 8}
RESTARTS_PER_PERIOD, PAUSE_S = 4, 0.1


def page(server, path):
    with urllib.request.urlopen(f"http://{server.http}/{path}", timeout=120) as response:
        return json.load(response)


def read_files(server):
    """{path in the log directory: content}. Files that the broker removes meanwhile are left out."""
    files = {}
    for folder, _, names in os.walk(server.data):
        files[f"{Path(folder).relative_to(server.data)}/"] = b""
        for path in (Path(folder, name) for name in names if name != "weir-reserve"):
            with contextlib.suppress(FileNotFoundError):
                files[str(path.relative_to(server.data))] = path.read_bytes()
    return files


def figures(server):
    memory, metrics, files = page(server, "memory"), server.metrics(), read_files(server)
    uses = {use["name"]: use["used"] for use in memory["pool"]["uses"]}

    def size(prefix):
        return sum(len(content) for path, content in files.items() if path.startswith(prefix))
    return {"anonymous memory": measure.rss_anon(server.pid), "heap": memory["allocator"]["allocated"] - uses["cache"],
            **{f"{use} budget": uses[use] for use in STATE}, **{name: int(float(metrics[name])) for name in GAUGES},
            "disk": size(""), **{topic: size(topic) for topic in REPLAYED},
            "files": len(files), "descriptors": len(os.listdir(f"/proc/{server.pid}/fd"))}


def check_nothing_refused(server):
    health = page(server, "health")
    equal(health["status"], "ok", f"status in {health}")
    equal({name: count for name, count in page(server, "memory")["limits_reached"].items() if count}, {}, "limits reached")
    equal(server.metric("weir_producer_evictions_total"), 0, "producers that were evicted before they expired")


def restart(server, churn, is_clean):
    check_nothing_refused(server)
    churn.counts["segments rolled"] += int(server.metric("weir_storage_segments_rolled_total"))
    churn.counts["cleaner passes"] += int(server.metric("weir_cleaner_passes_total"))
    if is_clean:
        equal(server.stop(), 0, "exit code")
    server.kill()
    server.start()
    churn.reconnect()
    churn.counts["clean restarts" if is_clean else "kills"] += 1


def settle(server, churn, limits):
    """Runs the steady clients until no trace of the others is left and the figures are within `limits`. Returns their lowest values."""
    traces, lowest = [], {}

    def is_forgotten():
        churn.steady()
        traces[:] = [path for path, content in read_files(server).items() if MARK in path or MARK.encode() in content]
        return not traces

    def excess():
        churn.steady()
        lowest.update({name: min(value, lowest.get(name, value)) for name, value in figures(server).items()})
        return {name: f"{lowest[name]} > {limit}" for name, limit in limits.items() if lowest[name] > limit}

    churn.delete_topics(keep=0)
    wait_until(is_forgotten, lambda: f"expired clients are still in {traces}", 180, PAUSE_S)
    equal(sorted(group["group"] for group in churn.call("ListGroups")["groups"]), ["steady-0", "steady-1", "steady-members"], "groups")
    # Markers and empty batches have no name, and go a few passes later.
    for _ in range(10):
        excess()
        time.sleep(PAUSE_S)
    wait_until(lambda: not excess(), lambda: f"these figures level off: {excess()}", pause=PAUSE_S)
    check_nothing_refused(server)
    return lowest


@pytest.mark.parametrize("days, day_s", [
    pytest.param(36, 0.2, id="36_days", marks=pytest.mark.seconds(30)),
    pytest.param(366, 0.55, id="366_days", marks=[pytest.mark.full, pytest.mark.seconds(240), pytest.mark.timeout(1800)]),
])
def test_soak(test, days, day_s):
    """A day lasts at least `day_s`."""
    with Server(test, 64, PROPERTIES) as server:
        churn, levels, busy, startups, length = Churn(server), [], [], [], days // 3
        for period in range(3):
            # They end at the middle of the period, so that the process is warm when it is measured.
            restarts = [] if period == 1 else [length * n // (2 * RESTARTS_PER_PERIOD) for n in range(1, RESTARTS_PER_PERIOD + 1)]
            for day in range(length):
                ends = time.monotonic() + day_s
                # offsets.retention.minutes is at least 1, so it is left to the days that have a minute before them.
                churn.one_day(keeps_offsets=(length - day) * day_s > 55)
                if day in restarts:
                    restart(server, churn, is_clean=restarts.index(day) % 2)
                time.sleep(max(0, ends - time.monotonic()))
            busy.append(figures(server))
            levels.append(settle(server, churn, {name: levels[0][name] + slack for name, slack in SLACK.items()} if levels else {}))
            if period > 0:
                restart(server, churn, is_clean=False)
                startups.append((int(server.metric("weir_storage_recovery_bytes_total")), server.start_seconds))
        check(startups[1][0] <= levels[0]["disk"] + 2 * SLACK["disk"], f"the last startup checked {startups[1][0]} bytes")
        test.prove(f"{churn.day} days: " + ", ".join(f"{count:,} {kind}" for kind, count in churn.counts.items()))
        for name in SLACK:
            test.prove(f"{name}: {' / '.join(f'{it[name]:,}' for it in levels)} (under churn {' / '.join(f'{it[name]:,}' for it in busy)})")
        test.prove("startup after kill -9: " + ", then ".join(f"{size:,} bytes checked in {seconds:.2f} s" for size, seconds in startups))
