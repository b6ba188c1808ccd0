"""The servers that the foreign suites run against. Each is a context manager of (pytest's config, a kit.Test) that yields a Server."""

import contextlib
import select
import shlex
import socket
import socketserver
import threading
import time
from typing import NamedTuple

from weirtest import brokers, jvm, logins, target
from weirtest.access import AUTHORIZER
from weirtest.certificates import PASSWORD, Authority
from weirtest.cluster import JVM, KAFKA_4, WEIR, Cluster
from weirtest.encrypted import SECRET, USER, Listeners

UPSTREAM = brokers.INTEROP / "upstream"
QUICK_HEARTBEATS = {"group.consumer.min.heartbeat.interval.ms": "500", "group.consumer.heartbeat.interval.ms": "500"}
SHARE_GROUPS = {"log.dirs.format.release": "4.4", "share.coordinator.state.topic.num.partitions": "4", "group.share.min.record.lock.duration.ms": "1000"}
# As in the suites' own setups.
ACLS = {**AUTHORIZER, "allow.everyone.if.no.acl.found": "true"}
MECHANISMS = ("PLAIN", *logins.SCRAM, "OAUTHBEARER")


class Server(NamedTuple):
    bootstrap: str
    client: tuple = ()  # librdkafka's properties, as lines
    environment: tuple = ()  # (name, value)


def plaintext(properties):
    @contextlib.contextmanager
    def serve(config, test):
        with target.serving(config, test.scratch, properties) as address:
            yield Server(address)
    return serve


@contextlib.contextmanager
def secured(config, test, properties=None):
    """Yields Listeners with the names SSL and SASL. USER can log in with every mechanism; unsecured tokens are accepted."""
    listeners = Listeners(test.scratch, SSL="SSL", SASL="SASL_PLAINTEXT")
    own = listeners.properties(SASL={
        "sasl.enabled.mechanisms": ",".join(MECHANISMS), **{f"{it.lower()}.sasl.jaas.config": logins.jaas(it) for it in logins.SCRAM},
        "oauthbearer.sasl.jaas.config": logins.jaas("OAUTHBEARER", unsecuredLoginStringClaim_sub="broker"), **logins.UNSECURED})
    keys = [f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={url}" for url in [(properties or {}).get("sasl.oauthbearer.jwks.endpoint.url")] if url]
    with target.serving(config, test.scratch, own | (properties or {}), ports=listeners.ports, java_options=keys) as address:
        logins.weir("user", "create", USER, "-b", address, stdin=SECRET)
        yield listeners


def sasl(properties, *client):
    """For librdkafka, with SCRAM unless `client` names a mechanism."""
    @contextlib.contextmanager
    def serve(config, test):
        with secured(config, test, properties) as listeners:
            yield Server(listeners.addresses["SASL"], ("security.protocol=SASL_PLAINTEXT", *(client or (
                "sasl.mechanism=SCRAM-SHA-256", f"sasl.username={USER}", f"sasl.password={SECRET}"))))
    return serve


@contextlib.contextmanager
def oidc(config, test):
    provider = logins.Provider(test)
    url = f"{provider.url}/token"
    client = ("sasl.mechanism=OAUTHBEARER", "sasl.oauthbearer.method=OIDC", f"sasl.oauthbearer.token.endpoint.url={url}",
              "sasl.oauthbearer.client.id=alice", f"sasl.oauthbearer.client.secret={logins.CANARY}")
    try:
        with sasl(provider.properties() | SHARE_GROUPS, *client)(config, test) as server:
            yield server._replace(environment=(("VALID_OIDC_URL", url),))
    finally:
        provider.server.shutdown()


@contextlib.contextmanager
def with_latency(address, delay_s):
    """Yields the address of a proxy that delays the first bytes of each connection."""
    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            select.select([self.request], [], [])
            time.sleep(delay_s)
            with contextlib.suppress(OSError), socket.create_connection(tuple(address.split(":"))) as broker:
                other = {broker: self.request, self.request: broker}
                while data := (source := select.select(other, [], [])[0][0]).recv(65536):
                    other[source].sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", brokers.free_port()), Handler) as proxy:
        proxy.daemon_threads = True
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        try:
            yield f"127.0.0.1:{proxy.server_address[1]}"
        finally:
            proxy.shutdown()


@contextlib.contextmanager
def tls(config, test):
    """With a client certificate in all the formats that librdkafka's tests read."""
    with secured(config, test, {"listener.name.ssl.ssl.client.auth": "requested"}) as listeners:
        authority = listeners.authority
        identity = authority.issue("client", key="rsa")
        key, several = identity.encrypted_key(PASSWORD), test.scratch / "authorities.pem"
        several.write_text(Authority(test.scratch, "unused").certificate.read_text() + authority.certificate.read_text())
        files = {"pkcs": identity.pkcs12(), "pub_pem": identity.certificate, "priv_pem": key, "all_cas_pem": several}
        for name, kind, source in (("pub", "x509", identity.certificate), ("priv", "pkey", identity.key), ("ca", "x509", authority.certificate)):
            files[f"{name}_der"] = test.scratch / f"{name}.der"
            test.run("openssl", kind, "-in", source, "-outform", "DER", "-out", files[f"{name}_der"])
        client = ("security.protocol=SSL", f"ssl.ca.location={authority.certificate}", f"ssl.certificate.location={identity.certificate}",
                  f"ssl.key.location={key}", f"ssl.key.password={PASSWORD}")
        variables = {**files, "password": PASSWORD, "client_auth": "requested"}
        # If the server's certificate arrives during its first SSL_connect, librdkafka reports a rejection as a transport error.
        with with_latency(listeners.addresses["SSL"], 0.25) as address:
            yield Server(address, client, tuple((f"SSL_{name}", str(value)) for name, value in variables.items()))


@contextlib.contextmanager
def three_brokers(config, test):
    """In racks, and without topics on demand. No broker is stopped, so none needs to be fenced quickly."""
    kind, _, version = config.option.broker.partition("-")
    properties = {"auto.create.topics.enable": "false", "replica.selector.class": "org.apache.kafka.common.replica.RackAwareReplicaSelector"}
    with Cluster(test, [WEIR if kind == "weir" else JVM] * 3, version or KAFKA_4, properties=properties | target.overrides(config), budget_mib=64,
                 overrides={node: {"broker.rack": f"RACK{node}"} for node in (1, 2, 3)},
                 controller_properties={"broker.session.timeout.ms": 120_000}) as cluster:
        yield Server(cluster.bootstrap)


def kafka_home(directory, **tools):
    """A directory whose bin/kafka-NAME.sh runs a class of Kafka's tools."""
    (directory / "bin").mkdir(parents=True)
    for name, main in tools.items():
        script = directory / "bin" / f"kafka-{name}.sh"
        script.write_text(f'#!/bin/sh\nexec {shlex.join(jvm.command(KAFKA_4, "128m"))} org.apache.kafka.tools.{main} "$@"\n')
        script.chmod(0o755)
    return directory
