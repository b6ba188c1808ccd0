"""Seeded scenarios run with Kafka's Java clients against weir and against Kafka 4.4.0, and what the applications got is compared.

A scenario yields named outcomes. They must be equal, except that weir may be below an `AtMost`."""

import functools
import random
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from weirtest import brokers, jvm
from weirtest.cluster import JVM, WEIR, Cluster
from weirtest.java_clients import ClientHost, Clients
from weirtest.kit import check, wait_until
from weirtest.messages import Connection
from weirtest.sharing import EARLIEST, ENABLED, GROUP_RESOURCE
from weirtest.weir import Weir

pytestmark = pytest.mark.jvm
PROPERTIES = {
    "auto.create.topics.enable": "false", "group.share.record.lock.duration.ms": 60_000, "offsets.topic.num.partitions": 2,
    "share.coordinator.state.topic.num.partitions": 2, "share.coordinator.state.topic.replication.factor": 1,
    "share.coordinator.state.topic.min.isr": 1,
    **{f"group.{kind}.{name}heartbeat.interval.ms": 500 for kind in ("consumer", "share", "streams") for name in ("", "min.")}}
FRESH_METADATA = {"metadata.max.age.ms": 1000}


class AtMost(int):
    """A cost that depends on free choices of the broker."""


class Stage:
    """One scenario on one kind of broker. Its topics and its group are named after it."""

    def __init__(self, test, host, servers, name):
        self.name, self.full, self.chance = name, test.full, random.Random(f"{test.seed} {name}")
        self.cluster = servers if isinstance(servers, Cluster) else None
        self.clients, self.addresses = Clients(host, servers.bootstrap), servers.bootstrap.split(",")
        self.scratch = test.scratch / f"state-{self.addresses[0].split(':')[1]}"
        self.admin = self.clients.open("admin")
        self.producer = self.clients.open("producer", {"batch.size": 4096, "linger.ms": 1000, **FRESH_METADATA})
        self.partitions, self.written = 0, 0

    def topics(self):
        """Partition counts by name, as the first broker knows them."""
        listed = Connection(self.addresses[0]).ask("Metadata", topics=None)["topics"]
        return {it["name"]: len(it["partitions"]) for it in listed if it["name"].startswith(self.name)}

    def wait_serving(self, counts):
        """An idempotent producer can get stuck on a partition whose leader refuses only its first request."""
        def is_served(topic, index):
            return any(client.offset_for(topic, index, -1)[0] == 0 for client in clients)
        clients = [Connection(it) for it in self.addresses]
        wait_until(lambda: all(is_served(topic, index) for topic, count in counts.items() for index in range(count)), "the leaders")

    def create(self, partitions):
        """The scenario's main topic. In a cluster, broker 1 leads it and broker 2 follows."""
        self.partitions = partitions
        if self.cluster:
            self.cluster.create_topic([[1, 2]] * partitions, name=self.name)
        else:
            self.create_others({self.name: partitions})

    def create_others(self, counts):
        self.admin("create", partitions=counts)
        self.wait_serving(counts)

    def configure(self, config):
        def is_known(address):
            asked = [{"resource_type": GROUP_RESOURCE, "resource_name": self.name, "configuration_keys": list(config)}]
            return {it["name"]: it["value"] for it in Connection(address).ask("DescribeConfigs", resources=asked)["results"][0]["configs"]} == config
        self.admin("configure", topics=[self.name], config=config)
        wait_until(lambda: all(map(is_known, self.addresses)), "the group's configs")

    def add_partitions(self):
        self.partitions += self.chance.randint(1, 2)
        self.admin("grow", partitions={self.name: self.partitions})
        self.wait_serving({self.name: self.partitions})

    def reassign(self):
        """Moves a partition to one broker, whether or not that leads it. A standalone server has nowhere to move it."""
        index, broker = self.chance.randrange(self.partitions), self.chance.randint(1, 2)
        if self.cluster:
            self.cluster.reassign(self.name, index, [broker])
            self.cluster.wait_leader(self.name, index, [broker])

    def send(self, records):
        self.producer("send", records=[dict(zip(("topic", "partition", "key", "value"), it)) for it in records])

    def write(self, count):
        """Numbered records to each partition of the main topic."""
        first, self.written = self.written, self.written + count
        self.send((self.name, index, None, str(number)) for index in range(self.partitions) for number in range(first, self.written))


class Group:
    """The members of a consumer group or share group, which commit after each poll."""

    def __init__(self, stage, kind, config):
        self.stage, self.kind, self.members = stage, kind, []
        self.config = {"group.id": stage.name, "fetch.max.wait.ms": 100, **FRESH_METADATA, **config}
        self.deliveries, self.errors, self.released, self.markers, self.last_marker = Counter(), [], set(), set(), 0

    def join(self):
        self.members.append(self.stage.clients.open(self.kind, self.config, topics=[self.stage.name]))

    def leave(self):
        self.members.pop(0)("close")

    def verdict(self, partition, key, value, count):
        if key is None and self.kind == "share" and int(value) % 97 == 0 and count == 1:
            self.released.add((partition, value))
            return "RELEASE"
        self.released.discard((partition, value))
        return "REJECT" if key is None and int(value) % 89 == 0 else "ACCEPT"

    def commit(self, member, records):
        self.markers |= {(partition, value) for partition, key, value, _ in records if key}
        self.deliveries.update((partition, int(value), count) for partition, key, value, count in records if not key)
        if records:
            self.errors += member("commit", types=[self.verdict(*it) for it in records])

    def poll(self):
        """Returns whether any member got a numbered record."""
        before = self.deliveries.total()
        for member in self.members:
            self.commit(member, member("poll"))
        return self.deliveries.total() > before

    def drain(self):
        """Polls until a marker has arrived from the end of each partition, so that lost records cost no timeout. Markers are repeated,
        because a group may start after them. Returns how often each record has arrived with which delivery count, and failed commits.

        The repeated markers are consumed too. A member would otherwise fetch one ahead, and acknowledge it to a leader that has since moved."""
        marked_at, sent = 0, {index: [] for index in range(self.stage.partitions)}

        def is_drained():
            nonlocal marked_at
            if time.monotonic() > marked_at + 0.5:
                self.last_marker += 1
                unmarked = [index for index, markers in sent.items() if self.markers.isdisjoint(markers)]
                self.stage.send((self.stage.name, index, "marker", str(self.last_marker)) for index in unmarked)
                for index in unmarked:
                    sent[index].append((index, str(self.last_marker)))
                marked_at = time.monotonic()
            has_all_markers = all(markers[-1] in self.markers for markers in sent.values())
            return not self.poll() and has_all_markers and not self.released
        wait_until(is_drained, lambda: f"the end of each partition, and the released records {self.released}", pause=0)
        outcome, self.deliveries, self.errors = self.deliveries + Counter(self.errors), Counter(), []
        return outcome

    def owners(self):
        """Waits for an even assignment of all partitions, and returns each partition's member."""
        def is_even():
            self.poll()
            shares = {it.name: it("assignment") for it in self.members}
            sizes, owners = list(map(len, shares.values())), {index: name for name, share in shares.items() for index in share}
            return sum(sizes) == len(owners) == self.stage.partitions and max(sizes) - min(sizes) <= 1 and owners
        return wait_until(is_even, "an even assignment", pause=0)


def shuffled(stage, *events):
    """Each event once, or three times in the long form."""
    return stage.chance.sample(events * (3 if stage.full else 1), len(events) * (3 if stage.full else 1))


def consumers(protocol, stage):
    stage.create(stage.chance.randint(4, 7))
    stage.write(stage.chance.randint(500, 1500))
    classic = {"heartbeat.interval.ms": 300} if protocol == "classic" else {}
    group = Group(stage, "consumer", {"group.protocol": protocol, "enable.auto.commit": False, "auto.offset.reset": "earliest", **classic})
    group.join()
    group.join()
    owners = group.owners()
    yield "the backlog", group.drain()
    for event in shuffled(stage, "added partitions", "a reassignment", "a restart", "a replaced member"):
        if event == "a restart":
            group.leave()
            group.leave()
        elif event == "a replaced member":
            group.leave()
        else:
            (stage.reassign if event == "a reassignment" else stage.add_partitions)()
        stage.write(stage.chance.randint(1, 600))
        if event == "a replaced member":
            group.owners()
        while len(group.members) < 2:
            group.join()
        before, owners = owners, group.owners()
        if event == "a reassignment" or (protocol == "consumer" and event == "added partitions"):
            yield f"partitions that move after {event}", AtMost(sum(owners[index] != name for index, name in before.items()))
        yield f"records after {event}", group.drain()


def share_group(stage):
    return Group(stage, "share", {"share.acknowledgement.mode": "explicit"})


def share_backlog(stage):
    """All partitions have the same leader, so one session must serve them in turn."""
    stage.create(stage.chance.choice([4, 6]))
    stage.write(6000)
    stage.configure(EARLIEST)
    group = share_group(stage)
    group.join()
    # The member may be assigned some partitions before others, so only those of the second quarter count.
    served = []
    for quarter in (1, 2):
        wait_until(lambda it=quarter: group.poll() and group.deliveries.total() >= it * stage.partitions * stage.written // 4, "records", pause=0)
        served.append(Counter(partition for partition, _, _ in group.deliveries))
    yield "starved partitions", AtMost(stage.partitions - len(served[1] - served[0]))
    yield "the backlog", group.drain()
    group.leave()


def share_queue(stage):
    """The group has the default share.auto.offset.reset=latest."""
    stage.create(stage.chance.randint(1, 3))
    stage.write(50)
    group = share_group(stage)
    group.join()
    yield "records from before the group", group.drain()
    for event in shuffled(stage, "partitions added while running", "partitions added while stopped", "a reassignment", "a restart"):
        if event in ("partitions added while stopped", "a restart"):
            group.leave()
        if event != "a restart":
            (stage.reassign if event == "a reassignment" else stage.add_partitions)()
        stage.write(stage.chance.randint(100, 300))
        if not group.members:
            group.join()
        yield f"records after {event}", group.drain()
    group.leave()


def share_locks(stage):
    """The leader stays, and loses its follower while a member is working on records."""
    stage.create(1)
    stage.write(stage.chance.randint(10, 200))
    stage.configure(EARLIEST)
    group = share_group(stage)
    group.join()
    held = wait_until(lambda: group.members[0]("poll"), "records", pause=0)
    if stage.cluster:
        stage.cluster.reassign(stage.name, 0, [1])
    other = share_group(stage)
    other.join()
    yield "records of another member", other.drain()
    other.leave()
    group.commit(group.members[0], held)
    yield "records", group.drain()
    group.leave()


class Application:
    """The instances of a Streams application, by number. Each has one thread and keeps its state directory."""

    def __init__(self, stage, topics, pipelines, persistent):
        self.stage, self.topology, self.instances = stage, {"topics": topics, "pipelines": pipelines, "persistent": persistent}, {}
        stage.create_others({f"{stage.name}-out": 3})
        self.output = stage.clients.open("consumer", {"group.id": f"{stage.name}-reader", "auto.offset.reset": "earliest", "fetch.max.wait.ms": 100},
                                         topics=[f"{stage.name}-out"])

    def start(self, *numbers):
        for number in numbers:
            self.instances[number] = self.stage.clients.open("streams", {
                "application.id": self.stage.name, "group.protocol": "streams", "state.dir": str(self.stage.scratch / str(number)),
                "statestore.cache.max.bytes": 0, "commit.interval.ms": 500, "producer.linger.ms": 5, "consumer.fetch.max.wait.ms": 100,
                **FRESH_METADATA}, **self.topology)
        for number in numbers:
            self.instances[number]("start")

    def stop(self, *numbers):
        """All at once, so that none takes over another's tasks."""
        for number in numbers:
            self.instances[number]("stop")
        for number in numbers:
            self.instances.pop(number)("close")

    def tasks(self, count=None):
        """Waits until the instances run what a stable group has assigned. Returns the active and the standby tasks with their instances."""
        def is_stable():
            running = {number: it("status") for number, it in self.instances.items()}
            described = [Connection(it).ask("StreamsGroupDescribe", group_ids=[self.stage.name])["groups"][0] for it in self.stage.addresses]
            members = [member for it in described if it["group_state"] == "Stable" for member in it["members"]]
            assigned = sorted([sorted(f"{it['subtopology_id']}_{index}" for it in member["assignment"][role] for index in it["partitions"])
                               for role in ("active_tasks", "standby_tasks")] for member in members)
            tasks = [{(task, number) for number, it in running.items() for task in it[role]} for role in ("active", "standby")]
            is_running = all(it["state"] == "RUNNING" for it in running.values()) and count in (None, len(tasks[0]))
            return is_running and assigned == sorted([sorted(it["active"]), sorted(it["standby"])] for it in running.values()) and tasks
        return wait_until(is_stable, lambda: f"a stable application, not {[it('status') for it in self.instances.values()]}", pause=0.2)

    def process(self, counts):
        """Writes to each partition of these topics, and returns how often each result has arrived."""
        records = [(topic, index, f"key-{index}", f"value-{self.stage.chance.randrange(5)}")
                   for topic, count in counts.items() for index in range(count) for _ in range(self.stage.chance.randint(1, 9))]
        self.stage.send(records)
        results = Counter()

        def is_complete():
            for instance in self.instances.values():
                instance("status")
            results.update((partition, key, value) for partition, key, value, _ in self.output("poll"))
            return results.total() >= len(records)
        wait_until(is_complete, lambda: f"{len(records)} results; {results.total()} have arrived", pause=0)
        return results


def streams_topology(size, stage):
    """`size` subtopologies, numbered so that a join's inputs come both before and after it."""
    counts, pipelines, left = {}, [], size
    fixed = stage.chance.choice([0, 0, 2])
    while left:
        source, table = f"{stage.name}-source-{left}", f"{stage.name}-table-{left}"
        joins, rekeys = left >= 3, 4 <= left < size and stage.chance.random() < 0.2
        counts |= dict(zip((source, table)[:1 + joins], stage.chance.choice([(2, 1), (3, 1)] + [(1, 2)] * (left < size))))
        pipelines.append({"source": source, "table": table if joins else None, "rekeysTable": rekeys, "partitions": fixed * rekeys})
        left -= 1 + 2 * joins + rekeys
    stage.create_others(counts)
    source, table, *topics = counts
    stage.chance.shuffle(topics)
    # Kafka visits subtopology 11 before 1, which changes the partition counts that follow the first join.
    topics.insert(1, source)
    topics.insert(11, table)
    application = Application(stage, topics, pipelines, persistent=False)
    application.start(0)
    active = Counter(task for task, _ in application.tasks()[0])
    check(len({task.split("_")[0] for task in active}) == size, f"{size} subtopologies in {active}")
    yield "partition counts", Counter(stage.topics())
    yield "tasks", active
    yield "results", application.process({it["source"]: counts[it["source"]] for it in pipelines})
    application.stop(0)


def streams_restarts(standbys, stage):
    """The instances have RocksDB stores. They first join one by one, so the assignment is not that of a first startup."""
    numbers = range(3 if standbys or stage.full else 2)
    stage.create(len(numbers) * stage.chance.randint(2, 3))
    stage.configure({"streams.num.standby.replicas": str(standbys), "streams.initial.rebalance.delay.ms": "0"})
    application, stored = Application(stage, [stage.name], [{"source": stage.name}], persistent=True), set()
    for number in numbers:
        application.start(number)
        active, standby = application.tasks(stage.partitions)
    yield "results", application.process({stage.name: stage.partitions})
    stage.configure({"streams.initial.rebalance.delay.ms": "5000"})
    for event in ["a restart", *shuffled(stage, "a restart of one instance", "an added instance")[:6 if stage.full else 1]]:
        stored |= active | standby
        before, last = active, stage.chance.choice(numbers)
        if event == "a restart":
            application.stop(*numbers)
            application.start(*numbers)
        elif event == "a restart of one instance":
            application.stop(last)
            active, standby = application.tasks(stage.partitions)
            yield "tasks that move between the other instances", AtMost(sum(number != last for _, number in before - active))
            stored, before = stored | active | standby, active
            application.start(last)
        else:
            application.start(len(numbers))
            numbers = range(len(numbers) + 1)
        active, standby = application.tasks(stage.partitions)
        # After a restart, a task can go to its standby's instance, which is as current.
        yield f"active tasks that move after {event}", AtMost(len(active - (stored if event == "a restart" and standbys else before)))
        yield f"standby tasks after {event}", len(standby)
        yield f"results after {event}", application.process({stage.name: stage.partitions})
    application.stop(*numbers)


SCENARIOS = {
    "consumer-classic": functools.partial(consumers, "classic"),
    "consumer-modern": functools.partial(consumers, "consumer"),
    "share-backlog": share_backlog,
    "share-queue": share_queue,
    "share-locks": share_locks,
    "streams-restarts": functools.partial(streams_restarts, 0),
    "streams-50": functools.partial(streams_topology, 50)}
LONG_SCENARIOS = {
    "streams-standbys": functools.partial(streams_restarts, 1),
    **{f"streams-{size}": functools.partial(streams_topology, size) for size in (12, 13, 24, 25, 48)}}


def play(test, host, servers, name, scenario):
    """The scenario's outcomes, and the error that ended it, if any."""
    outcomes = []
    try:
        stage = Stage(test, host, servers, name)
        for outcome in scenario(stage):
            outcomes.append(outcome)  # noqa: PERF402 - those before an error are kept
    except Exception as error:  # noqa: BLE001 - reported with the differences
        return outcomes, repr(error)
    return outcomes, None


def summary(outcome):
    return outcome.total() if isinstance(outcome, Counter) else outcome


def difference(weir, kafka):
    if isinstance(kafka, Counter):
        return weir != kafka and "; ".join(f"only on {name} ({it.total()}): {list(it.items())[:4]}"
                                           for name, it in (("weir", weir - kafka), ("Kafka", kafka - weir)) if it)
    return (weir > kafka if isinstance(kafka, AtMost) else weir != kafka) and f"{weir} on weir, {kafka} on Kafka"


def compare(test, host, weir, kafka):
    scenarios = SCENARIOS | (LONG_SCENARIOS if test.full else {})
    host.wait_ready()
    with ThreadPoolExecutor(2 * len(SCENARIOS)) as threads:
        runs = {name: [threads.submit(play, test, host, it, name, scenario) for it in (weir, kafka)] for name, scenario in scenarios.items()}
    problems, count = [], 0
    for name, (ours, theirs) in runs.items():
        (ours, our_error), (theirs, their_error) = ours.result(), theirs.result()
        problems += [f"{name}, {what}: {found}" for (what, one), (_, other) in zip(ours, theirs) if (found := difference(one, other))]
        problems += [f"{name} failed on {broker}: {error}" for broker, error in (("weir", our_error), ("Kafka", their_error)) if error]
        print(name, [(what, summary(one), summary(other)) for (what, one), (_, other) in zip(ours, theirs)])
        count += len(theirs)
    check(not problems, "\n".join(problems))
    test.prove(f"seed {test.seed}: {count} outcomes of {len(scenarios)} scenarios are Kafka's")


@pytest.mark.full
@pytest.mark.seconds(70)
def test_applications_get_the_same_from_a_cluster(test):
    host = ClientHost(test)
    # On a busy machine, a short session would fence brokers.
    options = {"properties": PROPERTIES, "controller_properties": {"broker.session.timeout.ms": 60_000}, "start": False}
    with Cluster(test, [WEIR] * 2, name="weir", **options) as weir, Cluster(test, [JVM] * 2, name="kafka", heap="384m", **options) as kafka:
        kafka.start()
        weir.start()
        compare(test, host, weir, kafka)


@pytest.mark.full
@pytest.mark.seconds(120)
def test_applications_get_the_same_from_a_standalone_server(test):
    host = ClientHost(test)
    kafka = brokers.Broker("kafka-4.4.0", test.scratch / "kafka", PROPERTIES, heap="512m", java_options=jvm.quick("4.4.0"))
    compare(test, host, Weir(test, overrides=ENABLED | PROPERTIES, budget="256MiB"), kafka)
