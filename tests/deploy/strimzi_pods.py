"""The image of packaging/strimzi on a stand-in for Strimzi's, and pods of the kind that Strimzi's operator creates."""

import ssl

from weirtest import brokers, certificates, jvm
from weirtest.cluster import KAFKA_3, KAFKA_4
from weirtest.kit import WAIT, wait_until
from weirtest.podman import custom_image, image, kafka_image

NAMESPACE, CLUSTER, SERVICE = "streams", "events", "events-kafka-brokers"
PROVIDER_JARS = brokers.INTEROP / "providers/strimzi"
LOG4J = "rootLogger.level = {level}\nappender.console.layout.type = PatternLayout\nmonitorInterval=1\n"


def base_image(version=KAFKA_4):
    directory = brokers.ROOT / "tests/deploy/strimzi"
    return custom_image("strimzi-base", directory / "Dockerfile", {"scripts": directory, "provider": PROVIDER_JARS},
                        {"JAVA_IMAGE": image("java"), "KAFKA_IMAGE": kafka_image(version)})


def with_weir(base):
    """Builds packaging/strimzi as its guide says."""
    directory = brokers.ROOT / "packaging/strimzi"
    return custom_image("strimzi-weir", directory / "Dockerfile", {it.name: it for it in sorted(directory.iterdir())},
                        {"STRIMZI_IMAGE": base, "WEIR_IMAGE": image()})


def host(node_id):
    return f"{CLUSTER}-{node_id}.{SERVICE}.{NAMESPACE}.svc"


def server_config(node_id, roles, voter, version):
    """A node's properties. Keys come from Secrets, and the rack and the external address from an init container's files."""
    name, is_broker = f"{CLUSTER}-{node_id}", "broker" in roles
    ports = {**({"CONTROLPLANE-9090": 9090} if "controller" in roles else {}), **({"REPLICATION-9091": 9091, "PLAIN-9092": 9092} if is_broker else {})}
    advertised = [f"{listener}://{host(node_id)}:{port}" for listener, port in ports.items()]
    if is_broker:
        ports["EXTERNAL-9094"] = 9094
        advertised.append("EXTERNAL-9094://${file:/opt/kafka/init/node.address:NODE_DEFAULT_ADDRESS}:31094")
    kafkas = "org.apache.kafka.common.config.provider"
    properties = {
        "node.id": node_id, "process.roles": roles, "controller.listener.names": "CONTROLPLANE-9090",
        "controller.quorum.voters": f"{voter}@{host(voter)}:9090",
        "log.dirs": ",".join(f"/var/lib/kafka/data-{it}/kafka-log{node_id}" for it in (0, 1)),
        "metadata.log.dir": f"/var/lib/kafka/data-0/kafka-log{node_id}",
        "listeners": ",".join(f"{listener}://0.0.0.0:{port}" for listener, port in ports.items()), "advertised.listeners": ",".join(advertised),
        "listener.security.protocol.map": "CONTROLPLANE-9090:SSL,REPLICATION-9091:SSL,PLAIN-9092:PLAINTEXT,EXTERNAL-9094:PLAINTEXT",
        "initial.broker.registration.timeout.ms": 600_000, "sasl.enabled.mechanisms": "", "ssl.endpoint.identification.algorithm": "HTTPS",
        "config.providers": "secrets,env,file,dir", "config.providers.secrets.class": "io.strimzi.kafka.KubernetesSecretConfigProvider",
        "config.providers.env.class": f"{kafkas}.EnvVarConfigProvider", "config.providers.file.class": f"{kafkas}.FileConfigProvider",
        "config.providers.dir.class": f"{kafkas}.DirectoryConfigProvider", "config.providers.dir.param.allowed.paths": "/opt/kafka"}
    if is_broker:
        properties |= {"inter.broker.listener.name": "REPLICATION-9091", "broker.rack": "${dir:/opt/kafka/init:rack.id}",
                       "log.retention.hours": "${env:KAFKA_HOURS}"}
    for listener in ("controlplane-9090", "replication-9091"):
        tls = {"keystore.type": "PEM", "truststore.type": "PEM", "client.auth": "required",
               "keystore.key": f"${{secrets:{NAMESPACE}/{name}:{name}.key}}",
               "keystore.certificate.chain": f"${{secrets:{NAMESPACE}/{name}:{name}.crt}}",
               "truststore.certificates": f"${{secrets:{NAMESPACE}/trust:ca.crt}}"}
        if version == KAFKA_3:
            tls = {"client.auth": "required"}
            for store in ("keystore", "truststore"):
                tls |= {f"{store}.type": "PKCS12", f"{store}.location": f"/tmp/kafka/cluster.{store}.p12", f"{store}.password": "${env:CERTS_STORE_PASSWORD}"}
        properties |= {f"listener.name.{listener}.ssl.{key}": value for key, value in tls.items()}
    if version == KAFKA_3:
        del properties["config.providers.secrets.class"]
        properties |= {"config.providers": "env,file,dir", "config.providers.env.param.allowlist.pattern": ".*"}
    return "".join(f"{key}={value}\n" for key, value in properties.items())


class Nodes:
    """Creates the objects of a cluster whose only voter is node 0. `roles` has each node's process.roles."""

    def __init__(self, test, pods, roles, version=KAFKA_4):
        self.pods, self.api, self.version = pods, pods.api, version
        log = {"log4j.properties": "log4j.rootLogger=INFO"} if version == KAFKA_3 else {"log4j2.properties": LOG4J.format(level="INFO")}
        self.authority = certificates.Authority(test.scratch, "cluster-ca")
        self.api.namespace(NAMESPACE)
        self.api.service_account(NAMESPACE, CLUSTER, [{"apiGroups": [""], "resources": ["secrets"], "verbs": ["get"]}])
        self.api.secret(NAMESPACE, "trust", {"ca.crt": self.authority.certificate.read_text()})
        self._create("Service", SERVICE, spec={"clusterIP": "None", "publishNotReadyAddresses": True, "selector": {"cluster": CLUSTER}})
        self._create("ConfigMap", "init", data={"rack.id": "zone-b", "node.address": "NODE_DEFAULT_ADDRESS=node.example\n"})
        for node_id, its_roles in enumerate(roles):
            name = f"{CLUSTER}-{node_id}"
            identity = self.authority.issue(name, names=f"DNS:{host(node_id)}")
            self.api.secret(NAMESPACE, name, {f"{name}.key": identity.key.read_text(), f"{name}.crt": identity.certificate.read_text()})
            self._create("ConfigMap", name, data={"server.config": server_config(node_id, its_roles, 0, version), "cluster.id": jvm.CLUSTER_ID, **log})
            for index in (0, 1):
                self._create("PersistentVolumeClaim", f"data-{index}-{name}",
                             spec={"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}})

    def _create(self, kind, name, **fields):
        self.api.create({"apiVersion": "v1", "kind": kind, "metadata": {"name": name, "labels": {"cluster": CLUSTER}}, **fields}, NAMESPACE)

    def launch(self, node_id, its_image, limit="1Gi", **variables):
        """Creates the node's pod, after deleting an earlier one. Returns a function that waits until it is ready."""
        name = f"{CLUSTER}-{node_id}"
        if earlier := self.pods.get(NAMESPACE, name):
            self.api.call("DELETE", earlier.path)
            wait_until(lambda: not self.api.get("Pod", NAMESPACE, name), f"{name} is deleted", pause=0.25)
        volumes = {"/tmp": {"emptyDir": {"medium": "Memory", "sizeLimit": "5Mi"}}, "/opt/kafka/custom-config": {"configMap": {"name": name}},
                   "/opt/kafka/init": {"configMap": {"name": "init"}},
                   **{f"/var/lib/kafka/data-{it}": {"persistentVolumeClaim": {"claimName": f"data-{it}-{name}"}} for it in (0, 1)}}
        if self.version == KAFKA_3:
            secrets = {"broker": name, "cluster-ca": "trust", "client-ca": "trust"}
            volumes |= {f"/opt/kafka/{kind}-certs": {"secret": {"secretName": secret}} for kind, secret in secrets.items()}
        variables = {"KAFKA_CLUSTER_NAME": CLUSTER, "KAFKA_HOURS": "77", "KAFKA_NUM_PARTITIONS": "9", "KAFKA_HEAP_OPTS": "-Xms128M -Xmx384m",
                     "JAVA_TOOL_OPTIONS": "-XX:TieredStopAtLevel=1", **variables}
        container = {"name": "kafka", "image": its_image, "args": ["/opt/kafka/kafka_run.sh"], "resources": {"limits": {"memory": limit}},
                     "env": [{"name": key, "value": value} for key, value in variables.items()],
                     "volumeMounts": [{"name": f"v{index}", "mountPath": path} for index, path in enumerate(volumes)],
                     "securityContext": {"readOnlyRootFilesystem": True, "capabilities": {"drop": ["ALL"]}},
                     "livenessProbe": {"exec": {"command": ["/opt/kafka/kafka_liveness.sh"]}, "initialDelaySeconds": 5},
                     "readinessProbe": {"exec": {"command": ["/opt/kafka/kafka_readiness.sh"]}, "initialDelaySeconds": 5, "periodSeconds": 4}}
        self._create("Pod", name, spec={
            "hostname": name, "subdomain": SERVICE, "serviceAccountName": CLUSTER, "securityContext": {"fsGroup": 0}, "containers": [container],
            "volumes": [{"name": f"v{index}", **source} for index, source in enumerate(volumes.values())]})
        return lambda: self.pods.wait_ready(NAMESPACE, name, earlier, 3 * WAIT)

    def set_log_level(self, node_id, level):
        path = self.api.path("v1", "ConfigMap", NAMESPACE, f"{CLUSTER}-{node_id}")
        self.api.call("PATCH", path, {"data": {"log4j2.properties": LOG4J.format(level=level)}})

    def operator_tls(self):
        context = ssl.create_default_context(cafile=self.authority.certificate)
        context.load_cert_chain(self.authority.issue("cluster-operator").pem)
        return context
