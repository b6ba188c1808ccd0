"""Programs whose interpreter is changed before they run: by gevent or eventlet, or by OpenTelemetry's launcher."""

import subprocess
import sys

import pytest
from confluent_kafka import Consumer, TopicPartition

from python.support import MARK
from weirtest import brokers
from weirtest.kit import WAIT, check, equal, wait_until

pytestmark = MARK
FRAMEWORKS = brokers.INTEROP / "python-frameworks" / "bin"
PATCHES = {"gevent": "from gevent import monkey; monkey.patch_all(); import gevent", "eventlet": "import eventlet; eventlet.monkey_patch()"}
PREAMBLE = """
import socket, sys, time
from confluent_kafka import Consumer, KafkaException, TopicPartition
config = {"bootstrap.servers": sys.argv[1], "group.id": sys.argv[2], "auto.offset.reset": "earliest", "auto.commit.interval.ms": 50}
"""


def test_waits_yield_to_other_greenlets(t):
    program = t.script(PATCHES["gevent"] + PREAMBLE + """
consumer = Consumer(config)
consumer.subscribe([sys.argv[2]])
print(consumer.poll().value(), len(consumer.consume(2)))
silent = socket.create_server(("127.0.0.1", 0))
stuck = Consumer(config | {"bootstrap.servers": "127.0.0.1:%d" % silent.getsockname()[1], "enable.auto.commit": False})
waits = [gevent.spawn(consumer.poll), gevent.spawn(consumer.consume, 5), gevent.spawn(stuck.committed, [TopicPartition("t", 0)])]
for _ in range(20):
    gevent.sleep(0.01)
print([it.dead for it in waits])
gevent.killall(waits)
consumer.seek(TopicPartition(sys.argv[2], 0, 1))
print(consumer.poll().value(), consumer.poll(0) is None or "more")
consumer.close()
""")
    lines = t.python("-m", "weir", program, t.bootstrap, t.filled(3), interpreter=FRAMEWORKS / "python").splitlines()
    equal([*lines[:2], lines[2].split()[0]], ["b'0' 2", "[False, False, False]", "b'1'"], "the output")
    t.prove("other greenlets run while poll, consume and a lookup wait without a timeout, and can kill them")


@pytest.mark.parametrize("library", PATCHES)
def test_commits_and_tokens_need_no_greenlet_to_yield(t, library):
    topic = t.filled(3)
    program = t.script("from time import sleep as block; " + PATCHES[library] + PREAMBLE + """
tokens = []
def oauth_cb(_):
    tokens.append("token")
    return "token", time.time() + 0.2
secured = Consumer(config | {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "OAUTHBEARER", "oauth_cb": oauth_cb})
consumer = Consumer(config)
consumer.subscribe([sys.argv[2]])
consumer.consume(3)
wanted = len(tokens) + 2
while len(tokens) < wanted:
    block(0.01)
print("renewed")
block(1000)
""")
    process, lines = t.start("-m", "weir", program, t.bootstrap, topic, interpreter=FRAMEWORKS / "python")
    observer = Consumer(t.config(group_id=topic))
    wait_until(lambda: "renewed" in lines, lambda: f"new tokens: {lines}")
    wait_until(lambda: observer.committed([TopicPartition(topic, 0)], WAIT)[0].offset == 3, lambda: f"an automatic commit: {lines}")
    observer.close()
    process.kill()
    t.prove(f"under {library}, offsets are committed and tokens are renewed while the program blocks its thread")


def test_opentelemetry_traces_a_bounded_consumer(t):
    program = t.script("""
import json, sys
from confluent_kafka import Consumer
statistics = []
consumer = Consumer({"bootstrap.servers": sys.argv[1], "group.id": sys.argv[2], "auto.offset.reset": "earliest", "statistics.interval.ms": 10,
                     "stats_cb": statistics.append})
consumer.subscribe([sys.argv[2]])
value = consumer.poll(60).value()
while not statistics:
    consumer.poll(0.01)
consumer.close()
print("result", Consumer.__name__, value, json.loads(statistics[0])["buffer_memory"]["limit_bytes"])
""")
    topic = t.filled(1)
    t.environment |= {"OTEL_TRACES_EXPORTER": "console", "OTEL_METRICS_EXPORTER": "none", "OTEL_LOGS_EXPORTER": "none"}
    out = t.python(FRAMEWORKS / "python", "-m", "weir", "--buffer-memory", "4MiB", program, t.bootstrap, topic,
                   interpreter=FRAMEWORKS / "opentelemetry-instrument")
    check(f"result AutoInstrumentedConsumer b'0' {4 << 20}\n" in out and f'"name": "{topic} process"' in out, out[-3000:])
    t.prove("under opentelemetry-instrument, the consumer has the limit and its spans are exported")


def test_a_consumer_that_escapes_the_limit_is_reported(t):
    program = t.script("""
import sys, confluent_kafka, weir
config = {"bootstrap.servers": sys.argv[1], "group.id": "g", "log_level": 0}
class InUse(confluent_kafka.Consumer): pass
class Unused(confluent_kafka.Consumer): pass
def create(kind=confluent_kafka.Consumer):
    return kind(config)
early = InUse(config)
weir.install(buffer_memory="4MiB")
assert early.assignment() == [] and isinstance(Unused(config), weir.Consumer)
bounded = weir.Consumer(config)
weir.install(memory="8MiB")
late = [create(), create()]
import kafka
other = kafka.KafkaConsumer(bootstrap_servers=sys.argv[1])
other.close()
import aiokafka, asyncio
async def use():
    consumer = aiokafka.AIOKafkaConsumer(bootstrap_servers=sys.argv[1])
    await consumer.stop()
asyncio.run(use())
""")
    done = subprocess.run([sys.executable, program, t.bootstrap], env=t.environment, capture_output=True, text=True, timeout=WAIT, check=True)
    reported = [line.split(" class ")[1].split(",")[0] for line in done.stderr.splitlines() if line.startswith("weir: no memory limit")]
    equal(reported, ["__main__.InUse", "cimpl.Consumer", "kafka.consumer.group.KafkaConsumer", "aiokafka.consumer.consumer.AIOKafkaConsumer"],
          f"the classes in {done.stderr}")
    check("weir: the memory limit 8MiB does not apply to the consumers that exist already" in done.stderr, done.stderr)
    t.prove("standard error names stock consumers that exist before install or come from a hidden reference, and those of other libraries")


def reports_of(t, source):
    done = subprocess.run([sys.executable, t.script(source), t.bootstrap], env=t.environment, capture_output=True, text=True, timeout=WAIT,
                          check=False)
    equal(done.returncode, 0, f"the exit code after {done.stderr}")
    return [line.split(" class ")[1].split(",")[0] for line in done.stderr.splitlines() if line.startswith("weir: ")]


def test_a_consumer_is_reported_by_its_constructor_and_still_works(t):
    reported = reports_of(t, f"""
import gc, inspect, os, sys, confluent_kafka, kafka, weir
gc.disable()
hidden, signature = [confluent_kafka.Consumer], inspect.signature(kafka.KafkaConsumer)
weir.install()
import aiokafka
assert inspect.signature(kafka.KafkaConsumer) == signature
config = {t.config()}
class Late(hidden[0]): pass
consumer = Late(config)
consumer.assign([confluent_kafka.TopicPartition("{t.filled(1)}", 0, 0)])
assert consumer.poll(60).value() == b"0"
kafka.KafkaConsumer(bootstrap_servers=sys.argv[1]).close()
del config["auto.offset.reset"]
shared = confluent_kafka.ShareConsumer(config)
os._exit(0)
""")
    equal(reported, ["__main__.Late", "kafka.consumer.group.KafkaConsumer", "cimpl.ShareConsumer"], "the classes")
    t.prove("a report needs neither a collection nor an orderly exit, and an import alone causes none")


def test_a_library_from_a_later_path_is_reported_at_exit(t):
    reported = reports_of(t, """
import sys, weir
path, sys.path = sys.path, []
weir.install()
sys.path = path
import kafka
""")
    equal(reported, ["kafka.consumer.group.KafkaConsumer"], "the classes")
    t.prove("a consumer class whose constructor weir could not wrap is named")


def test_no_code_of_weir_runs_in_unrelated_code(t):
    program = t.script("""
import gc, sys, threading
calls = set()
def record(frame, *_):
    if frame.f_globals.get("__name__", "").partition(".")[0] == "weir":
        calls.add(frame.f_code.co_name)
def work():
    import colorsys, wsgiref.util
    rows = [tuple([it] for it in range(20)) for _ in range(1000)]
    gc.collect()
hooks = [gc.callbacks, sys.gettrace(), sys.getprofile(), len(sys.meta_path), len(sys.path_hooks), threading.active_count()]
sys.setprofile(record)
work()
sys.setprofile(None)
print(calls, hooks)
""")
    equal(t.python("-m", "weir", "--memory", "32MiB", program), t.python(program), "weir's calls and the interpreter's hooks")
    t.prove("collections and imports call nothing of weir, where a signal handler's exception could be lost")


def test_install_does_not_disturb_a_thread_that_builds_tuples(t):
    t.python(t.script("""
import concurrent.futures, sys, threading, time, weir
is_running, is_installed = threading.Event(), threading.Event()
def work():
    while not is_installed.is_set():
        tuple(time.sleep(0) for _ in range(3))
        is_running.set()
with concurrent.futures.ThreadPoolExecutor() as pool:
    result = pool.submit(work)
    is_running.wait()
    # The other thread gets a turn wherever the interpreter could give it one.
    sys.setprofile(lambda frame, *_: frame.f_code.co_filename.endswith(("_stock.py", "_escapes.py")) and time.sleep(0.001))
    weir.install()
    is_installed.set()
    result.result()
"""))
    t.prove("the search for existing consumers holds no reference to another thread's unfinished tuple")
