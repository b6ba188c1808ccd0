"""The Helm chart's objects and errors, against a real API server. test_chart_pods.py runs its pods."""

import pytest

from deploy.chart import CHART, arguments, domain
from weirtest import brokers
from weirtest.kit import check, equal, wait_until
from weirtest.kubernetes import ApiServer, helm

pytestmark = pytest.mark.external

IMAGE = {"image": "localhost/weir:test"}
CLUSTER = {**IMAGE, "replicas": 3}
OTHER_ID = "q1Sh-9_ISia_zwGINzRvyQ"


def listener(name="external", kind="NodePort", ports=(30001, 30002, 30003), host="kafka.example.com", **more):
    return {"name": name, "type": kind, "addresses": [{"host": host, "port": port} for port in ports], **more}


SECURED = {
    **CLUSTER, "memory": "1.5Gi", "cpu": 1, "tls": {"secretName": "123"}, "sasl": {"secretName": "users"},
    "storage": {"size": "1Ti", "className": "fast"}, "serviceMonitor": {"enabled": True, "labels": {"release": "true"}},
    "externalListeners": [listener(), listener("balanced", "LoadBalancer", (1, 2, 3), "2001:db8::1", annotations={"a": "1"})],
    "config": {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users": "User:admin"},
    "podLabels": {"app.kubernetes.io/name": "other", "team": "1"}, "podAnnotations": {"note": "a: {{ b }}\n---\n"},
    "tolerations": [{"operator": "Exists"}], "extraEnv": [{"name": "KAFKA_NUM_PARTITIONS", "value": "3"}]}

SERVICE_MONITOR = {
    "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "servicemonitors.monitoring.coreos.com"},
    "spec": {"group": "monitoring.coreos.com", "scope": "Namespaced", "names": {"kind": "ServiceMonitor", "plural": "servicemonitors"},
             "versions": [{"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": {
                 "type": "object", "required": ["selector", "endpoints"], "properties": {
                     "selector": {"type": "object", "properties": {"matchLabels": {"type": "object", "additionalProperties": {"type": "string"}}}},
                     "endpoints": {"type": "array", "items": {
                         "type": "object", "properties": {name: {"type": "string"} for name in ("port", "path", "interval")}}}}}}}}}]}}

WRONG = [
    ({"image": ""}, "image is required"),
    ({"replicas": 2}, "a quorum of two"),
    ({"replicas": 1, "brokers": 1}, "brokers needs a quorum"),
    ({"racks": ["a"], "rackLabel": "zone"}, "keep one of them"),
    ({"formatVolume": "weir-0"}, "/formatVolume"),
    ({"brokers": 1, "externalListeners": [listener()]}, "brokers is 1"),
    ({"replicas": 0}, "/replicas"),
    ({"memory": "2G"}, "/memory"),
    ({"memroy": "2Gi"}, "memroy"),
    ({"clusterId": "short"}, "/clusterId"),
    ({"fullnameOverride": "a.b"}, "set fullnameOverride"),
    ({"tls": {"clientAuth": "required"}}, "set tls.secretName"),
    ({"externalListeners": [listener(ports=[30001])]}, "1 addresses, but replicas is 3"),
    ({"externalListeners": [listener(ports=[30001, 30002, 30001])]}, "node port 30001 is used twice"),
    ({"externalListeners": [listener("controller")]}, "already in use"),
    ({"externalListeners": [listener(host="a,B://b")]}, "/host"),
    ({"externalListeners": [listener(loadBalancerSourceRanges=["10.0.0.0/8"])]}, "only the type LoadBalancer"),
    ({"config": {"controller.quorum.voters": "0@a:1"}}, "the chart decides controller.quorum.voters"),
    ({"config": {"memory.budget.bytes": 1}}, "follows from the value memory"),
    ({"config": {"log": {"retention": 1}}}, "nested keys"),
    ({"config": {"a\nlog.dirs": "/"}}, "not the name of a property"),
    ({"config": {"log.flush.interval.messages": 2**63 - 1}}, "put it in quotes"),
    ({"config": {"delegation.token.secret.key": "hunter2"}}, "KAFKA_DELEGATION_TOKEN_SECRET_KEY"),
    ({"config": {"authorizer.class.name": "a"}}, "would deny the nodes"),
]


def test_wrong_values_are_explained(test):
    for values, expected in WRONG:
        done = helm(test.scratch, *arguments(test, "template", "kafka", CLUSTER | values))
        check(done.returncode and expected in done.stderr and "hunter2" not in done.stderr, f"{values}: {done.stderr or 'accepted'}")
    linted = helm(test.scratch, "lint", "--strict", CHART, "--set", "image=weir")
    equal(linted.returncode, 0, linted.stdout)
    version = test.run(brokers.BINARY, "--version").split()[1]
    check(f"\nversion: {version}\nappVersion: {version}\n" in (CHART / "Chart.yaml").read_text(), "Chart.yaml does not have the version", version)
    test.prove(f"{len(WRONG)} wrong values are refused with their reason")


def stateful_set(api, namespace):
    return api.get("StatefulSet", namespace, "weir", "apps/v1")


def properties(api, namespace):
    text = stateful_set(api, namespace)["spec"]["template"]["metadata"]["annotations"]["weir/server.properties"]
    return dict(line.split("=", 1) for line in text.splitlines())


def selects(selector, found):
    return selector.items() <= found["metadata"]["labels"].items()


def wait_pods(api, namespace, count):
    """The pods that the StatefulSet controller makes, and the namespace's Pod Security level admits."""
    return wait_until(lambda: len(pods := api.get("Pod", namespace)) == count and pods, f"{count} pods in {namespace}", pause=0.25)


def check_standalone(test, api):
    namespace = api.namespace("standalone", "restricted")
    openshift = {**IMAGE, "podSecurityContext": {"runAsUser": None, "runAsGroup": None, "fsGroup": None}}
    api.helm(*arguments(test, "install", namespace, openshift))
    [pod] = wait_pods(api, namespace, 1)
    check("runAsUser" not in pod["spec"]["securityContext"], pod["spec"]["securityContext"])
    pod["spec"]["containers"][0]["securityContext"].pop("capabilities")
    status, refusal = api.request("POST", api.path("v1", "Pod", namespace), {"metadata": {"name": "lax"}, "spec": pod["spec"]})
    check(status == 403 and "violates PodSecurity" in refusal["message"], "the level is not enforced:", refusal)
    equal(api.get("PodDisruptionBudget", namespace, api_version="policy/v1"), [], "the budgets of a standalone server")

    before = properties(api, namespace)
    api.helm(*arguments(test, "upgrade", namespace, {**SECURED, "replicas": 1, "storage": {}, "externalListeners": []}))
    equal(properties(api, namespace)["cluster.id"], before["cluster.id"], "the cluster id after an upgrade")
    grown = api.helm(*arguments(test, "upgrade", namespace, CLUSTER), ok=False)
    check("replicas cannot change from 1 to 3" in grown.stderr, grown.stderr)
    test.prove("a standalone server is installed, passes the enforced restricted level, and is upgraded to TLS and SASL")


def check_cluster(test, api, namespace):
    api.helm(*arguments(test, "install", namespace, SECURED))
    pods = wait_pods(api, namespace, 3)
    equal(pods[0]["metadata"]["annotations"]["note"], SECURED["podAnnotations"]["note"], "an annotation")
    equal(pods[0]["spec"]["containers"][0]["resources"], {"limits": {"memory": "1536Mi"}, "requests": {"cpu": "1", "memory": "1536Mi"}}, "resources")
    equal(properties(api, namespace)["super.users"], "User:admin;User:weir-node", "super.users")
    equal(pods[1]["metadata"]["annotations"]["weir/advertised.listeners"].splitlines()[1].split(",")[2:],
          [f"CONTROLLER://weir-1.{domain(namespace)}:9093", "EXTERNAL://kafka.example.com:30002", "BALANCED://[2001:db8::1]:2"], "the addresses")

    services, ports = api.get("Service", namespace), {it["name"] for it in pods[0]["spec"]["containers"][0]["ports"]}
    check(all(port["targetPort"] in ports for it in services for port in it["spec"]["ports"]), "a Service has a port that the pods lack")
    equal({it["metadata"]["name"]: ([n for n, pod in enumerate(pods) if selects(it["spec"]["selector"], pod)],
                                    it["spec"].get("publishNotReadyAddresses", False)) for it in services},
          {"weir": ([0, 1, 2], False), "weir-headless": ([0, 1, 2], True),
           **{f"weir-{n}-{name}": ([n], True) for n in range(3) for name in ("external", "balanced")}}, "the pods of each Service")
    equal(api.get("Service", namespace, "weir-2-external")["spec"]["ports"][0]["nodePort"], 30003, "a node port")
    monitor = api.get("ServiceMonitor", namespace, "weir", "monitoring.coreos.com/v1")["spec"]
    equal([(it["metadata"]["name"], port["port"]) for it in services if selects(monitor["selector"]["matchLabels"], it)
           for port in it["spec"]["ports"] if port["name"] == monitor["endpoints"][0]["port"]], [("weir-headless", 9404)], "what is scraped")
    budget = api.get("PodDisruptionBudget", namespace, "weir", "policy/v1")["spec"]
    check(budget["maxUnavailable"] == 1 and all(selects(budget["selector"]["matchLabels"], pod) for pod in pods), budget)

    api.helm(*arguments(test, "upgrade", namespace, {**SECURED, "memory": "4Gi", "config": {"log.retention.ms": 10**12}}))
    equal(properties(api, namespace)["log.retention.ms"], str(10**12), "a large number")
    equal(properties(api, namespace)["kafka.controller.heap.bytes"], str(512 << 20), "the controller's heap in 4 GiB")
    test.prove("a secured cluster is installed and upgraded; its Services, monitor and budget select the right pods")


def check_destructive_changes(test, api, namespace):
    before = stateful_set(api, namespace)["spec"]
    values = {**SECURED, "externalListeners": []}
    for change, expected in [({"replicas": 5}, "replicas cannot change from 3 to 5"), ({"clusterId": OTHER_ID}, "clusterId cannot change"),
                             ({"tls": {}}, "cannot change the nodes' protocol"), ({"fullnameOverride": "kafka"}, "the name cannot change")]:
        done = api.helm(*arguments(test, "upgrade", namespace, values | change), ok=False)
        check(done.returncode and expected in done.stderr, f"{change}: {done.stderr or 'accepted'}")

    def apply(change):
        rendered = helm(test.scratch, *arguments(test, "template", namespace, values | change)).stdout
        return api.kubectl("apply", "--server-side", "--force-conflicts", "--validate=false", "-f", "-", stdin=rendered, ok=False)
    for change in ({"replicas": 5}, {"replicas": 1}, {"clusterId": OTHER_ID}):
        done = apply(change)
        check(done.returncode and "replicas-and-cluster-id-cannot-change" in done.stderr, f"{change}: {done.stderr or 'accepted'}")
    equal(stateful_set(api, namespace)["spec"], before, "the StatefulSet after the refused changes")
    equal(apply({"memory": "3Gi"}).stderr, "", "the errors of a harmless change")
    test.prove("another quorum or cluster id is refused by helm upgrade, and by the API server after helm template")


def check_a_pod_that_is_down(test, api):
    namespace = api.namespace("down", "restricted")
    api.helm(*arguments(test, "install", namespace, CLUSTER))
    wait_pods(api, namespace, 3)

    def upgrade(down, **changes):
        for index in range(3):
            status = {"phase": "Running", "conditions": [{"type": "Ready", "status": str(index != down)}]}
            api.call("PATCH", api.path("v1", "Pod", namespace, f"weir-{index}") + "/status", {"status": status})
        done = api.helm(*arguments(test, "upgrade", namespace, CLUSTER | {"brokers": 2} | changes), ok=False)
        wait_until(lambda: (it := stateful_set(api, namespace))["status"].get("observedGeneration") == it["metadata"]["generation"], "the revision")
        return done.stderr if done.returncode else ""

    template = stateful_set(api, namespace)["spec"]["template"]
    check("updateStrategy=OnDelete and delete weir-0" in upgrade(0, memory="3Gi"), "a roll begins while weir-0 is down")
    equal(upgrade(0, formatVolume="weir-0-0123abcd"), "", "the error of values that restart no pod")
    equal(stateful_set(api, namespace)["spec"]["template"], template, "the pod template with more brokers and formatVolume")
    equal(upgrade(1, memory="3Gi", updateStrategy="OnDelete"), "", "the error of the advised upgrade")
    check("weir-1 is not ready" in upgrade(1, memory="3Gi"), "a roll resumes while weir-1 is down")
    equal(upgrade(2, memory="4Gi"), "", "the error of a roll that begins with the pods that are down")
    test.prove("an upgrade is refused only if it would stop a ready pod while another is down")


@pytest.mark.seconds(15)
def test_install_and_upgrade(test):
    with ApiServer(test.scratch, controllers=["statefulset"]) as api:
        api.create(SERVICE_MONITOR)
        api.path("monitoring.coreos.com/v1", "ServiceMonitor")
        check_standalone(test, api)
        namespace = api.namespace("cluster", "restricted")
        check_cluster(test, api, namespace)
        check_destructive_changes(test, api, namespace)
        check_a_pod_that_is_down(test, api)
