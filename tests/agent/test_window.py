"""The agent in plain JVMs: the channels' contracts, attaching, and hosts that it does not recognize."""

import os
import random
import re
import shutil
import signal
import subprocess
import zipfile
from pathlib import Path

import pytest

from weirtest import agent, brokers, network
from weirtest.kit import check, equal, wait_until

pytestmark = pytest.mark.jvm
MIB, WINDOW = 1 << 20, 64 << 10
each_release = pytest.mark.parametrize("release", [8, 25, *(pytest.param(it, marks=pytest.mark.full) for it in (11, 17, 21))])


def command(release, *options):
    return [agent.java(release), *agent.QUICK, "-ea", "-esa", *options, "-cp", f"{agent.jar().parent}/tests:{agent.jar()}"]


def figure(status, kind):
    return int(agent.rows(status, kind)[0]["bytes"])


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
def test_attach_frees_idle_caches_and_detach_restores_the_classes(test, release):
    host = Host(test, release, *["--illegal-access=deny"] * (release == 11))

    def run(name, *options, code=0):
        return agent.run(name, host.pid, *options, launcher=(agent.java(release),), code=code)
    for name in ("busy-1", "idle-1", "idle-2"):
        host("write", name, 8 * MIB, 4 * MIB)
    host("block blocked", 40 * MIB)
    check("not loaded" in run("status", code=1))
    status = run("attach", "window=64KiB")
    equal([figure(status, "freed") // MIB, figure(status, "cached")], [36, 0], "the MiB that were freed, and the bytes that remain")
    equal(host("wake intact"), "intact", "the read that was in progress during the attach")
    status = run("attach")
    check(f"window: {WINDOW} bytes" in status and host.is_patched() and figure(status, "freed") + figure(status, "direct") < MIB, status)
    equal([host("write", it, MIB) for it in ("idle-1", "idle-2")], [str(MIB)] * 2, "the writes of the threads that were idle")
    wait_until(lambda: f"key=idle-N, value={2 * WINDOW}" in host("bean CachedBytesByThreadGroup"), "the MBean")
    equal([host(f"bean Heap{it}") for it in ("LimitBytes", "HeldBytes", "Waiting")], ["0"] * 3, "the MBean without the option heap")
    check(release == 8 or "InaccessibleObjectException" in host("open sun.nio.ch.Util"), "the application has gained access to the JDK")
    check("detached" in run("detach") and not host.is_patched() and "InstanceNotFound" in host("bean Status"), "the agent is still active")
    host("write busy-1", 8 * MIB)
    check(figure(run("attach", "window=1MiB"), "freed") >= 8 * MIB and host.is_patched())
    check("weir-agent:" not in host.errors.read_text(), host.errors.read_text())
    test.prove(f"attach, status and detach work on JDK {release}")


@pytest.mark.parametrize("release", [17, *(pytest.param(it, marks=pytest.mark.full) for it in (8, 11, 21))])
def test_attach_ends_the_errors_while_idle_threads_hold_all_direct_memory(test, release):
    host = Host(test, release, f"-XX:MaxDirectMemorySize={16 * MIB + WINDOW}", "-XX:+DisableExplicitGC")
    host("block blocked", 8 * MIB)
    host("write idle", 8 * MIB)
    wait_until(lambda: int(host("direct -")) >= 16 * MIB, "both threads have their buffers")
    check("OutOfMemoryError" in host("write new", MIB))
    agent.run("attach", host.pid)
    equal(int(host("direct -")) // MIB, 8, "the MiB of the blocked read")
    equal([host("allocate library", MIB), host("write new", MIB)], [str(MIB)] * 2, "a library's buffer and a write after the attach")
    equal([host("wake intact"), host("write idle", MIB)], ["intact", str(MIB)], "the I/O of the other threads")
    test.prove(f"on JDK {release}, an attach frees idle caches without a garbage collection, and no buffer in use")


@pytest.mark.parametrize("release", [8, 17, *(pytest.param(it, marks=pytest.mark.full) for it in (11, 21, 25))])
def test_windows_cause_no_failure_where_the_jdk_would_cache_nothing(test, release):
    host = Host(test, release, agent.flag(), "-XX:MaxDirectMemorySize=16m", f"-Djdk.nio.maxCachedBufferSize={MIB}", "-XX:+DisableExplicitGC")

    def write_on_threads(count):
        equal({host("write", f"task-{it}", MIB + 1) for it in range(count)}, {str(MIB + 1)}, "the results of the writes")
    check(f"window: {16 * MIB // 128} bytes" in agent.run("status", host.pid))
    write_on_threads(140)
    check(f"window: {MIB} bytes" in agent.run("attach", host.pid, "window=1MiB"))
    write_on_threads(12)
    equal(host("APPEND task-0", 16 * MIB - WINDOW), str(16 * MIB - WINDOW), "a write that also needs its own thread's window")
    write_on_threads(12)
    held = host("direct -")
    check("OutOfMemoryError" in host("allocate library", 17 * MIB) and host("direct -") == held, "a hopeless allocation has freed caches")
    equal(host("allocate library", 8 * MIB), str(8 * MIB), "a library's buffer")
    write_on_threads(7)
    equal(figure(agent.run("detach", host.pid), "cached"), 0, "the bytes that a detach leaves")
    test.prove(f"on JDK {release}, the default window follows the limit, and cached windows yield to any allocation")


def test_an_attach_skips_a_thread_that_is_within_its_cache(test):
    host = Host(test, 8)
    host("write first", MIB, MIB)
    equal(host("stall first", 2 * MIB), "stalled", "the thread")
    status = agent.run("attach", host.pid)
    equal([figure(status, "freed"), figure(status, "cached")], [0, MIB], "the bytes that were freed and that remain")
    equal(host("resume"), str(2 * MIB), "the stalled write")
    test.prove("a cache that its thread is using stays, and the attach reports it")


@each_release
def test_freeing_the_caches_of_busy_threads_corrupts_nothing(test, release):
    # glibc then overwrites what is freed.
    poison = ("env", "GLIBC_TUNABLES=glibc.malloc.perturb=165:glibc.malloc.tcache_count=0")
    options = [agent.flag("window=64KiB"), *["-XX:TieredStopAtLevel=4"] * test.full]
    output = test.run(*poison, *command(release, *options), "Reclaiming", test.seed, 30_000 if test.full else 5000)
    test.prove(f"{output.strip()} on JDK {release} with seed {test.seed}")


@each_release
def test_the_jar_can_be_overwritten_while_the_jvm_runs(test, release):
    installed = Path(shutil.copy(agent.jar(), test.scratch))
    host = Host(test, release, f"-javaagent:{installed}=window=off,requests=off")
    installed.write_bytes(b"")
    check(re.match(r"weir-agent [\d.]+ attached", agent.run("attach", host.pid, "window=64KiB")) and host.is_patched())
    wait_until(lambda: host("bean WindowBytes") == str(WINDOW), "the MBean")
    shutil.copy(agent.jar(), installed)
    check("detached" in agent.run("detach", host.pid, copy=installed) and not host.is_patched())
    test.prove(f"on JDK {release}, the agent reads nothing from its jar after its startup")


def test_calls_that_are_not_split_keep_their_buffers_as_without_the_agent(test):
    alone, windowed = Host(test, 17), Host(test, 17, agent.flag("window=64KiB"))
    for mode, sizes in (("APPEND", [MIB]), ("APPEND", [4096]), ("APPEND", [2 * MIB, MIB]), ("overwrite", [4 * MIB]), ("DIRECT", [5 * MIB])):
        equal(windowed(mode, mode, *sizes), alone(mode, mode, *sizes), f"the count of {mode}")
        equal(int(windowed("direct -")) // MIB, int(alone("direct -")) // MIB, f"the MiB of direct memory after {mode} of {sizes}")
    check(figure(agent.run("attach", windowed.pid), "freed") >= 12 * MIB, "an attach has left the buffers")
    test.prove("appends, positional writes and direct I/O do not allocate their buffer again for each call")


def test_new_options_apply_without_a_moment_of_unpatched_classes(test):
    log = test.scratch / "redefined.log"
    host = Host(test, 17, agent.flag("window=1Mi"), f"-Xlog:redefine+class+load:file={log}")
    check("invalid option 'window=1Mi'" in agent.run("status", host.pid, code=1))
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
    sockets = set(network.open_files(host.pid))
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


def test_a_jdk_attaches_without_perl(test):
    (test.scratch / "sh").symlink_to("/bin/sh")
    host = Host(test, 8)
    agent.run("attach", host.pid, launcher=("env", f"PATH={test.scratch}", agent.java(8)))
    check(host.is_patched())
    test.prove("Java 8 falls back to the attach API")


def check_refused(host, advice, release=8):
    output = agent.run("attach", host.pid, launcher=(agent.java(release),), code=1)
    check(advice in output and "Exception" not in output, output)
    host.process.send_signal(signal.SIGCONT)
    equal(host.process.communicate("write first 1\n")[0], "1\n", "the JVM's output, which would have any thread dump")


@pytest.mark.root
def test_root_attaches_to_another_user_or_learns_whom_to_become(test):
    def user(uid, gid):
        # The capability lets that user reach the test's files. The secure bit keeps it in access(2), with which JDK 8 finds its libraries.
        return ("setpriv", f"--reuid={uid}", f"--regid={gid}", "--clear-groups", "--inh-caps=+dac_override", "--ambient-caps=+dac_override",
                "--securebits=+no_setuid_fixup")
    check_refused(Host(test, 8, prefix=user(65534, 65534)), "as user nobody (setpriv --reuid=65534 --regid=65534 ")
    check_refused(Host(test, 8, prefix=user(0, 65534)), "--reuid=0 --regid=65534 ", release=17)
    host = Host(test, 17, prefix=user(65534, 65534))
    agent.run("attach", host.pid, launcher=(agent.java(8),))
    check(host.is_patched())
    host.process.communicate()
    test.prove("the release of the JVM, not that of the command, decides whether root may attach")


@pytest.mark.root
def test_a_read_only_tmp_is_explained(test):
    read_only = ("unshare", "--mount", "sh", "-c", 'mount --rbind /tmp /tmp && mount -o remount,bind,ro /tmp && exec "$@"', "-")
    check_refused(Host(test, 17, "-XX:-UsePerfData", prefix=read_only), "needs a writable /tmp")
    test.prove("a JVM that cannot create its socket gets no signal")


def test_a_jvm_that_cannot_respond_gets_no_signal(test):
    flag = "-XX:+DisableAttachMechanism"
    check_refused(Host(test, 8, flag), f"runs with {flag}")
    check_refused(Host(test, 17, prefix=("env", f"JAVA_TOOL_OPTIONS={flag}")), f"runs with {flag}")
    host = Host(test, 8)
    host.process.send_signal(signal.SIGSTOP)
    os.waitid(os.P_PID, host.pid, os.WSTOPPED)
    check_refused(host, "is stopped")
    test.prove("a disabled attach mechanism and a stopped process are named at once")


@pytest.mark.root
def test_attach_reaches_another_process_namespace(test):
    # One after the other, because both hosts listen on /tmp/.java_pid1.
    for release in (8, 17):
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
    host = Host(test, 17, agent.flag("heap=8MiB"))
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
