"""`PYTHONPATH=tests python3 -m compat.record_chart CHART` records the effect of every value of the released chart in that directory.

It replaces chart.json. It pins only what some value changes, so the rest of the manifests may change."""

import json
import re
import sys
import tempfile
from pathlib import Path

from weirtest import measure

measure.in_venv()

from compat import chart
from weirtest import kit

DEFAULTS = {"image": "weir:1"}
# These change with each version of the chart.
VERSIONED = re.compile(r"\.(app\.kubernetes\.io/version|helm\.sh/chart|weir/(script|pod)-checksum) = |\.data\.start\.sh has ")


def listener(name, kind, host, ports, **more):
    return {"name": name, "type": kind, "addresses": [{"host": host, "port": it, "annotations": {"own": str(it)}} for it in ports], **more}


CASES = {
    "pod": {
        "global": {"any": 1}, "enabled": True, "image": "weir:2", "imagePullPolicy": "Always", "imagePullSecrets": [{"name": "login"}],
        "clusterId": "q1Sh-9_ISia_zwGINzRvyQ", "memory": "1.5Gi", "cpu": 2, "storage": {"size": "1Ti", "className": "fast"},
        "config": {"log.retention.bytes": 10**10, "auto.create.topics.enable": False, "broker.rack": "zürich"},
        "serviceMonitor": {"enabled": True, "interval": "1m30s", "labels": {"release": "prometheus"}},
        "updateStrategy": "OnDelete", "minReadySeconds": 0, "terminationGracePeriodSeconds": 77, "clusterDomain": "example.internal",
        "podSecurityContext": {"runAsNonRoot": False, "runAsUser": None, "runAsGroup": 0, "fsGroup": None, "fsGroupChangePolicy": "Always",
                               "seccompProfile": {"type": "Unconfined"}},
        "serviceAccountName": "account", "priorityClassName": "high", "podLabels": {"team": "a"}, "podAnnotations": {"note": "b"},
        "nodeSelector": {"disk": "ssd"}, "tolerations": [{"operator": "Exists"}], "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "zone"}],
        "affinity": {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "rack"}]}},
        "extraEnv": [{"name": "KAFKA_NUM_PARTITIONS", "value": "3"}], "extraVolumes": [{"name": "plugins", "emptyDir": {}}],
        "extraVolumeMounts": [{"name": "plugins", "mountPath": "/plugins"}]},
    "secured cluster": {
        "replicas": 3, "imagePullPolicy": "Never", "memory": "3000Mi", "cpu": "1500m", "tls": {"secretName": "keys", "clientAuth": "requested"},
        "sasl": {"secretName": "users", "mechanisms": ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"], "nodeUsers": ["old", "new"]},
        "config": {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users": "User:admin"},
        "externalListeners": [listener("nodes", "NodePort", "kafka.example.com", (30001, 30002, 30003))]},
    "cluster with certificates": {
        "replicas": 5, "podDisruptionBudget": {"enabled": False}, "tls": {"secretName": "keys", "clientAuth": "required"},
        "imagePullPolicy": "IfNotPresent", "updateStrategy": "RollingUpdate"},
    "exposed server": {
        "sasl": {"secretName": "users"}, "tls": {"clientAuth": "none"}, "serviceMonitor": {"enabled": True}, "externalListeners": [
            listener("balanced", "LoadBalancer", "2001:db8::1", [9094], annotations={"all": "1"}, loadBalancerSourceRanges=["192.0.2.0/24"]),
            listener("proxied", "ClusterIP", "proxy.example.com", [443])]},
    "grown cluster": {"replicas": 3, "brokers": 2, "rackLabel": "topology.kubernetes.io/zone", "formatVolume": "orders-weir-0-0123abcd"},
    "listed racks": {"replicas": 3, "racks": ["a", "b", "c"]},
    "name": {"fullnameOverride": "events"},
}


def uncovered(path, schema, values):
    """The values of the schema, and their choices, that no case sets."""
    if not values:
        yield path
    yield from (f"{path}={it}" for it in schema.get("enum", ()) if it not in values)
    for name, inner in schema.get("properties", {}).items():
        yield from uncovered(f"{path}.{name}", inner, [it[name] for it in values if name in it])
    if "items" in schema:
        yield from uncovered(f"{path}[]", schema["items"], [item for it in values for item in it])


def record(test, released):
    kit.equal(list(uncovered("", json.loads((released / "values.schema.json").read_text()), list(CASES.values()))), [], "values without a case")
    cases = {name: DEFAULTS | values for name, values in {"defaults": {}, **CASES}.items()}
    found = {name: {it for it in chart.facts(test, released, values) if not VERSIONED.search(it)} for name, values in cases.items()}
    # Another name changes every fact, because each begins with its object's name.
    renamed = {it for it in found.pop("name") if " " not in it or "events" in it.partition(" ")[2] or "clusterId" in it}
    defaults, objects = found["defaults"], {it for facts in found.values() for it in facts if " " not in it}
    recorded = {"name": {"values": cases["name"], "present": sorted(renamed), "absent": sorted(defaults & objects)}}
    for name, facts in found.items():
        present = facts - (set.intersection(*found.values()) if name == "defaults" else defaults)
        recorded[name] = {"values": cases[name], "present": sorted(present | facts & objects), "absent": sorted((defaults | objects) - facts)}
    chart.RECORDED.write_text(json.dumps(recorded, indent=1) + "\n")


with tempfile.TemporaryDirectory() as scratch:
    record(kit.Test(None, scratch, {}), Path(sys.argv[1]).resolve())
