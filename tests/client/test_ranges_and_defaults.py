"""What `weir consume` and `weir produce` do by default, and the ranges of `weir consume`."""

import datetime
import json
import os
import subprocess
import time

from confluent_kafka import Producer

from client.shared import ALL, WEIR, on
from client.test_admin_commands import HOUR_MS, Command, fill
from client.test_console import committed, fails, finish, numbered, produce, start
from weirtest.kit import WAIT, check, equal, wait_until


def transaction(t, topic, *values):
    """A producer whose open transaction has the values in partition 0."""
    producer = Producer({"bootstrap.servers": t.bootstrap, "transactional.id": t.name("id")})
    producer.init_transactions(WAIT)
    producer.begin_transaction()
    for value in values:
        producer.produce(topic, value, partition=0)
    producer.flush(WAIT)
    return producer


@on(*ALL)
def test_a_group_skips_neither_a_new_partition_nor_what_retention_has_left(t):
    topic, group, consume = t.topic(), t.name("g"), Command(t, "consume")
    produce(t, topic, numbered(5))
    equal(consume(topic, "-G", group, "-e"), "", "the records of a new group")
    produce(t, topic, numbered(5, 5))
    Command(t, "records")("delete", topic, "--before-offset", 6, "--force")
    Command(t, "topic")("alter", topic, "--partitions", 2)
    produce(t, topic, numbered(3, 10), "-p", 1)
    equal(sorted(map(int, consume(topic, "-G", group, "-e").split())), list(range(6, 13)), "the records")
    t.prove("only a new group starts at the end")


@on(WEIR)
def test_only_committed_records_are_printed_and_an_open_transaction_is_named(t):
    topic, consume = t.topic(), Command(t, "consume")
    transaction(t, topic, "aborted").abort_transaction(WAIT)
    produce(t, topic, b"plain\n")
    wait_until(lambda: consume(topic, "-e") == "plain\n", "the plain record")
    equal(consume.stderr, "", "the warnings")
    still_open = transaction(t, topic, "open")
    check(consume(topic, "-e") == "plain\n" and f"{topic}-0 has an open transaction" in consume.stderr, consume.stderr)
    equal(consume(topic, "-e", "--isolation-level", "read_uncommitted").split(), ["aborted", "plain", "open"], "all records")
    still_open.abort_transaction(WAIT)
    t.prove("read_committed is the default")


@on(WEIR)
def test_only_the_command_line_names_a_group(t):
    topic, group, file = t.topic(), t.name("g"), t.scratch / "application.properties"
    file.write_text(f"group.id={group}\n")
    produce(t, topic, numbered(3))
    for more, expected in (([], {}), (["-X", f"group.id={group}"], {0: 3})):
        equal(finish(start(t, "consume", topic, "--from-beginning", "-e", "--command-config", file, *more)), numbered(3), "the records")
        equal(committed(t, group), expected, "the group's offsets")
    t.prove("a file's group.id moves no offset")


@on(WEIR)
def test_the_exit_waits_for_a_slow_reader_and_commits_what_it_has_taken(t):
    topic, group = t.topic(), t.name("g")
    produce(t, topic, numbered(10))
    process = start(t, "consume", topic, "-G", group, "--from-beginning", "-e", "-X", "auto.commit.interval.ms=20")
    read = b""
    for count in (1, 4):
        read += os.read(process.stdout.fileno(), 100 * count + 50 - len(read))
        wait_until(lambda count=count: committed(t, group) == {0: count}, lambda: f"a periodic commit: {committed(t, group)}")
    equal((process.poll(), read + finish(process), committed(t, group)), (None, numbered(10), {0: 10}), "the state, the output and the offset")
    t.prove("half a line does not count as read")


@on(*ALL)
def test_a_range_of_times_or_offsets(t):
    topic, consume = t.topic(partitions=2), Command(t, "consume")
    times = fill(t, topic, 2, 6)
    date = datetime.datetime.fromtimestamp(times[2] // 1000, datetime.UTC).strftime("%FT%T")
    for arguments, expected in (
            (f"-o s@{times[1]} -o e@{times[4]} -e", [1, 2, 3]), (f"-o e@{times[4] + 1} -o s@{times[1] + 1}", [2, 3, 4]),
            (f"-o s@{date} -o e@PT1H", [2, 3, 4]), ("-o s@2h -e", [4, 5]), ("-o e@4h", [0, 1]), ("--from-beginning -o e@0s", range(6)),
            ("-o 2 --end-offset 4", [2, 3]), ("--end-offset 6", range(6)), ("--end-offset 9 -e", range(6)), ("-o 3 --end-offset 3", []),
            (f"-o -3 -o e@{times[5]} --end-offset 9", [3, 4])):
        found = sorted((it["partition"], it["offset"]) for it in map(json.loads, consume(topic, "-J", *arguments.split()).splitlines()))
        equal(found, [(partition, offset) for partition in range(2) for offset in expected], arguments)
    consume.rejects("before the start", topic, "-o", "s@1h", "-o", "e@2h")
    consume.rejects("one start", topic, "-o", "end", "--from-beginning")
    consume.rejects("a duration before now", topic, "-o", "e@yesterday")
    consume.fails("cannot be used with a group", topic, "-G", t.name("g"), "--end-offset", 1)

    waiting = start(t, "consume", topic, "-p", 0, "-o", 6, "--end-offset", 8)
    produce(t, topic, numbered(5), "-p", 0)
    equal(finish(waiting), numbered(2), "the records up to an end that did not exist yet")
    t.prove("times, dates, durations and offsets bound each partition")


@on(*ALL)
def test_produce_keeps_a_missing_timestamp_and_refuses_an_expired_one(t):
    def line(ms):
        return json.dumps({"key": "k", "value": "v", "timestamp": ms}).encode() + b"\n"

    old = int(time.time() * 1000) - 2 * HOUR_MS
    short = t.topic(retention_ms=HOUR_MS)
    fails(start(t, "produce", short, "-J"), "line 2", "retention.ms is 3600000", "1 record was delivered", stdin=line(-1) + line(old))
    equal(json.loads(Command(t, "consume")(short, "-e", "-J"))["timestamp"], -1, "the timestamp")
    for config in ({"retention_ms": 3 * HOUR_MS}, {"cleanup_policy": "compact"}, {"message_timestamp_type": "LogAppendTime"}):
        produce(t, t.topic(**{"retention_ms": HOUR_MS} | config), line(old), "-J")
    t.prove("-1 stays, and a record is refused only where it would be deleted")


@on(WEIR)
def test_a_setting_without_its_flag_gets_a_tip(t):
    done = subprocess.run([t.weir, "config", "alter", "orders", "retention.ms=1", "-b", t.bootstrap], capture_output=True, text=True, check=False)
    check(done.returncode == 2 and "--add-config retention.ms=1" in done.stderr, done.stderr)
    t.prove("the tip names --add-config")
