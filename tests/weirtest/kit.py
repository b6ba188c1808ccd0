"""What every case is written with: assertions that say what they saw, topics, Java tools, and
foreign programs that print what they proved."""

import json
import os
import random
import signal
import socket
import string
import subprocess
import time
from pathlib import Path

from weirtest.brokers import JAVA, die_with_parent
from weirtest.hosts import Hosts

CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
OURS = {f.stem for f in JAVA.glob("*.java")}
# How long a case waits for what it expects, and how long it may take in all. Both are far beyond what a starved
# machine needs: they end a hang and prove nothing.
WAIT, LIMIT = 120, 600


class Failed(AssertionError):
    pass


class Skipped(Exception):
    """The machine does not allow what a case needs."""


def check(condition, *seen):
    if not condition:
        raise Failed(" ".join(str(s) for s in seen))


def equal(got, expected, what):
    if got != expected:
        if isinstance(got, list) and isinstance(expected, list) and max(len(got), len(expected)) > 5:
            at = next((i for i, (a, b) in enumerate(zip(got, expected)) if a != b), min(len(got), len(expected)))
            raise Failed(f"{what}: {len(got)} items, expected {len(expected)}; they differ from item {at} on: "
                         f"got {_short(got[at:at + 3])}, expected {_short(expected[at:at + 3])}")
        raise Failed(f"{what}: expected {_short(expected)}, got {_short(got)}")


def _short(value, limit=600):
    text = repr(value)
    return text if len(text) <= limit else text[:limit] + f"... ({len(text)} characters)"


def wait_until(condition, what, timeout=WAIT, pause=0.05):
    """Waits for a condition with a deadline and returns its value. `what`: text, or a function that makes it."""
    deadline = time.monotonic() + timeout
    while True:
        value = condition()
        if value:
            return value
        if time.monotonic() > deadline:
            raise Failed(f"not within {timeout} s: {what() if callable(what) else what}")
        time.sleep(pause)


class Test:
    """Handed to a case: the address, a scratch directory, and the list of what was proved."""

    def __init__(self, bootstrap, scratch, hosts, full=False):
        self.bootstrap, self.scratch, self.hosts = bootstrap, Path(scratch), hosts
        self.full, self.seed = full, int(os.environ.get("WEIR_SEED", "0"))
        self.proved, self.expected_errors = [], []
        self._admin = None

    def prove(self, text):
        self.proved.append(text)
        print("proved:", text, flush=True)

    def expect_errors(self, *patterns):
        """Regular expressions for the ERROR lines that this case provokes; any other fails it."""
        self.expected_errors += patterns

    def name(self, prefix):
        """A topic or group name of this case alone. It is not seeded, because cases with the same seed share a broker."""
        return prefix + "-" + "".join(random.SystemRandom().choices(string.ascii_lowercase + string.digits, k=8))

    @property
    def admin(self):
        if self._admin is None:
            from confluent_kafka.admin import AdminClient
            self._admin = AdminClient({"bootstrap.servers": self.bootstrap})
        return self._admin

    def topic(self, prefix="t", partitions=1, **config):
        """Creates a topic (config names with _ for .) and waits until it has leaders."""
        from confluent_kafka.admin import NewTopic
        name = self.name(prefix)
        made = NewTopic(name, partitions, 1, config={k.replace("_", "."): str(v) for k, v in config.items()})
        self.admin.create_topics([made])[name].result(WAIT)

        def leads():
            topic = self.admin.list_topics(name, timeout=WAIT).topics[name]
            return topic.error is None and len(topic.partitions) == partitions and all(
                p.leader >= 0 for p in topic.partitions.values())
        wait_until(leads, f"leaders of {name}")
        return name

    def tool(self, version, classes, *args, stdin="", ok=True, timeout=2 * WAIT):
        """Runs a main class of one Kafka release in the shared JVM of that release. `classes`: one name, or
        several for a tool that moved. Returns its standard output; a non-zero exit fails the case unless
        ok=False, which returns (exit, out, err)."""
        if isinstance(classes, str):
            classes = [classes]
        classes = [c if c.startswith(("org.", "kafka.")) or c in OURS else "org.apache.kafka.tools." + c for c in classes]
        if version not in self.hosts:
            self.hosts.update(Hosts(self.scratch, [version]).ports)
        with socket.create_connection(("127.0.0.1", self.hosts[version]), WAIT) as s:
            s.settimeout(timeout)
            request = {"class": classes, "args": [str(a) for a in args], "stdin": stdin}
            try:
                s.sendall(json.dumps(request).encode() + b"\n")
                answer = json.loads(s.makefile().readline())
            except TimeoutError:
                raise Failed(f"{classes[-1]} {' '.join(map(str, args))}: no end within {timeout} s") from None
        if not ok:
            return answer["exit"], answer["out"], answer["err"]
        if answer["exit"] != 0:
            raise Failed(f"{classes[-1]} {' '.join(map(str, args))}: exit {answer['exit']}\n"
                         f"{answer['out'][-3000:]}{answer['err'][-3000:]}")
        return answer["out"]

    def java_driver(self, version, main, *args, timeout=2 * WAIT):
        """Runs one of our own Java mains, which print `proved: ...` lines."""
        out = self.tool(version, main, *args, timeout=timeout)
        self._collect(out)

    def run(self, *command, stdin=None, ok=True, timeout=2 * WAIT, env=None, cwd=None):
        """Runs a foreign program to its end and returns its standard output."""
        try:
            done = subprocess.run([str(c) for c in command], input=stdin, capture_output=True, timeout=timeout,
                                  text=not isinstance(stdin, bytes), cwd=cwd or self.scratch,
                                  env={**os.environ, **(env or {})}, preexec_fn=die_with_parent,
                                  **({} if stdin is not None else {"stdin": subprocess.DEVNULL}))
        except subprocess.TimeoutExpired as e:
            raise Failed(f"{command[0]}: no end within {timeout} s\n{_tail(e.stdout)}{_tail(e.stderr)}") from None
        if ok and done.returncode != 0:
            raise Failed(f"{' '.join(map(str, command))}: exit {done.returncode}\n"
                         f"{_tail(done.stdout)}{_tail(done.stderr)}")
        return done.stdout

    def driver(self, *command, timeout=2 * WAIT, env=None):
        """Runs a foreign driver, which prints `proved: ...` lines, and takes them over."""
        self._collect(self.run(*command, timeout=timeout, env=env))

    def spawn(self, *command):
        """Starts a program that the case reads from while it runs; it dies with the case."""
        log = open(self.scratch / f"{self.name('err')}.log", "wb")
        return subprocess.Popen([str(c) for c in command], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
                                stderr=log, text=True, cwd=self.scratch, preexec_fn=die_with_parent)

    def _collect(self, out):
        found = [line[len("proved: "):].strip() for line in out.splitlines() if line.startswith("proved: ")]
        check(found, "the driver proved nothing:", out[-2000:])
        for text in found:
            self.prove(text)


def _tail(data):
    if data is None:
        return ""
    if isinstance(data, bytes):
        data = data.decode(errors="replace")
    return data[-4000:]


def lines_of(process):
    """Reads a running program's standard output in the background into a list."""
    import threading
    seen = []

    def read():
        for line in process.stdout:
            seen.append(line.rstrip("\n"))
    threading.Thread(target=read, daemon=True).start()
    return seen


def run_to_end(command, log, limit, cwd=None, env=None):
    """Runs a command with its output in `log`, and kills all that is left of it at its end or after `limit` seconds.
    Returns its exit code, None when it was late."""
    with open(log, "wb") as out:
        # Not a copy of os.environ: pytest changes it between tests, while other threads call this.
        variables = [f"{name}={value}" for name, value in (env or {}).items()]
        process = subprocess.Popen(["env", *variables, *map(str, command)], stdin=subprocess.DEVNULL, stdout=out, stderr=subprocess.STDOUT,
                                   cwd=cwd, preexec_fn=die_with_parent, start_new_session=True)
        try:
            code = process.wait(limit)
        except subprocess.TimeoutExpired:
            code = None
        try:
            os.killpg(process.pid, signal.SIGKILL)
        except ProcessLookupError:
            pass
        process.wait()
    return code
