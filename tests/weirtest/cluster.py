"""A cluster of Apache Kafka controllers and of brokers that are weir or Apache Kafka.

    @pytest.mark.jvm
    def test_failover(test):
        with Cluster(test, [WEIR, WEIR, JVM]) as cluster:
            topic = cluster.create_topic([[1, 2, 3]], {"min.insync.replicas": 2})
            equal(cluster[1].wire().produce(topic, 0, wire.batch([b"a"])), (0, 0), "Produce")
            cluster[1].kill()
            cluster.wait_leader(topic, among=[2, 3])
            cluster[1].start()
            cluster.wait_in_sync()
            cluster.compare_replicas(topic)
            test.prove("...")

Brokers have the ids 1, 2, 3 ... and controllers 101, 102, 103. A cluster has a `bootstrap`, so fill, read_all and
IdempotentProducer take it as their server. Admin helpers go straight to the active controller, not through a broker."""

import contextlib

from weirtest import brokers, frames, jvm, replicas
from weirtest.certificates import Authority
from weirtest.encrypted import SECRET, USER
from weirtest.kit import WAIT, Failed, equal, wait_until
from weirtest.messages import kafka
from weirtest.network import Network
from weirtest.node import JVM, WEIR, Node
from weirtest.witness import Witness

__all__ = ["JVM", "KAFKA_3", "KAFKA_4", "MIB", "WEIR", "Cluster"]

KAFKA_3, KAFKA_4 = "3.9.2", "4.4.0"
MIB = 1 << 20
NOT_CONTROLLER, ELECTION_NOT_NEEDED = 41, 84
TIMEOUT_MS = 1000 * WAIT

BROKER_PROPERTIES = {
    **brokers.NO_RETENTION,
    "offsets.topic.num.partitions": 3,
    "transaction.state.log.num.partitions": 3,
    "share.coordinator.state.topic.num.partitions": 3,
    "group.initial.rebalance.delay.ms": 0,
    "broker.heartbeat.interval.ms": 500,
    "initial.broker.registration.timeout.ms": 2 * TIMEOUT_MS,
    "replica.fetch.backoff.ms": 200,
    "log.cleaner.dedupe.buffer.size": 4 * MIB,
    "log.index.size.max.bytes": MIB,
}
# Kafka's default, and a session for tests that wait for its end. A busy machine can exceed the short one.
SESSION_MS, SHORT_SESSION_MS = 9000, 4000
CONTROLLER_PROPERTIES = {
    "broker.heartbeat.interval.ms": 500,
    "auto.leader.rebalance.enable": "false",
    "num.network.threads": 1,
    "num.io.threads": 2,
}


def errors_in(response):
    """Every error code other than 0, at any depth of a response."""
    if isinstance(response, dict):
        return [code for name in ("error", "error_code") if (code := response.get(name))] + errors_in(list(response.values()))
    return [code for item in response for code in errors_in(item)] if isinstance(response, list) else []


class Cluster:
    """A context manager. At its end it kills all nodes, and fails if one exited by itself, or if weir panicked, logged an ERROR line
    that `test.expect_errors` does not name, or exceeded its budget."""

    def __init__(self, test, kinds=(WEIR, WEIR, WEIR), version=KAFKA_4, controllers=1, *, properties=None, overrides=None,
                 controller_properties=None, budget_mib=None, dynamic_quorum=False, features=None, format_options=(),
                 security="PLAINTEXT", mechanism="PLAIN", proxies=False, witness=False, log_dirs=1, heap="256m", start=True, name="cluster",
                 prepare=None, short_sessions=False):
        """`kinds`: WEIR or JVM for each broker. `version`: of all JVMs. `controllers`: 1 or 3; with 0, the brokers are combined nodes.
        `properties`: of all brokers, where None removes one; `overrides`: {broker id: properties}. `budget_mib`: None for weir's default.
        `features`: {name: level} for the format. `format_options`: more flags for it.
        `security`: the protocol of the INTERNAL (inter-broker) and CONTROLLER listeners, on which nodes are the user alice or
        CN=node. `mechanism`: INTERNAL's, PLAIN or SCRAM-SHA-*. Each broker also has a PLAINTEXT listener for clients.
        `proxies`: routes the traffic between nodes through `self.network`. `witness`: that of clients through `self.witness`.
        Without `start`, only the controllers are started; the brokers are formatted.
        `prepare`: called with the cluster when its directories are formatted, before any node starts.
        `short_sessions`: for a test that waits until a broker is fenced, or restarts one. Kafka 4 lets a broker register again
        only when its old session has expired."""
        self.test, self.version, self.directory = test, version, test.scratch / name
        self.budget_bytes, self.security, self.mechanism = (budget_mib or 256) * MIB, security, mechanism
        self.brokers, self.controllers, self.nodes = {}, {}, {}
        self.network = Network(self.nodes) if proxies else None
        self.witness = Witness() if witness else None
        self.authority = Authority(self.directory) if "SSL" in security else None
        self.identity = self.authority and self.authority.issue("node")
        self._log_dirs, self._heap, self._cleanup = log_dirs, heap, contextlib.ExitStack()
        copies = min(3, len(kinds)) or 1
        self._properties = {
            **BROKER_PROPERTIES, "offsets.topic.replication.factor": copies, "transaction.state.log.replication.factor": copies,
            "transaction.state.log.min.isr": min(2, copies), "memory.budget.bytes": budget_mib and self.budget_bytes, **(properties or {})}

        arguments = [f"--feature={key}={level}" for key, level in (features or {}).items()]
        if mechanism != "PLAIN":
            arguments += ["--add-scram", f"{mechanism}=[name={USER},password={SECRET}]"]
        session = {"broker.session.timeout.ms": SHORT_SESSION_MS if short_sessions else SESSION_MS}
        self._add_voters(controllers, kinds, dynamic_quorum, session | (controller_properties or {}), [*arguments, *format_options])
        for node_id, kind in enumerate(kinds, 1):
            if controllers:
                self.add_broker(kind, (overrides or {}).get(node_id))
            else:
                self._combine(self[node_id], (overrides or {}).get(node_id))
        if prepare:
            prepare(self)
        self.start(*self.voters)
        self.controller()
        if start:
            self.start()

    def _add_voters(self, count, kinds, dynamic_quorum, properties, format_arguments):
        # The kit's own requests need a plaintext listener.
        listeners = ["CONTROLLER"] if self.security == "PLAINTEXT" else ["CONTROLLER", "ADMIN"]
        home = self._cleanup.enter_context(jvm.metadata_home(self.directory))
        for node_id in range(101, 101 + count):
            self.controllers[node_id] = self.nodes[node_id] = Node(self, node_id, JVM, listeners, "192m")
            self[node_id].data = home / f"node-{node_id}" / "data"
        for node_id, kind in enumerate([] if count else kinds, 1):
            self.nodes[node_id] = Node(self, node_id, kind, listeners, self._heap)
        self.voters = dict(self.nodes)
        advertised = {node.id: self._advertised(node, "CONTROLLER") for node in self.voters.values()}
        if dynamic_quorum:
            self._quorum = {"controller.quorum.bootstrap.servers": ",".join(it["CONTROLLER"] for it in advertised.values())}
        else:
            self._quorum = {"controller.quorum.voters": ",".join(f"{node_id}@{it['CONTROLLER']}" for node_id, it in advertised.items())}
        for node in self.voters.values():
            node.properties = {**self._common(node, advertised[node.id]), "process.roles": "controller",
                               "controller.listener.names": ",".join(listeners), **CONTROLLER_PROPERTIES, **properties}
            node.write_properties()
        initial = {node_id: (it["CONTROLLER"], jvm.new_id()) for node_id, it in advertised.items()} if dynamic_quorum else None
        jvm.format_controllers(self.version, list(self.voters.values()), format_arguments, initial)

    def _combine(self, controller, properties):
        """Replaces a formatted controller with a node that has both roles."""
        node, own = self.add_broker(controller.kind, properties), controller.properties
        node.addresses, node.ports = controller.addresses | node.addresses, controller.ports | node.ports
        node.properties = own | node.properties | {
            **{name: f"{node.properties[name]},{own[name]}" for name in ("process.roles", "listeners", "advertised.listeners")},
            "controller.listener.names": own["controller.listener.names"], "kafka.libs": jvm.libs(self.version),
            # As for the other short-lived JVMs, the second compiler would only take CPU time.
            "kafka.controller.jvm.options": "-XX:TieredStopAtLevel=1"}
        self.voters[node.id] = node

    def _advertised(self, node, proxied):
        return node.addresses | ({proxied: f"127.0.0.1:{self.network.proxy(node.id, node.ports[proxied])}"} if self.network else {})

    def _common(self, node, advertised):
        properties = {
            "node.id": node.id, "log.dirs": node.data, **self._quorum, "controller.listener.names": "CONTROLLER",
            "listeners": ",".join(f"{name}://{address}" for name, address in node.addresses.items()),
            "advertised.listeners": ",".join(f"{name}://{address}" for name, address in advertised.items()),
            "listener.security.protocol.map": f"PLAINTEXT:PLAINTEXT,ADMIN:PLAINTEXT,INTERNAL:{self.security},CONTROLLER:{self.security}"}
        if self.identity:
            properties |= self.identity.properties() | ({"ssl.client.auth": "required"} if self.security == "SSL" else {})
        if "SASL" in self.security:
            login = f'required username="{USER}" password="{SECRET}"'
            for listener, mechanism in (("internal", self.mechanism), ("controller", "PLAIN")):
                module = f'plain.PlainLoginModule {login} user_{USER}="{SECRET}"' if mechanism == "PLAIN" else f"scram.ScramLoginModule {login}"
                properties[f"listener.name.{listener}.sasl.enabled.mechanisms"] = mechanism
                properties[f"listener.name.{listener}.{mechanism.lower()}.sasl.jaas.config"] = f"org.apache.kafka.common.security.{module};"
            properties |= {"sasl.mechanism.controller.protocol": "PLAIN", "sasl.mechanism.inter.broker.protocol": self.mechanism}
        return properties

    def add_broker(self, kind, properties=None):
        """A formatted broker with the next id. It is not started."""
        node = Node(self, len(self.brokers) + 1, kind, ["INTERNAL", "PLAINTEXT"], self._heap)
        advertised = self._advertised(node, "INTERNAL")
        if self.witness:
            advertised["PLAINTEXT"] = f"127.0.0.1:{self.witness.proxy(node, node.ports['PLAINTEXT'])}"
        node.properties = {
            **self._common(node, advertised), "process.roles": "broker", "inter.broker.listener.name": "INTERNAL",
            "log.dirs": ",".join(f"{node.data}{n or ''}" for n in range(self._log_dirs)), "http.listener": node.http,
            **self._properties, **(properties or {})}
        node.format()
        self.brokers[node.id] = self.nodes[node.id] = node
        return node

    def start(self, *ids):
        """Starts these nodes, or all that are not running, side by side, and waits for them."""
        nodes = [self[node_id] for node_id in ids] or [node for node in self.nodes.values() if not node.running]
        for node in nodes:
            node.launch()
        for node in nodes:
            node.wait_ready()

    def __getitem__(self, node_id):
        return self.nodes[node_id]

    def __enter__(self):
        return self

    def __exit__(self, _, error, trace):
        problems = [line for node in self.nodes.values() for line in node.problems(self.test.expected_errors)]
        for node in self.nodes.values():
            node.kill()
            node.sampling.close()
            if node.peak_bytes() > self.budget_bytes:
                problems.append(f"{node}: peak RssAnon {node.peak_bytes() / MIB:.1f} MiB exceeds the budget of {self.budget_bytes // MIB} MiB")
        self._cleanup.close()
        if problems:
            raise Failed("\n".join([f"{type(error).__name__}: {error}", "also:", *problems] if error else problems)).with_traceback(trace)

    @property
    def bootstrap(self):
        return ",".join(node.bootstrap for node in self.brokers.values())

    def peaks(self):
        """A sentence about weir's memory, for `test.prove`."""
        figures = ", ".join(f"{node.peak_bytes() / MIB:.1f}" for node in self.brokers.values() if node.peaks)
        return f"peak RssAnon {figures} of {self.budget_bytes // MIB} MiB"

    def isolate(self, node_id):
        """Cuts a node off from all others until `network.heal()`. Clients still reach it."""
        self.network.cut([node_id], self.nodes)

    def reachable(self):
        """The brokers whose metadata can be current: running, not paused and not cut off from all controllers."""
        return [node for node in self.brokers.values()
                if node.running and not node.paused
                and not (self.network and all(self.network.is_cut(node.id, other) for other in self.voters if other != node.id))]

    # --- requests to the active controller ---------------------------------------------------------------

    def quorum(self):
        """The active controller's description of the quorum (leader_id, high_watermark, current_voters, observers), or None."""
        for node in self.voters.values():
            # A combined node's broker may be paused, shutting down or failing beside an active controller.
            if node.id in self.brokers or node.process and not node.stopped and not node.paused:
                if node.id not in self.brokers:
                    node.lives()
                with contextlib.closing(frames.Client(node.controller_address, 10)) as client, contextlib.suppress(frames.Unanswered):
                    response = client.call(kafka("DescribeQuorum", 0), topics=[{"topic_name": "__cluster_metadata", "partitions": [{}]}])
                    if not errors_in(response):
                        return response["topics"][0]["partitions"][0]
        return None

    def controller(self):
        """Waits for an active controller and returns it."""
        return self[wait_until(self.quorum, "an active controller", 2 * WAIT, 0.1)["leader_id"]]

    def admin(self, api, **fields):
        """The active controller's response to a request of frames.APIS."""
        def ask():
            with contextlib.closing(frames.Client(self.controller().controller_address)) as client:
                response = client.call(api, **fields)
            return NOT_CONTROLLER not in errors_in(response) and response
        return wait_until(ask, f"a controller that accepts {api}")

    def _change(self, api, **fields):
        response = self.admin(api, **fields)
        equal(errors_in(response), [], f"the errors of {response}")

    def create_topic(self, assignment, config=None, name=None):
        """Creates a topic from a list of replicas for each partition, waits for its leaders, and returns its name."""
        name = name or self.test.name("t")
        self._change("CreateTopics", timeout_ms=TIMEOUT_MS, validate=False, topics=[{
            "name": name, "partitions": -1, "replication": -1, "assignments": [{"index": n, "brokers": ids} for n, ids in enumerate(assignment)],
            "configs": [{"name": key, "value": str(value)} for key, value in (config or {}).items()]}])
        self.wait_serving(name)
        return name

    def spread(self, partitions, copies=3):
        """An assignment whose leaders rotate over the brokers."""
        return [[(index + n) % len(self.brokers) + 1 for n in range(copies)] for index in range(partitions)]

    def delete_topic(self, topic):
        self._change("DeleteTopics", names=[topic], timeout_ms=TIMEOUT_MS)

    def alter(self, name, config, kind=2):
        """Sets configs of a topic or, with kind 4, of a broker ("" for all). A value of None deletes the config."""
        configs = [{"name": key, "op": int(value is None), "value": None if value is None else str(value)} for key, value in config.items()]
        self._change("IncrementalAlterConfigs", resources=[{"type": kind, "name": str(name), "configs": configs}], validate=False)

    def reassign(self, topic, index, ids, wait=True):
        partitions = [{"partition_index": index, "replicas": ids}]
        self._change(kafka("AlterPartitionReassignments", 0), timeout_ms=TIMEOUT_MS, topics=[{"name": topic, "partitions": partitions}])
        if wait:
            self.wait_partition(topic, index, lambda it: it["replicas"] == list(ids), f"the replicas {ids}")

    def elect(self, topic=None, index=0, unclean=False):
        """Runs a preferred or unclean election for one partition or all. Returns the error codes, except ELECTION_NOT_NEEDED."""
        response = self.admin(kafka("ElectLeaders", 1), election_type=int(unclean), timeout_ms=TIMEOUT_MS,
                              topic_partitions=topic and [{"topic": topic, "partitions": [index]}])
        return [code for code in errors_in(response) if code != ELECTION_NOT_NEEDED]

    def move_leader(self, topic, index, leader):
        """Makes a replica the preferred leader, and elects it once it is in sync."""
        ids = self.wait_partition(topic, index, lambda it: leader in it["isr"], f"broker {leader} in the ISR")["replicas"]
        self.reassign(topic, index, [leader, *(other for other in ids if other != leader)])
        wait_until(lambda: not self.elect(topic, index), f"the election of broker {leader}")
        return self.wait_leader(topic, index, [leader])

    # --- the brokers' view -----------------------------------------------------------------------------

    def wait_partitions(self, topics, condition, what, timeout=WAIT):
        """Waits until all reachable brokers agree on these topics (None for all) and `condition` holds for what they report.

        That is {(topic, index): partition}, where a partition has leader, epoch, replicas, isr and offline. Returns it."""
        views = {}

        def agreed():
            views.clear()
            for node in self.reachable():
                listed = node.metadata(topics)
                views[node.id] = None if not listed or any(topic["error"] for topic in listed["topics"]) else {
                    (topic["name"], it["index"]): it for topic in listed["topics"] for it in topic["partitions"]}
            first, *others = views.values() or [None]
            return first is not None and all(_states(it) == _states(first) for it in others) and condition(first) and [first]
        return wait_until(agreed, lambda: f"{what}; (leader, epoch, ISR) by broker: " + str({n: _states(it) for n, it in views.items()})[:3000],
                          timeout, 0.1)[0]

    def wait_partition(self, topic, index=0, condition=bool, what="the partition", timeout=WAIT):
        key = (topic, index)
        return self.wait_partitions([topic], lambda it: key in it and condition(it[key]), f"{what} of {topic}-{index}", timeout)[key]

    def wait_leader(self, topic, index=0, among=None):
        """Waits until a reachable broker, or one of `among`, leads the partition and serves it. Returns that Node."""
        def serving():
            ids = among or [node.id for node in self.reachable()]
            leader = self[self.wait_partition(topic, index, lambda it: it["leader"] in ids, f"a leader among {ids}")["leader"]]
            return _serves(leader, [(topic, index)]) and leader
        return wait_until(serving, f"the leader serves {topic}-{index}")

    def wait_serving(self, topic):
        """Waits until every partition of a topic has a leader that serves it."""
        def serving():
            found = self.wait_partitions([topic], lambda it: all(p["leader"] in self.brokers for p in it.values()), f"the leaders of {topic}")
            return all(_serves(node, [key for key, it in found.items() if it["leader"] == node.id]) for node in self.reachable())
        wait_until(serving, f"the leaders serve {topic}")

    def wait_isr(self, topic, index, ids, timeout=WAIT):
        return self.wait_partition(topic, index, lambda it: set(it["isr"]) == set(ids), f"the ISR {ids}", timeout)

    def wait_in_sync(self, *topics, timeout=WAIT):
        """Waits until every replica of these topics, or of all, is in the ISR."""
        return self.wait_partitions(topics or None, lambda it: all(set(p["isr"]) == set(p["replicas"]) for p in it.values()),
                                    "all replicas in sync", timeout)

    def wait_fenced(self, node_id):
        def is_fenced():
            listed = [(node.id, node.unfenced()) for node in self.reachable() if node.id != node_id]
            return all(own in ids and node_id not in ids for own, ids in listed)
        wait_until(is_fenced, f"broker {node_id} is fenced", pause=0.1)

    def compare_replicas(self, *topics, start=0):
        """Waits until the replicas of these topics, or of all, hold identical batches from `start` on. Returns the number of batches."""
        total = 0
        for (topic, index), partition in self.wait_partitions(topics or None, lambda _: True, "the replicas").items():
            logs = {}

            def identical(topic=topic, index=index, ids=partition["replicas"], logs=logs):
                logs.update({self[node_id]: replicas.stored(self[node_id].partition(topic, index)) for node_id in ids})
                return not replicas.difference(logs, start)
            wait_until(identical, lambda name=f"{topic}-{index}", logs=logs: f"identical replicas of {name}: {replicas.difference(logs, start)}",
                       pause=0.2)
            total += min(map(len, logs.values()))
        return total


def _states(view):
    return view and {key: (it["leader"], it["epoch"], sorted(it["isr"])) for key, it in view.items()}


def _serves(node, partitions):
    with contextlib.closing(frames.Client(node.bootstrap, 10)) as client, contextlib.suppress(frames.Unanswered, frames.Failure):
        return not partitions or bool(client.offsets(partitions, -2))
    return False
