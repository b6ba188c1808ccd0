"""Runs the Pod objects of a real API server under podman, in place of a scheduler, a kubelet and the cluster's DNS.

    with Podman(test) as podman, Pods(test, podman, controllers=["statefulset"]) as pods:
        pods.api.helm("install", ...)                  # or anything else that creates Pods
        pods.wait_ready("default", "weir-0")
        pods.enter()                                   # from here on, this thread resolves and reaches the cluster's names
        Wire("weir.default.svc.cluster.local:9092")

A pod gets its volumes, variables, memory limit and security context, and a new address. Its probes decide its status, and deleting
it stops it with its grace period. Unlike in Kubernetes, a pod has one container beside its init containers, a container that exits is
not restarted, and a Service's name resolves to its pods, so its ports are not translated."""

import contextlib
import ctypes
import http.client
import itertools
import math
import socket
import subprocess
import threading
import time
import traceback

from weirtest import server_log
from weirtest.kit import WAIT, check, wait_until
from weirtest.kubernetes import NAMES, ApiServer, in_network
from weirtest.pod_inputs import Inputs, expand, quantity

API_ADDRESS, SUBNET = "10.96.0.1", "10.90.0"
CLONE_NEWNS, MS_BIND, MS_REC, MS_PRIVATE = 0x20000, 0x1000, 0x4000, 0x40000
TICK_SECONDS, VOLUME_SECONDS, HOSTS_BYTES = 1, 5, 16384


class Pods:
    """`api` is the API server, which the pods reach too. `all` has every Pod that was started, in order.

    `before_stop` is called with each Pod whose object is deleted, before it gets SIGTERM."""

    def __init__(self, test, podman, controllers=()):
        self.test, self.podman, self.netns = test, podman, f"/proc/{podman.pid}/ns/net"
        self.directory, self.all, self.failures = test.scratch / "pods", [], []
        self.before_stop, self.closing, self._hosts = lambda pod: None, threading.Event(), itertools.count(2)
        self.directory.mkdir()
        # Names are looked up only in the file, so no query leaves the test.
        (self.directory / "nsswitch.conf").write_text("passwd: files\ngroup: files\nhosts: files\n")
        (self.directory / "hosts").touch()
        test.run(*podman.command("ip", "address", "add", f"{API_ADDRESS}/32", "dev", "lo"))
        self.api = ApiServer(test.scratch, self.netns, API_ADDRESS, controllers, wait=False)
        podman("network", "create", "--disable-dns", "--subnet", f"{SUBNET}.0/24", "pods")
        self.api.wait_ready()
        self._thread = self.spawn(self._follow)

    def __enter__(self):
        return self

    def __exit__(self, error, *_):
        self.closing.set()
        for thread in [self._thread, *(pod.thread for pod in self.all)]:
            thread.join(WAIT)
        self.api.stop()
        if not error:
            self.check()
            for pod in self.all:
                problems = server_log.problems(pod.logs(), self.test.expected_errors)
                check(not problems, f"panics or unexpected ERROR lines in {pod.log}:", *problems[:10])

    def spawn(self, work):
        """Runs `work` on a thread. If it fails, so does `check`."""
        def run():
            try:
                work()
            except Exception:  # noqa: BLE001 - reported by check
                self.failures.append(traceback.format_exc())
        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread

    def check(self):
        check(not self.failures, *self.failures[:1])

    def enter(self):
        """Gives the calling thread, and what it starts later, the network and the names of the pods."""
        self.podman.enter()
        libc = ctypes.CDLL(None)
        check(libc.unshare(CLONE_NEWNS) == 0 and libc.mount(None, b"/", None, MS_REC | MS_PRIVATE, None) == 0, "cannot make a mount namespace")
        for name in ("hosts", "nsswitch.conf"):
            check(libc.mount(bytes(self.directory / name), f"/etc/{name}".encode(), None, MS_BIND, None) == 0, "cannot mount", name)

    def get(self, namespace, name):
        """The latest Pod of this name, or None."""
        return next((pod for pod in reversed(self.all) if (pod.namespace, pod.name) == (namespace, name)), None)

    def wait_ready(self, namespace, name, after=None, timeout=2 * WAIT):
        """Waits until the pod is ready and its Services know that, and returns it. `after`: a Pod that it must have replaced."""
        def ready():
            self.check()
            pod = self.get(namespace, name)
            if pod in (None, after):
                return None
            check(pod.exit_code is None or pod.deleted.is_set(), f"{name} exited with {pod.exit_code}:\n{pod.logs()[-3000:]}")
            return pod.is_published and not pod.deleted.is_set() and pod
        return wait_until(ready, lambda: f"the pod {name} is ready; its probes said {getattr(self.get(namespace, name), 'probed', [])}", timeout, 0.5)

    def wait_exit(self, namespace, name, after=None):
        """Waits until the pod's container has exited, and returns the pod."""
        return wait_until(lambda: self.check() or (pod := self.get(namespace, name)) not in (None, after) and pod.exit_code is not None and pod,
                          f"the pod {name} exits", 2 * WAIT, 0.5)

    def _follow(self):
        while not self.closing.wait(TICK_SECONDS):
            objects = {it["metadata"]["uid"]: it for it in self.api.get("Pod", None)}
            for pod in self.all:
                pod.object = objects.pop(pod.uid, None) or {**pod.object, "metadata": {**pod.object["metadata"], "deletionTimestamp": "gone"}}
                if "deletionTimestamp" in pod.object["metadata"]:
                    pod.deleted.set()
            new = [Pod(self, it, f"{SUBNET}.{next(self._hosts)}") for it in objects.values()]
            self._publish([pod for pod in [*self.all, *new] if pod.exit_code is None])
            for pod in new:
                pod.thread = self.spawn(pod.run)
            self.all += new
            if new:
                self._weigh(sum(pod.exit_code is None for pod in self.all))

    def _weigh(self, count):
        """Gives the test's own cgroup the CPU weight that a broker and a JVM for each pod would have outside it. By default, all pods
        together weigh as much as one thread of another test."""
        script = 'for it in /sys/fs/cgroup/cpu{,\\,cpuacct}/cpu.shares; do [ ! -e "$it" ] || echo "$0" >"$it"; done'
        self.test.run(*self.podman.command("bash", "-c", script, 2 * 1024 * count))

    def _publish(self, pods):
        ready = {pod for pod in pods if pod.is_ready and not pod.deleted.is_set()}
        lines = ["127.0.0.1 localhost", " ".join([API_ADDRESS, *NAMES[1:]]), *(f"{pod.address} {pod.hostname}" for pod in pods)]
        for service in self.api.get("Service", None):
            spec, name, namespace = service["spec"], service["metadata"]["name"], service["metadata"]["namespace"]
            for pod in pods if spec.get("publishNotReadyAddresses") else ready:
                if pod.namespace == namespace and spec.get("selector") and spec["selector"].items() <= pod.labels.items():
                    is_member = spec["clusterIP"] == "None" and pod.object["spec"].get("subdomain") == name
                    endings = (f".{namespace}.svc.cluster.local", f".{namespace}.svc", f".{namespace}", "")
                    for host in [*([f"{pod.hostname}.{name}"] if is_member else []), name]:
                        lines.append(" ".join([pod.address, *(host + ending for ending in endings)]))
        # The file is mounted in the pods, so it is overwritten in place, and never shortened.
        with open(self.directory / "hosts", "r+b", buffering=0) as hosts:
            hosts.write("\n".join(lines).encode().ljust(HOSTS_BYTES, b"\n"))
        for pod in [*self.all, *pods]:
            pod.is_published = pod in ready


class Pod:
    """One Pod object and its container. `readiness` lists each change of `is_ready`, and `probed` each new response of an HTTP probe."""

    def __init__(self, pods, found, address):
        self.pods, self.object, self.address = pods, found, address
        self.name, self.namespace, self.uid = (found["metadata"][it] for it in ("name", "namespace", "uid"))
        self.labels, self.hostname = found["metadata"].get("labels", {}), found["spec"].get("hostname", self.name)
        self.container = f"{self.name}-{address.rpartition('.')[2]}"
        self.log, self.path = pods.directory / f"{self.container}.log", pods.api.path("v1", "Pod", self.namespace, self.name)
        self.is_ready, self.is_published, self.exit_code, self.deleted = False, False, None, threading.Event()
        self.readiness, self.probed, self.volumes, self.thread = [], [], {}, None
        self.log.touch()

    def logs(self):
        return self.log.read_text(errors="replace")

    def exec(self, *command, stdin=""):
        """Runs a command in the container, and returns its `CompletedProcess`."""
        return self.pods.podman.attempt("exec", "--interactive", self.container, *command, stdin=stdin)

    def get(self, port, path, timeout=WAIT):
        """(status, body) of an HTTP request; (None, "") if it fails."""
        with contextlib.closing(http.client.HTTPConnection(self.address, port, timeout=timeout)) as connection:
            try:
                in_network(self.pods.netns, connection.connect)
                connection.request("GET", path)
                response = connection.getresponse()
                return response.status, response.read().decode()
            except (OSError, http.client.HTTPException):
                return None, ""

    def run(self):
        pods, spec = self.pods, self.object["spec"]
        check(len(spec["containers"]) == 1, f"{self.name} has several containers, which is not supported")
        # The API server deletes a pod without a node at once.
        pods.api.request("POST", f"{self.path}/binding", {"metadata": {"name": self.name}, "target": {"name": "node"}})
        known = {**self.object, "spec": {"nodeName": "node", **spec}, "status": {"podIP": self.address, "hostIP": f"{SUBNET}.1"}}
        inputs = Inputs(pods.api, known, pods.directory / self.container, pods.directory / "claims")
        self.volumes = inputs.volumes()
        for container in spec.get("initContainers", []):
            check(self._start(container, inputs).wait(WAIT) == 0, f"the init container {container['name']} failed:\n{self.logs()[-3000:]}")
        container = spec["containers"][0]
        process = self._start(container, inputs)
        self._report()
        self._watch(container, process, inputs)
        if pods.closing.is_set():
            return
        if process.poll() is None:
            pods.before_stop(self)
            grace = self.object["metadata"].get("deletionGracePeriodSeconds", 0)
            wait_until(lambda: process.poll() is not None or pods.podman.attempt("stop", "--time", grace, self.container).returncode == 0,
                       f"{self.name} stops")
        self.exit_code = process.wait(WAIT)
        self._set_ready(False)
        if spec.get("restartPolicy") == "Never":
            pods.api.request("PATCH", f"{self.path}/status", {"status": {"phase": "Failed" if self.exit_code else "Succeeded"}})
        while not self.deleted.wait(TICK_SECONDS):
            if pods.closing.is_set():
                return
        pods.api.request("DELETE", self.path, {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}})

    def _start(self, container, inputs):
        variables = inputs.variables(container)
        context = self.object["spec"].get("securityContext", {}) | container.get("securityContext", {})
        options = ["--rm", "--pull=never", "--no-healthcheck", "--image-volume=ignore", "--log-driver=none", f"--name={self.container}",
                   f"--hostname={self.hostname}", "--network=pods", f"--ip={self.address}", "--no-hosts", "--dns=none",
                   *(f"--volume={self.pods.directory}/{name}:/etc/{name}:ro" for name in ("hosts", "nsswitch.conf")),
                   *(f"--env={name}={value}" for name, value in variables.items()),
                   *(f"--cap-drop={it}" for it in context.get("capabilities", {}).get("drop", []))]
        empty = {it["name"]: it.get("emptyDir", {}) for it in self.object["spec"].get("volumes", [])}
        for mount in container.get("volumeMounts", []):
            if empty[mount["name"]].get("medium") == "Memory" and (size := empty[mount["name"]].get("sizeLimit")):
                options.append(f"--tmpfs={mount['mountPath']}:rw,exec,mode=1777,notmpcopyup,size={math.ceil(quantity(size))}")
                continue
            source = self.volumes[mount["name"]] / mount.get("subPath", "")
            options.append(f"--volume={source}:{mount['mountPath']}:{'ro' if mount.get('readOnly') else 'rw'}")
        if "runAsUser" in context:
            options.append(f"--user={context['runAsUser']}:{context.get('runAsGroup', 0)}")
        if "fsGroup" in context:
            options.append(f"--group-add={context['fsGroup']}")
        if context.get("readOnlyRootFilesystem"):
            options += ["--read-only", "--read-only-tmpfs=false"]
        if context.get("allowPrivilegeEscalation") is False:
            options.append("--security-opt=no-new-privileges")
        if limit := container.get("resources", {}).get("limits", {}).get("memory"):
            options.append(f"--memory={math.ceil(quantity(limit))}")
        command, arguments = ([expand(word, variables) for word in container.get(key, [])] for key in ("command", "args"))
        options += [f"--entrypoint={it}" for it in command[:1]]
        with open(self.log, "ab") as log:
            return subprocess.Popen(self.pods.podman.command("podman", "run", *options, container["image"], *command[1:], *arguments),
                                    stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def _watch(self, container, process, inputs):
        """Probes the container and updates its volumes until it exits or must stop."""
        check("startupProbe" not in container, "a startup probe is not supported")
        probes = {kind: container[kind] for kind in ("readinessProbe", "livenessProbe") if kind in container}
        due = {kind: time.monotonic() + probe.get("initialDelaySeconds", 0) for kind, probe in probes.items()} | {"volumes": 0}
        failures = dict.fromkeys(probes, 0)
        self._set_ready("readinessProbe" not in probes)
        while not self.deleted.wait(0.5) and not self.pods.closing.is_set() and process.poll() is None:
            if time.monotonic() > due["volumes"]:
                inputs.volumes()
                due["volumes"] = time.monotonic() + VOLUME_SECONDS
            for kind, probe in probes.items():
                if time.monotonic() > due[kind]:
                    due[kind] = time.monotonic() + probe["periodSeconds"]
                    failures[kind] = 0 if self._passes(container, probe) else failures[kind] + 1
                    has_failed = failures[kind] >= probe["failureThreshold"]
                    check(kind == "readinessProbe" or not has_failed, f"the liveness probe of {self.name} has failed")
                    if kind == "readinessProbe" and (has_failed or not failures[kind]):
                        self._set_ready(not has_failed)

    def _passes(self, container, probe):
        if "exec" in probe:
            return self.exec(*probe["exec"]["command"]).returncode == 0
        port = (probe.get("httpGet") or probe["tcpSocket"])["port"]
        port = next((it["containerPort"] for it in container.get("ports", []) if it.get("name") == port), port)
        if "httpGet" in probe:
            response = self.get(port, probe["httpGet"]["path"], probe["timeoutSeconds"])
            if response not in self.probed:
                self.probed.append(response)
            return 200 <= (response[0] or 0) < 400
        with contextlib.suppress(OSError), in_network(self.pods.netns, lambda: socket.create_connection((self.address, port), 1)):
            return True
        return False

    def _set_ready(self, is_ready):
        if is_ready != self.is_ready:
            self.readiness.append(is_ready)
            self.is_ready = is_ready
            self._report()

    def _report(self):
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        conditions = [{"type": kind, "status": str(self.is_ready), "lastTransitionTime": now} for kind in ("ContainersReady", "Ready")]
        status = {"phase": "Running", "podIP": self.address, "podIPs": [{"ip": self.address}], "conditions": conditions}
        code, response = self.pods.api.request("PATCH", f"{self.path}/status", {"metadata": {"uid": self.uid}, "status": status})
        check(code == 200 or self.deleted.wait(4 * TICK_SECONDS), f"cannot set the status of {self.name}: {code} {response}")
