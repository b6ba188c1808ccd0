"""Lag as a metric, and `weir group describe --watch`. test_page.py has the lag in a cluster."""

import subprocess

from weirtest import brokers, wire
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.weir import Weir


def behind(test, offsets, **overrides):
    server = Weir(test, overrides=overrides)
    client = server.wire()
    equal([client.create_topic("t", 2), *(client.produce("t", it, wire.batch([b"x"] * 100))[0] for it in (0, 1))], [0] * 3, "the errors")
    for group, offset in offsets.items():
        for index in (0, 1):
            wait_until(lambda group=group, it=(index, offset + index): client.find_coordinator(group) == 0 and client.commit(group, "t", *it) == 0,
                       "a commit")
    return server


def test_the_largest_lags_have_series(test):
    long = "g" * 300
    server = behind(test, {'a "quoted"\n': 10, long + "1": 20, long + "2": 30, "small": 90}, **{"max.metric.partitions": 3})
    metrics, labels = server.metrics(), '{group="a \\"quoted\\"\\n",topic="t"}'
    equal([metrics[f"weir_group_{name}{labels}"] for name in ("lag", "max_partition_lag", "offset_sum")], ["179", "90", "21"], "the series")
    equal([value for name, value in metrics.items() if name.startswith("weir_group_lag{")], ["179", "159", "139"], "the lags")
    equal(metrics["weir_metrics_groups_left_out"], "1", "the omitted series")
    test.prove("any group id gives a series of its own, up to max.metric.partitions")


def test_watch_follows_the_lag_until_its_reader_ends(test):
    server = behind(test, {"billing": 10})
    arguments = [brokers.BINARY, "group", "describe", "-b", server.bootstrap, "--watch=1"]
    watch = subprocess.Popen([*brokers.DIE_WITH_PARENT, *arguments, "billing"], stdout=subprocess.PIPE, text=True)
    lags = (line.split()[5] for line in watch.stdout if line.split()[:3] == ["billing", "t", "0"])
    equal(next(lags), "90", "the first lag")
    equal(server.wire().commit("billing", "t", 0, 60), 0, "a commit")
    check("40" in lags, "the new lag is not shown")
    watch.stdout.close()
    equal(watch.wait(WAIT), 0, "the exit code")
    equal(subprocess.run([*arguments, "unknown"], capture_output=True, timeout=WAIT, check=False).returncode, 1, "the exit code for a wrong group")
    test.prove("the command prints each new lag, and ends with its pipe or on a mistake")
