"""Three brokers whose clients can lose their connections, their password and their ACLs.

The user alice logs in with SCRAM, through a gate in front of each broker. The anonymous clients of `cluster.bootstrap` are super
users, and no fault affects them."""

import contextlib
import socket
import threading

from confluent_kafka import ConsumerGroupTopicPartitions, Producer
from confluent_kafka import admin as api

from weirtest.access import AUTHORIZER
from weirtest.brokers import free_port
from weirtest.cluster import Cluster
from weirtest.kit import WAIT, check

USER, PASSWORD, MECHANISM = "alice", "secret", "SCRAM-SHA-256"
ACCESS = {**AUTHORIZER, "super.users": "User:ANONYMOUS"}
PROPERTIES = {
    **ACCESS, "auto.create.topics.enable": "false", "group.min.session.timeout.ms": 500, "sasl.enabled.mechanisms": MECHANISM,
    "group.consumer.heartbeat.interval.ms": 300, "group.consumer.min.heartbeat.interval.ms": 300,
    "listener.name.users.scram-sha-256.sasl.jaas.config": "org.apache.kafka.common.security.scram.ScramLoginModule required;"}


class Gate:
    """A proxy on loopback. While it is closed, its port refuses connections."""

    def __init__(self, target_port):
        self.target, self.port, self.listener, self.sockets = ("127.0.0.1", target_port), free_port(), None, set()
        self.open()

    def open(self):
        self.listener = socket.create_server(("127.0.0.1", self.port))
        threading.Thread(target=self._accept, args=(self.listener,), daemon=True).start()

    def close(self):
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()
        self.disconnect()

    def disconnect(self):
        for end in list(self.sockets):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)

    def _accept(self, listener):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=(listener.accept()[0], listener), daemon=True).start()

    def _serve(self, client, listener):
        self.sockets.add(client)
        with contextlib.suppress(OSError), client, socket.create_connection(self.target) as server:
            if listener.fileno() >= 0:
                back = threading.Thread(target=_forward, args=(server, client), daemon=True)
                back.start()
                _forward(client, server)
                back.join()
        self.sockets.discard(client)


def _forward(source, sink):
    with contextlib.suppress(OSError):
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(1 << 16):
            sink.sendall(data)
    with contextlib.suppress(OSError):
        sink.shutdown(socket.SHUT_RDWR)


class Unreliable(Cluster):
    def __init__(self, test):
        self.gates = []
        super().__init__(test, properties=PROPERTIES, controller_properties=ACCESS, prepare=Unreliable._add_gates)
        self.users = ",".join(f"127.0.0.1:{gate.port}" for gate in self.gates)
        self.client = api.AdminClient({"bootstrap.servers": self.bootstrap, "log_level": 0})
        self._apply(self.client.create_acls([_acl(kind, "*", api.AclPermissionType.ALLOW) for kind in ("GROUP", "TOPIC")]))
        self._set_password(PASSWORD)

    def _add_gates(self):
        for node in self.brokers.values():
            port = free_port()
            self.gates.append(Gate(port))
            node.properties["listeners"] += f",USERS://127.0.0.1:{port}"
            node.properties["advertised.listeners"] += f",USERS://127.0.0.1:{self.gates[-1].port}"
            node.properties["listener.security.protocol.map"] += ",USERS:SASL_PLAINTEXT"

    def _apply(self, futures):
        for future in futures.values():
            future.result(WAIT)
        # A broker that knows a later topic has applied the change.
        self.create_topic([[1]])

    def _set_password(self, password):
        credential = api.ScramCredentialInfo(api.ScramMechanism.SCRAM_SHA_256, 4096)
        self._apply(self.client.alter_user_scram_credentials([api.UserScramCredentialUpsertion(USER, credential, password.encode())]))

    @contextlib.contextmanager
    def outage(self):
        for gate in self.gates:
            gate.close()
        yield
        for gate in self.gates:
            gate.open()

    @contextlib.contextmanager
    def changed_password(self):
        self._set_password("another")
        for gate in self.gates:
            gate.disconnect()
        yield
        self._set_password(PASSWORD)

    @contextlib.contextmanager
    def denied(self, kind):
        """`kind`: GROUP or TOPIC."""
        self._apply(self.client.create_acls([_acl(kind, "*", api.AclPermissionType.DENY)]))
        yield
        self._apply(self.client.delete_acls([_acl(kind, "*", api.AclPermissionType.DENY, api.AclBindingFilter)]))

    def append(self, topic, count, partitions):
        """Each call has a new producer, because a truncation would end an idempotent one."""
        producer, failures = Producer({"bootstrap.servers": self.bootstrap, "log_level": 0, "enable.idempotence": True}), []
        for partition in partitions:
            for _ in range(count):
                producer.produce(topic, b"value", partition=partition, on_delivery=lambda error, _: error and failures.append(error))
        check(producer.flush(WAIT) == 0 and not failures, "producing failed:", failures[:1])

    def committed(self, group):
        found = self.client.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)], request_timeout=WAIT)[group].result()
        return {it.partition: it.offset for it in sorted(found.topic_partitions, key=lambda it: it.partition)}


def _acl(kind, name, permission, form=api.AclBinding):
    return form(api.ResourceType[kind], name, api.ResourcePatternType.LITERAL, f"User:{USER}", "*", api.AclOperation.ALL, permission)
