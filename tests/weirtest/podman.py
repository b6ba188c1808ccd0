"""Builds the project's images without a registry, and runs them with a podman that is private to one test.

    with Podman(test) as podman:
        podman.enter()                                       # from here on, this process and its children are in podman's network
        name = podman.start(image("jvm"), "-p", "9092:9092")
        podman.wait_healthy(name)
        fill(Published(9092), "orders", 10)

A test needs the markers `root` and `external` (or `jvm`), and tests/deploy/setup.sh."""

import contextlib
import ctypes
import fcntl
import hashlib
import json
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from weirtest import agent, brokers, jvm, namespaces, server_log
from weirtest.kit import WAIT, Failed, check, wait_until
from weirtest.wire import Wire

HOME = brokers.INTEROP / "podman"
# All tests share this store of images. Only builds write to it, one at a time.
STORE = HOME / "images"
# One file for each image. A process that uses the image holds a shared lock on it, and its time is that of the last use.
USES = HOME / "uses"
BASE_IMAGE = "docker.io/library/debian:bookworm-slim"
KEPT_IMAGES, BUILD_SECONDS = 8, 1800
CLONE_NEWNET = 0x40000000
# Builds reach Debian's archive through this network, also after `Podman.enter`.
_OUTER_NETWORK = os.open("/proc/self/ns/net", os.O_RDONLY)

CONTAINERS_CONF = """
[containers]
default_ulimits = ["nofile=20000:20000", "nproc=4096:4096"]
log_driver = "k8s-file"
http_proxy = false
[network]
network_backend = "netavark"
network_config_dir = "{directory}/networks"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "crun"
"""
STORAGE_CONF = """
[storage]
driver = "overlay"
graphroot = "{graph}"
runroot = "{run}"
[storage.options]
additionalimagestores = {shared}
"""


def image(target=None, dockerfile=brokers.ROOT / "Dockerfile", arguments=None):
    """The name of an image of one of the project's Dockerfiles. WEIR_BIN, stripped, replaces the stage `build`, and the tests' jar `agent`.

    The context has the directory `packaging`. `arguments` are build arguments; KAFKA_IMAGE is `kafka_image()` by default."""
    files = {"context/packaging": brokers.ROOT / "packaging", "build/src/packaging": brokers.ROOT / "packaging",
             "build/src/target/release/weir": Path(brokers.BINARY), "agent/agent/target/weir-agent.jar": agent.jar()}
    return _build(f"weir-{target or 'default'}", Path(dockerfile), files, target, {"KAFKA_IMAGE": kafka_image(), **(arguments or {})})


def kafka_image(version="4.4.0"):
    """What stands in for apache/kafka: Maven's jars, and small scripts that start Kafka's tools."""
    directory = brokers.ROOT / "tests/deploy/kafka"
    return custom_image("kafka", directory / "Dockerfile", {"libs": jvm.libs(version), "kafka": directory})


def custom_image(name, dockerfile, files, arguments=None):
    """The name of an image whose context has `files`, {name: file or directory}. It may start from BASE_IMAGE or another built image."""
    return _build(name, Path(dockerfile), {f"context/{it}": Path(source) for it, source in files.items()}, None, arguments or {})


def _fingerprint(path):
    if path.is_dir():
        return [(it.name, _fingerprint(it)) for it in sorted(path.iterdir())]
    status = path.stat()
    return status.st_mode, status.st_size, hashlib.sha256(path.read_bytes()).digest() if status.st_size < 1 << 16 else status.st_mtime_ns


@contextlib.contextmanager
def _build_lock():
    with open(HOME / "build.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def _build(name, dockerfile, files, target, arguments):
    check((HOME / "base.tar").exists(), "the base image is missing: run tests/deploy/setup.sh")
    inputs = (dockerfile.read_text(), target, arguments, [(it, _fingerprint(source)) for it, source in files.items()])
    tag = f"{name}:{hashlib.sha256(repr(inputs).encode()).hexdigest()[:12]}"
    USES.mkdir(exist_ok=True)
    if not _use(tag):
        with _build_lock():
            if not _use(tag):
                _build_now(tag, dockerfile, files, target, arguments)
    return f"localhost/{tag}"


def _use(tag):
    """Whether the image exists. If so, it is not removed while this process lives."""
    with contextlib.suppress(FileNotFoundError):
        use = os.open(USES / tag, os.O_RDONLY)
        fcntl.flock(use, fcntl.LOCK_SH)
        os.utime(use)
        return os.fstat(use).st_nlink > 0
    return False


def _build_now(tag, dockerfile, files, target, arguments):
    work = HOME / "build"
    shutil.rmtree(work, ignore_errors=True)
    for name, source in files.items():
        (work / name).parent.mkdir(parents=True, exist_ok=True)
        if source == Path(brokers.BINARY):
            subprocess.run(["strip", "-o", work / name, source], check=True)
        else:
            (shutil.copytree if source.is_dir() else shutil.copy)(source, work / name)
    # A build that was killed leaves its containers.
    _buildah("rm", "--all")
    if not (STORE / "has-base").exists():
        container = _buildah("from", "scratch").strip()
        _buildah("add", container, HOME / "base.tar", "/")
        _buildah("config", "--env", "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "--cmd", "bash", container)
        _buildah("commit", "--rm", "--format", "docker", container, BASE_IMAGE)
        (STORE / "has-base").touch()
    # The OCI format has no HEALTHCHECK.
    _buildah("bud", "--layers", "--pull-never", "--format", "docker", "--isolation", "chroot", "--file", dockerfile, "--tag", f"localhost/{tag}",
             *(["--target", target] if target else []),
             *(f"--build-context={stage}={work / stage}" for stage in ("build", "agent") if (work / stage).exists()),
             *(f"--build-arg={name}={value}" for name, value in arguments.items()), work / "context")
    (USES / tag).touch()
    _use(tag)
    _prune()
    shutil.rmtree(work)


def _prune():
    """Removes the images that were used longest ago, and the layers that only they have."""
    for path in sorted(USES.iterdir(), key=lambda it: it.stat().st_mtime)[:-KEPT_IMAGES]:
        with open(path) as use, contextlib.suppress(BlockingIOError):
            fcntl.flock(use, fcntl.LOCK_EX | fcntl.LOCK_NB)
            path.unlink()
            _buildah("rmi", f"localhost/{path.name}")
    _buildah("rmi", "--prune")


def _buildah(*arguments):
    """Runs buildah on the shared store. Its mounts and processes end with it."""
    work = HOME / "build"
    (work / "storage.conf").write_text(STORAGE_CONF.format(graph=STORE, run=work / "run", shared=[]))
    (work / "containers.conf").write_text(CONTAINERS_CONF.format(directory=work))
    variables = {"CONTAINERS_STORAGE_CONF": f"{work}/storage.conf", "CONTAINERS_CONF": f"{work}/containers.conf", "TMPDIR": str(work)}
    done = subprocess.run(["nsenter", f"--net=/proc/{os.getpid()}/fd/{_OUTER_NETWORK}", "unshare", "--mount-proc", "--pid", "--kill-child",
                           "buildah", *map(str, arguments)], env=os.environ | variables, stdin=subprocess.DEVNULL, capture_output=True, text=True,
                          timeout=BUILD_SECONDS, preexec_fn=brokers.die_with_parent, check=False)
    check(done.returncode == 0, f"buildah {arguments[0]} failed:\n{done.stdout[-3000:]}{done.stderr[-3000:]}")
    return done.stdout


class Podman:
    """A podman with its own containers, volumes, cgroups and network, which sees the built images. Its network has no route to the outside.

    Everything in it ends with `close`, or with the test's process. Containers on a network of `podman network create` resolve each other."""

    def __init__(self, test):
        check((HOME / "base.tar").exists(), "podman is not set up: run tests/deploy/setup.sh")
        self.test, self.started = test, []
        for old in HOME.glob("run-*"):
            if not Path("/proc", old.name.split("-")[1]).exists():
                shutil.rmtree(old, ignore_errors=True)
        self.directory = Path(tempfile.mkdtemp(prefix=f"run-{os.getpid()}-", dir=HOME))
        if not (STORE / "has-base").exists():
            kafka_image()
        (self.directory / "containers.conf").write_text(CONTAINERS_CONF.format(directory=self.directory))
        storage = STORAGE_CONF.format(graph=self.directory / "storage", run="/run/containers/storage", shared=json.dumps([str(STORE)]))
        (self.directory / "storage.conf").write_text(storage)
        with open(test.scratch / "namespaces.log", "ab") as log:
            self.holder = namespaces.hold(self.directory, test.scratch, log)
        self.pid = self.holder.stdout.readline().strip()
        check(self.pid, "cannot make the namespaces:", (test.scratch / "namespaces.log").read_text())

    def __enter__(self):
        return self

    def __exit__(self, error, *_):
        """Keeps the logs of the containers of `start` in the scratch directory, and checks them as those of other servers."""
        try:
            for name in self.started:
                log = self.logs(name)
                (self.test.scratch / f"{name}.log").write_text(log)
                problems = server_log.problems(log, self.test.expected_errors)
                check(error or not problems, f"panics or unexpected ERROR lines in {name}:", *problems[:10])
        finally:
            self.close()

    def close(self):
        self.holder.stdin.close()
        self.holder.wait(WAIT)

    def enter(self):
        """Moves the calling thread, and the threads and programs that it starts later, into podman's network. Published ports are on 127.0.0.1."""
        with open(f"/proc/{self.pid}/ns/net") as network:
            check(ctypes.CDLL(None).setns(network.fileno(), CLONE_NEWNET) == 0, "setns failed")

    def command(self, *command):
        """The command line that runs a program in all of the namespaces, for `test.run` or `test.spawn`. /run and /dev/shm are private there."""
        return [*namespaces.prefix(self.pid, self.test.scratch),
                "env", f"CONTAINERS_CONF={self.directory}/containers.conf", f"CONTAINERS_STORAGE_CONF={self.directory}/storage.conf",
                *map(str, command)]

    def attempt(self, *arguments, stdin=""):
        """Runs podman, and returns its `CompletedProcess`."""
        return subprocess.run(self.command("podman", *arguments), input=stdin, capture_output=True, text=True, errors="replace", timeout=4 * WAIT,
                              check=False)

    def __call__(self, *arguments, stdin=""):
        """Runs podman, which must succeed, and returns its standard output."""
        done = self.attempt(*arguments, stdin=stdin)
        check(done.returncode == 0, f"podman {' '.join(map(str, arguments))}: exit {done.returncode}\n{done.stdout[-3000:]}{done.stderr[-3000:]}")
        return done.stdout

    def start(self, image, *options, name=None, variables=None, arguments=()):
        """Starts a container in the background, and returns its name."""
        name = name or self.test.name("node")
        self("run", "--detach", "--pull=never", "--name", name, *(f"--env={it}={value}" for it, value in (variables or {}).items()), *options,
             image, *arguments)
        self.started.append(name)
        return name

    def inspect(self, name):
        return json.loads(self("inspect", name))[0]

    def logs(self, name):
        done = self.attempt("logs", name)
        return done.stdout + done.stderr

    def wait_healthy(self, name):
        """Runs the container's health check until it passes. Without systemd, podman does not run it by itself."""
        def passes():
            done = self.attempt("healthcheck", "run", name)
            # An engine counts a check that times out as one that failed.
            if done.returncode not in (0, 1) and "exceeded timeout" not in done.stderr:
                raise Failed(f"{done.stderr}{self.logs(name)[-3000:]}")
            return done.returncode == 0
        wait_until(passes, lambda: f"{name} is healthy:\n{self.logs(name)[-3000:]}", timeout=2 * WAIT, pause=1)

    def stop(self, name):
        """Sends SIGTERM, and returns the exit code."""
        self("stop", "--time", WAIT, name)
        return self.inspect(name)["State"]["ExitCode"]

    def serve(self):
        """Starts Docker's API, and returns the value for DOCKER_HOST."""
        socket = self.directory / "api.sock"
        self.test.spawn(*self.command("podman", "system", "service", "--time=0", f"unix://{socket}"))
        wait_until(socket.exists, "podman's socket")
        return f"unix://{socket}"


class Published:
    """A broker at a published port, for `fill`, `read_all` and the other clients of `weirtest.weir`. It needs `Podman.enter`."""

    def __init__(self, port):
        self.bootstrap = f"127.0.0.1:{port}"

    def configs(self, node_id="1"):
        described = Wire(self.bootstrap).call("DescribeConfigs", resources=[{"type": 4, "name": node_id, "keys": None}], synonyms=False)
        return {config["name"]: config["value"] for config in described["resources"][0]["configs"]}
