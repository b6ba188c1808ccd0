"""A real Kubernetes API server with its etcd, RBAC and service account tokens. tests/deploy/setup_kubernetes.sh installs it.

There is no scheduler and no kubelet, so a Pod is only an object until `weirtest.pods` runs it."""

import base64
import ctypes
import http.client
import json
import os
import secrets
import ssl
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from weirtest import brokers, certificates
from weirtest.kit import WAIT, Failed, check, wait_until

BIN = brokers.INTEROP / "kubernetes" / "bin"
CLONE_NEWNET = 0x40000000
# The names under which a pod reaches the API server.
NAMES = ("localhost", "kubernetes", "kubernetes.default", "kubernetes.default.svc", "kubernetes.default.svc.cluster.local")


def in_network(netns, function):
    """Returns `function()`, called in the network namespace of the file `netns`, if given. A socket that it makes stays there."""
    def call():
        with open(netns, "rb") as file:
            if ctypes.CDLL(None, use_errno=True).setns(file.fileno(), CLONE_NEWNET):
                raise OSError(ctypes.get_errno(), f"cannot enter {netns}")
        return function()
    if netns is None:
        return function()
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(call).result()


def helm(directory, *arguments, prefix=(), kubeconfig=os.devnull):
    """Runs Helm with its own files in `directory`, and returns the finished process. By default it knows no cluster."""
    homes = {f"HELM_{kind}_HOME": f"{directory}/helm" for kind in ("CACHE", "CONFIG", "DATA")}
    return _run([*prefix, BIN / "helm", *arguments], {**homes, "KUBECONFIG": str(kubeconfig), "KUBECACHEDIR": f"{directory}/cache"})


def _run(command, variables, stdin=""):
    return subprocess.run([str(it) for it in command], input=stdin, capture_output=True, text=True, timeout=2 * WAIT, check=False,
                          env={"PATH": os.environ["PATH"], **variables})


def _output(done):
    check(done.returncode == 0, f"{' '.join(done.args)}: exit {done.returncode}\n{done.stdout[-2000:]}{done.stderr[-2000:]}")
    return done.stdout


class ApiServer:
    """`url` is its address, `ca` the PEM file that verifies it, and `admin_token` and `kubeconfig` have all rights.

    The processes end with the thread that started them, with `stop`, or at the end of a `with` block."""

    def __init__(self, directory, netns=None, address="127.0.0.1", controllers=(), wait=True):
        """`netns`: the file of a network namespace whose loopback is up, such as /proc/PID/ns/net. All methods work from outside it.
        `address`: where to listen in that namespace, such as the address of a bridge.
        `controllers`: those of kube-controller-manager to run, such as "statefulset". Without `wait`, the caller calls `wait_ready`."""
        check(netns or address.startswith("127."), "outside a namespace of its own, the API server listens only on loopback")
        check((BIN / "kube-apiserver").exists(), "the API server is missing: run tests/deploy/setup_kubernetes.sh")
        self.dir = Path(directory) / "kubernetes"
        self.dir.mkdir(parents=True)
        self.netns, self.address, self.port, self.controllers = netns, address, brokers.free_port(), controllers
        self.prefix = ["nsenter", f"--net={netns}"] if netns else []
        self.url, self.admin_token, self.processes, self._resources = f"https://{address}:{self.port}", secrets.token_hex(16), {}, {}

        authority = certificates.Authority(self.dir, "kubernetes-ca")
        identity = authority.issue("apiserver", names=",".join([f"IP:{address}", *(f"DNS:{name}" for name in NAMES)]))
        self.ca, self._tls = authority.certificate, ssl.create_default_context(cafile=authority.certificate)
        self.kubeconfig = self.write_kubeconfig("admin", self.admin_token)
        (self.dir / "tokens.csv").write_text(f"{self.admin_token},admin,admin,system:masters\n")
        signer = authority.issue("service-accounts")

        clients, peers = (f"http://127.0.0.1:{brokers.free_port()}" for _ in range(2))
        self._start("etcd", f"--data-dir={self.dir}/etcd", f"--listen-client-urls={clients}", f"--advertise-client-urls={clients}",
                    f"--listen-peer-urls={peers}", f"--initial-advertise-peer-urls={peers}", f"--initial-cluster=default={peers}",
                    "--unsafe-no-fsync")
        self._start("kube-apiserver", f"--etcd-servers={clients}", f"--bind-address={address}", f"--advertise-address={address}",
                    f"--secure-port={self.port}", f"--tls-cert-file={identity.certificate}", f"--tls-private-key-file={identity.key}",
                    f"--token-auth-file={self.dir}/tokens.csv", "--authorization-mode=RBAC", "--endpoint-reconciler-type=none",
                    f"--service-account-key-file={signer.certificate}", f"--service-account-signing-key-file={signer.key}",
                    "--service-account-issuer=https://kubernetes.default.svc", "--service-cluster-ip-range=10.96.0.0/16",
                    "--enable-priority-and-fairness=false", "--profiling=false",
                    # This feature needs a newer etcd, and otherwise fills the log with errors.
                    "--feature-gates=SizeBasedListCostEstimate=false")
        if wait:
            self.wait_ready()

    def _start(self, program, *arguments):
        with open(self.dir / f"{program}.log", "wb") as log:
            # Fewer garbage collections save much of the CPU time of a startup.
            self.processes[program] = subprocess.Popen([*brokers.DIE_WITH_PARENT, *self.prefix, str(BIN / program), *arguments],
                                                       stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                                                       env={"PATH": os.environ["PATH"], "GOGC": "400"})

    def wait_ready(self):
        def is_ready():
            for program, process in self.processes.items():
                if process.poll() is not None:
                    raise Failed(f"{program} exited with {process.returncode}: {(self.dir / f'{program}.log').read_text()[-2000:]}")
            try:
                return self.request("GET", "/readyz")[0] == 200
            except OSError:
                return False
        wait_until(is_ready, "a ready API server", pause=0.25)
        if self.controllers:
            self._start("kube-controller-manager", f"--kubeconfig={self.kubeconfig}", f"--controllers={','.join(self.controllers)}",
                        "--leader-elect=false", "--secure-port=0")

    def stop(self):
        for process in reversed(self.processes.values()):
            process.kill()
            process.wait()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop()

    def write_kubeconfig(self, name, token, namespace="default"):
        path = self.dir / f"{name}.kubeconfig"
        path.touch(0o600)
        path.write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": name, "users": [{"name": name, "user": {"token": token}}],
            "clusters": [{"name": "test", "cluster": {"server": self.url, "certificate-authority": str(self.ca)}}],
            "contexts": [{"name": name, "context": {"cluster": "test", "user": name, "namespace": namespace}}]}))
        return path

    def request(self, method, path, body=None, token=None):
        """(status, JSON or text) of one request, by default with all rights. A PATCH is a merge patch."""
        connection = http.client.HTTPSConnection(self.address, self.port, timeout=WAIT, context=self._tls)
        try:
            in_network(self.netns, connection.connect)
            connection.request(method, path, None if body is None else json.dumps(body), {
                "Authorization": f"Bearer {token or self.admin_token}",
                "Content-Type": "application/merge-patch+json" if method == "PATCH" else "application/json"})
            response = connection.getresponse()
            text = response.read().decode()
            return response.status, json.loads(text) if response.getheader("Content-Type") == "application/json" else text
        finally:
            connection.close()

    def call(self, method, path, body=None):
        """The response to a request that must succeed."""
        status, response = self.request(method, path, body)
        check(status < 300, f"{method} {path}: {status} {response}")
        return response

    def path(self, api_version, kind, namespace=None, name=None):
        """The path of an object, or without `name` of its collection."""
        base = "/api/v1" if api_version == "v1" else f"/apis/{api_version}"

        def is_known():
            if (api_version, kind) not in self._resources and (found := self.request("GET", base))[0] == 200:
                self._resources.update({(api_version, it["kind"]): it["name"] for it in found[1]["resources"] if "/" not in it["name"]})
            return (api_version, kind) in self._resources
        wait_until(is_known, f"the kind {kind} in {api_version}", pause=0.25)
        return "/".join([base, *(["namespaces", namespace] if namespace else []), self._resources[api_version, kind], *([name] if name else [])])

    def create(self, manifest, namespace=None):
        """Creates an object, and returns it as it was stored."""
        return self.call("POST", self.path(manifest["apiVersion"], manifest["kind"], namespace or manifest["metadata"].get("namespace")), manifest)

    def get(self, kind, namespace, name=None, api_version="v1"):
        """An object, or None if it does not exist. Without `name`, the list of all."""
        status, response = self.request("GET", self.path(api_version, kind, namespace, name))
        check(status in (200, 404), f"{kind} {name}: {status} {response}")
        return None if status == 404 else response if name else response["items"]

    def namespace(self, name, pod_security=None):
        """Creates a namespace with its default service account. `pod_security`: the level to enforce."""
        labels = {"pod-security.kubernetes.io/enforce": pod_security} if pod_security else {}
        self.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}})
        self.service_account(name, "default")
        return name

    def service_account(self, namespace, name, rules=()):
        """Creates a service account with a Role of these rules, such as {"apiGroups": [""], "resources": ["secrets"], "verbs": ["get"]}."""
        metadata, rbac = {"name": name, "namespace": namespace}, "rbac.authorization.k8s.io"
        self.create({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata})
        if rules:
            self.create({"apiVersion": f"{rbac}/v1", "kind": "Role", "metadata": metadata, "rules": list(rules)})
            self.create({"apiVersion": f"{rbac}/v1", "kind": "RoleBinding", "metadata": metadata,
                         "roleRef": {"apiGroup": rbac, "kind": "Role", "name": name}, "subjects": [{"kind": "ServiceAccount", **metadata}]})

    def token(self, namespace, account):
        """A token of a service account, which is valid for a day."""
        request = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {"expirationSeconds": 86400}}
        return self.call("POST", self.path("v1", "ServiceAccount", namespace, account) + "/token", request)["status"]["token"]

    def secret(self, namespace, name, data):
        """Creates or replaces a Secret. The values of `data` are text or bytes."""
        encoded = {key: base64.b64encode(value.encode() if isinstance(value, str) else value).decode() for key, value in data.items()}
        manifest = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name, "namespace": namespace}, "data": encoded}
        if self.get("Secret", namespace, name):
            return self.call("PUT", self.path("v1", "Secret", namespace, name), manifest)
        return self.create(manifest)

    def kubectl(self, *arguments, stdin="", ok=True):
        """The standard output of a command that must succeed. With ok=False, the finished process."""
        done = _run([*self.prefix, BIN / "kubectl", f"--cache-dir={self.dir}/cache", *arguments], {"KUBECONFIG": str(self.kubeconfig)}, stdin)
        return _output(done) if ok else done

    def helm(self, *arguments, ok=True):
        """The standard output of a command that must succeed. With ok=False, the finished process."""
        done = helm(self.dir, *arguments, prefix=self.prefix, kubeconfig=self.kubeconfig)
        return _output(done) if ok else done
