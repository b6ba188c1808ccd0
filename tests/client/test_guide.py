"""The guide's examples run, and its defaults of Java and librdkafka are the real ones. client/src/guide.rs checks the rest."""

import ctypes
import re
import subprocess
import time
from pathlib import Path

import confluent_kafka
import pytest

from client import peers
from client.lines import Record
from client.shared import KAFKA_4, TOOLS, WEIR, on
from weirtest import brokers, kit

JAVA_CONFIGS = {"Common": "consumer.ConsumerConfig", "Consumer": "consumer.ConsumerConfig", "Producer": "producer.ProducerConfig"}
# librdkafka applies these when it creates the client, so a new configuration does not show them.
RDKAFKA_LATE_DEFAULTS = {("Producer", "allow.auto.create.topics"): "true"}


def java_defaults(t, section):
    page = t.tool(TOOLS, "org.apache.kafka.clients." + JAVA_CONFIGS[section])
    found = re.findall(r'(?s)<h4>.*?>([\w.]+)</a></h4>.*?<th>Default:</th><td>(.*?)</td>', page)
    return {name: re.sub(r' \(.*|class [\w.]+\.|^null$|^""$', "", default) for name, default in found}


def rdkafka_default(name):
    """The default of a global or a topic property, or None if there is no such property."""
    path = next(line.split()[-1] for line in Path("/proc/self/maps").read_text().splitlines() if "librdkafka" in line)
    library = ctypes.CDLL(path)
    for kind in ("conf", "topic_conf"):
        new, value = getattr(library, f"rd_kafka_{kind}_new"), ctypes.create_string_buffer(512)
        new.restype = ctypes.c_void_p
        code = getattr(library, f"rd_kafka_{kind}_get")(ctypes.c_void_p(new()), name.encode(), value, ctypes.byref(ctypes.c_size_t(512)))
        if code == 0:
            return value.value.decode()
    # A property without a value is known if it can be set.
    unknown = -2
    code = library.rd_kafka_conf_set(ctypes.c_void_p(library.rd_kafka_conf_new()), name.encode(), b"x", value, ctypes.c_size_t(512))
    return None if code == unknown else ""


def cell(default):
    return "n/a" if default is None else f"`{default}`" if default else "unset"


@pytest.mark.jvm
def test_option_tables(t):
    guide, rows = (brokers.ROOT / "docs" / "reference" / "client.md").read_text(), 0
    for section in JAVA_CONFIGS:
        java = java_defaults(t, section)
        table = guide.split(f"### {section} options\n")[1].split("\n#")[0]
        for line in re.findall(r"(?m)^\| `.*", table):
            name, _method, _ours, java_cell, rdkafka_cell = (text.strip() for text in line.strip("|").split("|"))
            name = name.strip("`")
            kit.equal(java_cell, cell(java.get(name)), f"Java's {name}")
            other_name, _, rdkafka_cell = rdkafka_cell.rpartition(": ")
            default = RDKAFKA_LATE_DEFAULTS.get((section, name)) or rdkafka_default(other_name.strip("`") or name)
            kit.equal(rdkafka_cell, cell(default), f"librdkafka's {other_name or name}")
            rows += 1
    kit.check(rows, "the guide has no option tables")
    t.prove(f"{rows} rows agree with Java {TOOLS} and librdkafka {confluent_kafka.libversion()[0]}")


@on(KAFKA_4)
@pytest.mark.seconds(5)
@pytest.mark.usefixtures("programs")
def test_the_guides_examples(t):
    words, shouted = t.topic(), t.topic()
    producer = peers.producer(t, peers.OURS, words)
    producer.send([Record(int(time.time() * 1000), None, b"quiet")])
    producer.close()
    printed = kit.lines_of(t.spawn(t.program("rebalance"), t.bootstrap, t.name("group"), words))
    kit.wait_until(lambda: printed == ["partition 0 offset 0"], "the output of rebalance")

    t.spawn(t.program("transactions"), t.bootstrap, words, shouted)
    reader = peers.consumer(t, peers.RDKAFKA, [shouted], {"isolation.level": "read_committed"})
    peers.wait_for([reader], lambda: reader.records, "the output of transactions")
    kit.equal([record.value for *_, record in reader.records], [b"QUIET"], "the committed records")
    t.prove("rebalance and transactions do what the guide says")


@on(WEIR)
@pytest.mark.seconds(8)
@pytest.mark.usefixtures("programs")
def test_the_transactions_example_waits_for_a_dead_member(t):
    words, shouted = t.topic(), t.topic()
    t.run(t.weir, "produce", "-b", t.bootstrap, "-t", words, stdin="quiet\n")
    consume = [t.weir, "consume", "-b", t.bootstrap, "--from-beginning"]
    dead = [*consume, "-t", words, "-G", f"{words}-to-{shouted}", "-X", "enable.auto.commit=false", "-X", "session.timeout.ms=6000"]
    with subprocess.Popen(dead, stdout=subprocess.PIPE) as member:
        member.stdout.readline()
        member.kill()
    t.run(t.program("transactions"), t.bootstrap, words, shouted)
    kit.equal(t.run(*consume, "-t", shouted, "-e"), "QUIET\n", "the output")
    t.prove("the example ends when its input is copied, not while it waits to join")
