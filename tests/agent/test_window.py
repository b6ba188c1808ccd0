"""The agent in plain JVMs: the channels' contracts, attaching, and hosts that it does not recognize."""

import os
import random
import shutil
import subprocess
import zipfile
from pathlib import Path

import pytest

from weirtest import agent, brokers
from weirtest.kit import check, equal, wait_until

pytestmark = pytest.mark.jvm
MIB, WINDOW = 1 << 20, 64 << 10
each_release = pytest.mark.parametrize("release", [8, 25, *(pytest.param(it, marks=pytest.mark.full) for it in (11, 17, 21))])


def command(release, *options):
    return [agent.java(release), *agent.QUICK, "-ea", "-esa", *options, "-cp", f"{agent.jar().parent}/tests:{agent.jar()}"]


class Host:
    def __init__(self, test, release, *options, prefix=()):
        self.errors = test.scratch / test.name("errors")
        self.process = subprocess.Popen([*brokers.DIE_WITH_PARENT, *prefix, *command(release, *options)[:-1], agent.jar().parent / "tests", "Host"],
                                        cwd=test.scratch, text=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=self.errors.open("w"))
        self.pid = self.process.pid
        equal(self("write first 1"), "1", "the first write")

    def __call__(self, *words):
        print(*words, file=self.process.stdin, flush=True)
        return self.process.stdout.readline().strip()

    def is_patched(self):
        return "WeirCalls" in self("frames -")


@each_release
def test_channels_behave_as_without_the_agent(test, release):
    os.mkfifo(test.scratch / "fifo")
    alone, windowed = (
        test.run("prlimit", f"--fsize={8 * MIB}", *command(release, "-Xverify:all", *options), "Differential", test.seed, 6 if test.full else 3)
        .splitlines() for options in ([], [agent.flag("window=64KiB")]))
    for name, calls in (("large", 5), ("unaligned", 6)):
        alone.remove(f"# {name} write: {5 * WINDOW} bytes in 1 system calls")
        windowed.remove(f"# {name} write: {5 * WINDOW} bytes in {calls} system calls")
    equal(windowed, alone, f"the outcomes with seed {test.seed}")
    check(f"write up to the limit: {2 * WINDOW}" in windowed, "no write failed after its first windows")
    test.prove(f"{len(alone)} outcomes are the same on JDK {release} with seed {test.seed}")


@each_release
def test_attach_frees_each_cache_at_its_next_io_and_detach_restores_the_classes(test, release):
    host = Host(test, release, *["--illegal-access=deny"] * (release == 11))

    def run(name, *options, code=0):
        return agent.run(name, host.pid, *options, launcher=(agent.java(release),), code=code)
    for name in ("busy-1", "idle-1", "idle-2"):
        host("write", name, 8 * MIB, 4 * MIB)
    host("block blocked", 40 * MIB)
    check("not loaded" in run("status", code=1))
    equal(agent.threads(run("attach", "window=64KiB"))["busy-1"], 12 * MIB, "the cache before the next I/O")
    equal(host("read busy-1 10"), "10", "a read")
    equal(host("wake intact"), "intact", "the read that was in progress during the attach")
    status = run("attach")
    check(f"window: {WINDOW} bytes" in status and host.is_patched(), status)
    equal({name for name, size in agent.threads(status).items() if size > 2 * WINDOW}, {"idle-1", "idle-2"}, "the large caches")
    wait_until(lambda: f"key=idle-N, value={24 * MIB}" in host("bean CachedBytesByThreadGroup"), "the MBean")
    check(release == 8 or "InaccessibleObjectException" in host("open sun.nio.ch.Util"), "the application has gained access to the JDK")
    check("detached" in run("detach") and not host.is_patched() and "InstanceNotFound" in host("bean Status"), "the agent is still active")
    host("write busy-1", 8 * MIB)
    check(agent.threads(run("attach", "window=1MiB"))["busy-1"] >= 8 * MIB and host.is_patched())
    check("weir-agent:" not in host.errors.read_text(), host.errors.read_text())
    test.prove(f"attach, status and detach work on JDK {release}")


@pytest.mark.parametrize("release", [17, *(pytest.param(it, marks=pytest.mark.full) for it in (8, 11, 21))])
def test_attach_ends_the_errors_while_idle_threads_hold_all_direct_memory(test, release):
    host = Host(test, release, f"-XX:MaxDirectMemorySize={16 * MIB + WINDOW}")
    host("block blocked", 8 * MIB)
    host("write idle", 8 * MIB)
    wait_until(lambda: int(host("direct -")) >= 16 * MIB, "both threads have their buffers")
    check("OutOfMemoryError" in host("write new", MIB))
    agent.run("attach", host.pid)
    equal(host("write new", MIB), str(MIB), "a write after the attach")
    equal(int(host("direct -")) // MIB, 9, "the MiB of the blocked read and one window")
    equal([host("wake intact"), host("write idle", MIB)], ["intact", str(MIB)], "the I/O of the other threads")
    test.prove(f"on JDK {release}, a window that does not fit takes the memory of idle caches, and of no buffer in use")


def test_without_explicit_collections_a_thread_still_frees_its_own_cache(test):
    host = Host(test, 17, f"-XX:MaxDirectMemorySize={8 * MIB + WINDOW}", "-XX:+DisableExplicitGC")
    host("write idle", 8 * MIB)
    agent.run("attach", host.pid)
    check("Cannot reserve" in host("write new", MIB))
    equal([host("read idle 1"), host("write new", MIB)], ["1", str(MIB)], "the I/O once the idle thread is active")
    test.prove("no cache is left to a garbage collector that would not run")


def test_calls_that_are_not_split_free_their_buffers(test):
    host = Host(test, 17, agent.flag("window=64KiB"), "-XX:+DisableExplicitGC")
    for mode in ("APPEND", "DIRECT"):
        for sizes in ([MIB], [4096], [MIB], [4096, MIB, MIB], [WINDOW] * 20):
            equal(host(mode, "first", *sizes), str(sum(sizes)), f"the count of {mode}")
            check(int(host("direct -")) < MIB, f"{mode} of {sizes} has left its buffers")
    test.prove("appends and direct I/O leave no large buffer, without a garbage collection")


def test_new_options_apply_without_a_moment_of_unpatched_classes(test):
    log = test.scratch / "redefined.log"
    host = Host(test, 17, agent.flag("window=1MB"), f"-Xlog:redefine+class+load:file={log}")
    check("invalid option 'window=1MB'" in agent.run("status", host.pid, code=1))
    agent.run("attach", host.pid)
    check(f"window: {WINDOW} bytes" in agent.run("attach", host.pid, "window=64KiB") and host.is_patched())
    equal(log.read_text().count("name=sun.nio.ch.SocketChannelImpl,"), 1, "the changes of the class")
    check("window: off" in agent.run("attach", host.pid, "window=off") and not host.is_patched())
    test.prove("the status shows a wrong option, and an attach corrects it or resizes the window in place")


def test_temporary_buffers_stay_within_two_windows_for_each_thread(test):
    names = [f"{a}{b}" for a in "abcdefgh" for b in "abcde"]
    # The JDK's flag lowers the window.
    host = Host(test, 17, agent.flag(), f"-XX:MaxDirectMemorySize={2 * WINDOW * len(names)}", f"-Djdk.nio.maxCachedBufferSize={WINDOW}")
    choices = random.Random(test.seed)
    for name in names * 4:
        sizes = [1 + choices.getrandbits(choices.randrange(23)) for _ in range(choices.randrange(1, 9))]
        equal([host("write", name, *sizes), host("read", name, sum(sizes))], [str(sum(sizes))] * 2, f"the counts with seed {test.seed}")
    status = agent.run("status", host.pid)
    check(f"window: {WINDOW} bytes" in status, status)
    agent.check_two_windows(status)
    equal(agent.rows(status, "cached")[0]["bytes"], host("direct -"), "the cached bytes, against the JVM's direct pool")
    equal([len(agent.rows(status, it)) for it in ("group", "thread")], [33, 10], "the rows")
    sockets = {os.readlink(it) for it in Path(f"/proc/{host.pid}/fd").iterdir()}
    ports = {f"socket:[{line.split()[9]}]" for it in Path(f"/proc/{host.pid}/net").glob("[tu][cd]p*") for line in it.read_text().splitlines()}
    equal(sockets & ports, set(), "the JVM's ports")
    test.prove("the status is bounded and equals the direct pool, and the agent opens no port")


@pytest.mark.parametrize("release", [8, 17])
def test_a_jre_is_enough_to_attach(test, release):
    if release == 8:
        modules = ()
        launcher = shutil.copytree(agent.java(8).resolve().parents[1] / "jre", test.scratch / "jre", symlinks=True) / "bin/java"
    else:
        launcher, modules = agent.java(17), ("--limit-modules", "java.base,java.instrument,java.management")
    host = Host(test, release, *modules)
    agent.run("attach", host.pid, launcher=(launcher, *modules))
    check(host.is_patched())
    test.prove(f"Java {release} attaches without the attach API")


@pytest.mark.root
@pytest.mark.parametrize("release", [8, 17])
def test_attach_reaches_another_process_namespace(test, release):
    host = Host(test, 17, "-XX:-UsePerfData", prefix=("unshare", "--pid", "--mount-proc", "--kill-child"))
    agent.run("attach", Path(f"/proc/{host.pid}/task/{host.pid}/children").read_text().strip(), launcher=(agent.java(release),))
    check(host.is_patched())
    host.process.communicate()
    test.prove("a JVM that is process 1 of its namespace is attached from outside")


def test_an_unrecognized_host_gets_one_line_and_no_change(test):
    other = test.scratch / "other.jar"
    with zipfile.ZipFile(other, "w") as jar:
        jar.writestr("META-INF/MANIFEST.MF", "Premain-Class: OtherJdk\n")
    for options, expected in (([f"-javaagent:{other}", agent.flag()], "unrecognized class sun.nio.ch.SinkChannelImpl"),
                              (["-Dos.name=Other", agent.flag()], "unrecognized Java 17 on Other"), ([agent.flag("window=1")], "invalid option")):
        host = Host(test, 17, *options)
        [line] = host.errors.read_text().splitlines()
        check(expected in line and not host.is_patched(), line)
    host = Host(test, 17, agent.flag())
    equal([host("fork -"), host("fork -")], ["handled"] * 2, "the requests of an unknown broker")
    [line] = wait_until(lambda: host.errors.read_text().splitlines(), "the agent's line")
    check("unrecognized Kafka release" in line and host.is_patched() and "requests: failed" in agent.run("status", host.pid, code=1), line)
    test.prove("an unknown JDK, system, option or Kafka release costs one line, and only the affected part")


def test_the_commands_signal_no_other_program(test):
    other = test.spawn("sleep", "600")
    check("is not a JVM" in agent.run("attach", other.pid, code=1) and other.poll() is None)
    check("unknown option" in agent.run("attach", other.pid, "size=1", code=2))
    check("usage:" in agent.run("attach", code=2))
    host = Host(test, 17, "-Xrs", "-XX:+DisableAttachMechanism")
    check("does not handle SIGQUIT" in agent.run("attach", host.pid, code=1) and host("write first 1") == "1")
    test.prove("a process that SIGQUIT would end is refused")


def test_options_escapes_and_the_table(test):
    test.driver(*command(17), "weir.agent.requests.Invariants", test.seed)
