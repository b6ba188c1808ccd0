"""The launcher, signals, threads, fork and exit."""

import json
import os
import signal
import threading
import time

import pytest
from confluent_kafka import Producer, TopicPartition

from python.support import MARK, PROGRAMS, outcome, read
from weirtest import measure
from weirtest.kit import WAIT, check, equal, wait_until

pytestmark = MARK


@pytest.mark.parametrize("launch", [["-m", "weir", "--buffer-memory", "3MiB", PROGRAMS / "unchanged.py"],
                                    ["-m", "weir", "--buffer-memory=3MiB", "-m", "unchanged"]], ids=["script", "module"])
def test_the_launcher_replaces_every_kind_of_consumer(t, launch):
    if "unchanged" in launch:
        t.script((PROGRAMS / "unchanged.py").read_text(), "unchanged.py")
    lines = t.python(*launch, t.bootstrap, t.filled(1), "--buffer-memory", "-m", "--", "x").splitlines()
    kinds = ("plain", "subclass", "deserializing", "asyncio", "spawned")
    equal(lines, ["--buffer-memory -m -- x", *(f"{kind} 0 {3 << 20}" for kind in kinds), "producer cimpl"], "the output")
    t.prove(f"{', '.join(kinds)} consumers are weir's, and the producer is the stock one")


def test_the_launcher_passes_on_failures(t):
    for arguments, code, text in (([], 2, "name a script"), (["missing.py"], 2, "missing.py"), ([t.script("raise SystemExit(7)")], 7, "")):
        process, lines = t.start("-m", "weir", *arguments)
        equal(process.wait(WAIT), code, f"the exit code of {arguments}")
        wait_until(lambda text=text, lines=lines: text in "".join(lines), f"{text!r} in the output")
    t.prove("usage errors and the program's exit code reach the shell")


def test_install_after_the_imports(t):
    program = t.script("""
from confluent_kafka import Consumer, DeserializingConsumer
class Early(Consumer): pass
import weir
weir.install()
weir.install()
print(Consumer is weir.Consumer, issubclass(DeserializingConsumer, weir.Consumer), issubclass(Early, weir.Consumer))
""")
    equal(t.python(program), "True True True\n", "the output")
    t.prove("install replaces names that are already imported, and converts an existing subclass")


def test_ctrl_c_interrupts_every_wait_and_loses_nothing(t):
    program = t.script("""
import signal, socket, sys, weir
from confluent_kafka import TopicPartition
# A shell's background job inherits SIGINT as ignored.
signal.signal(signal.SIGINT, signal.default_int_handler)
consumer = weir.Consumer({"bootstrap.servers": sys.argv[1], "group.id": sys.argv[2]})
silent = socket.create_server(("127.0.0.1", 0))
stuck = weir.Consumer({"bootstrap.servers": "127.0.0.1:%d" % silent.getsockname()[1], "group.id": "g"})
partition = TopicPartition(sys.argv[2], 0, 0)

def interrupted(name, call):
    try:
        print(name)
        call()
    except KeyboardInterrupt:
        pass

interrupted("poll", consumer.poll)
interrupted("committed", lambda: stuck.committed([partition]))
consumer.assign([partition])
print(consumer.poll().offset())
interrupted("consume", lambda: consumer.consume(100))
print(*(it.offset() for it in consumer.consume(2)))
""")
    process, lines = t.start(program, t.bootstrap, t.filled(3))
    for name in ("poll", "committed", "consume"):
        wait_until(lambda name=name: name in lines, lambda: f"the next wait: {lines}")
        time.sleep(0.3)
        process.send_signal(signal.SIGINT)
    equal(process.wait(WAIT), 0, f"the exit code after {lines}")
    wait_until(lambda: "1 2" in lines, lambda: f"the records of the interrupted batch: {lines}")
    t.prove("SIGINT interrupts poll, committed and consume, and the interrupted batch is delivered again")


def test_other_threads_run_during_a_poll(t):
    topic, consumer, results = t.topic(), t.consumer(), []
    consumer.assign([TopicPartition(topic, 0, 0)])
    native, found = consumer._Consumer__link.native, []
    # One native wait without a limit: if it kept the GIL, this thread would never produce the record that ends it.
    waiting = threading.Thread(target=native.poll, args=(found, 1, 1 << 20, -1))
    waiting.start()
    t.produce(topic, [b"first"])
    waiting.join()
    equal([it.value() for it in found], [b"first"], "the records")
    waiting = threading.Thread(target=lambda: results.append(outcome(consumer.poll)))
    waiting.start()
    wait_until(lambda: consumer._Consumer__session.partitions.unreturned, "the poll")
    equal(outcome(consumer.commit, asynchronous=False), [(topic, 0, 1, None, None)], "a commit beside the poll")
    consumer.close()
    waiting.join()
    equal([*results, outcome(consumer.poll)], [None, ("raises", "RuntimeError")], "the poll that close ended, and the next")
    t.prove("a poll releases the GIL, and another thread can commit and close")


def test_fork_and_exit_without_close(t):
    topic = t.filled(2)
    program = t.script("""
import os, sys, threading, weir

def subscribed(group):
    consumer = weir.Consumer({"bootstrap.servers": sys.argv[1], "group.id": sys.argv[2] + group, "auto.offset.reset": "earliest"})
    consumer.subscribe([sys.argv[2]])
    print(group, consumer.poll().offset(), flush=True)
    return consumer

consumer = subscribed("parent")
if os.fork() == 0:
    try:
        consumer.poll()
    except RuntimeError as error:
        print(error, flush=True)
    consumer.close()
    consumer = subscribed("child")
    sys.exit(3)
print(os.waitstatus_to_exitcode(os.wait()[1]), consumer.poll().offset())
threading.Thread(target=consumer.poll, daemon=True).start()
idle = subscribed("idle")
""")
    equal(t.python(program, t.bootstrap, topic).splitlines(),
          ["parent 0", "Consumer was created before fork(): create another one in this process", "child 0", "3 1", "idle 0"], "the output")
    t.prove("a child gets an error for the parent's consumer and can create its own; both exit with open consumers and a polling thread")


def test_one_limit_for_the_process(t):
    topic = t.topic()
    t.produce(topic, [bytes(10_000)] * 600, **{"batch.size": 100_000})
    program = t.script("""
import json, multiprocessing, sys, confluent_kafka, weir

def assigned():
    consumer = confluent_kafka.Consumer({"bootstrap.servers": sys.argv[1], "group.id": "g", "enable.auto.commit": False})
    consumer.assign([confluent_kafka.TopicPartition(sys.argv[2], 0, 0)])
    assert consumer.poll().offset() == 0
    return consumer

if __name__ == "__main__":
    idle, busy, sizes = [assigned() for _ in range(15)], assigned(), []
    while sum(sizes) < 599:
        sizes.append(len(busy.consume(599 - sum(sizes))))
    children = []
    for method in ("fork", "spawn"):
        with multiprocessing.get_context(method).Pool(1) as pool:
            children.append(pool.apply(weir.status))
    print(json.dumps([weir.status(), max(sizes), children]))
""")
    process, lines = t.start("-m", "weir", "--memory", "4MiB", program, t.bootstrap, topic)
    wait_until(lambda: process.poll() is not None and lines and (process.returncode or lines[-1].startswith("[")), "the program's end")
    check(process.returncode == 0, lines)
    status, largest, children = json.loads(lines[-1])
    equal([line.strip() for line in lines if line.startswith("weir:")],
          [f"weir: Using weir's consumer with buffer.memory={3 << 20}, within {4 << 20} bytes for all consumers"], "the log")
    check(status["installed"] and status["consumers"] == 16 and 1 << 19 < status["peak_bytes"] <= status["limit_bytes"] == 4 << 20, status)
    equal(largest, 7, "the records in one consumer's share of the copies")
    equal([(it["limit_bytes"], it["consumers"], it["used_bytes"]) for it in children], [(4 << 20, 0, 0)] * 2, "the children")
    equal(outcome(t.weir.install, memory="lots"), ("raises", "ValueError"), "an invalid limit")
    t.prove("--memory bounds 16 consumers, the idle ones starve nobody, and each child process has a limit of its own")


def test_consumers_with_nothing_to_read_take_no_share_of_the_copies(t):
    topic = t.topic()
    t.produce(topic, [bytes(10_000)] * 50)
    program = t.script("""
import sys, confluent_kafka

def assigned(offset):
    consumer = confluent_kafka.Consumer({"bootstrap.servers": sys.argv[1], "group.id": "g", "enable.auto.commit": False})
    consumer.assign([confluent_kafka.TopicPartition(sys.argv[2], 0, offset)])
    return consumer

idle, busy = [assigned(50) for _ in range(15)], assigned(0)
while len(messages := busy.consume(50)) < 50:
    busy.seek(confluent_kafka.TopicPartition(sys.argv[2], 0, 0))
print(len(messages))
""")
    equal(t.python("-m", "weir", "--memory", "4MiB", program, t.bootstrap, topic).splitlines()[-1], "50", "the messages of one call")
    t.prove("beside 15 consumers at the end of their partitions, one consume call copies 500 kB under a limit of 4 MiB")


@pytest.mark.parametrize("timeout", [0.01, 60])
def test_one_thread_takes_a_message_from_each_of_more_consumers_than_the_limit_has_batches(t, timeout):
    topic = t.topic()
    producer = Producer({"bootstrap.servers": t.bootstrap, "linger.ms": 60_000})
    producer.list_topics(topic)
    for _ in range(480):
        producer.produce(topic, bytes(1000), partition=0)
    equal(producer.flush(WAIT), 0, "the unsent records")
    program = t.script("""
import json, sys, confluent_kafka

statistics = {}
consumers = [confluent_kafka.Consumer({"bootstrap.servers": sys.argv[1], "group.id": "g", "enable.auto.commit": False, "statistics.interval.ms": 100,
                                       "stats_cb": lambda text, number=number: statistics.update({number: text})}) for number in range(14)]
for consumer in consumers:
    consumer.assign([confluent_kafka.TopicPartition(sys.argv[2], 0, 0)])
for offset in range(480):
    for consumer in consumers:
        while (message := consumer.poll(float(sys.argv[3]))) is None:
            pass
        assert (message.offset(), message.value()) == (offset, bytes(1000))
statistics.clear()
while len(statistics) < len(consumers):
    assert all(consumer.poll(0.01) is None for consumer in consumers)
print(sum(json.loads(text)["buffer_memory"]["discarded_bytes"] for text in statistics.values()))
""")
    discarded = int(t.python("-m", "weir", "--memory", "8MiB", program, t.bootstrap, topic, timeout).splitlines()[-1])
    check(0 < discarded < 2 * 14 * 480_000, discarded)
    t.prove(f"14 consumers read a batch of 480 kB in step under a limit of 8 MiB, and discard {discarded} bytes")


def test_a_dropped_consumer_ends_its_thread(t):
    def threads():
        names = measure.thread_names(os.getpid())
        return sum(name.startswith("weir") for name in [*names, *(it.name for it in threading.enumerate())])

    topic, consumers = t.filled(1), [t.consumer(), t.consumer()]
    for consumer in consumers:
        consumer.subscribe([topic], on_assign=print)
        read(consumer, 1)
    check(threads() >= 3, "the consumers have no threads")
    consumer.close()
    del consumers
    wait_until(lambda: not threads(), "the end of the threads")
    t.prove("the threads end with close, and with the last reference")
