"""What the data of release 0.2.0 in data/ holds beyond that of stored.py, and how a client observes it."""

import base64

from compat import stored
from weirtest import access, batches, brokers, log_dirs, logins, plugins, sharing, tiered
from weirtest.cluster import WEIR, Cluster
from weirtest.kit import equal, wait_until
from weirtest.messages import Connection
from weirtest.weir import Weir

RELEASE = "ed2e3980"
BROKER_RESOURCE = 4
# Tokens outlive the fixtures, and members outlive a test.
CENTURY_MS, SESSION_MS = 100 * 365 * 24 * stored.HOUR, stored.HOUR
PROPERTIES = {
    **stored.PROPERTIES, **tiered.QUICK, **sharing.ENABLED, "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256",
    "delegation.token.secret.key": "key", "delegation.token.max.lifetime.ms": CENTURY_MS, "delegation.token.expiry.time.ms": CENTURY_MS,
    "group.share.record.lock.duration.ms": 60_000, "group.streams.initial.rebalance.delay.ms": 0,
    **{f"group.{kind}.{name}": value for kind in ("share", "streams")
       for name, value in (("session.timeout.ms", SESSION_MS), ("max.session.timeout.ms", SESSION_MS), ("assignment.interval.ms", 0))}}
TOPOLOGY = [{"subtopology_id": "0", "source_topics": ["jobs"], "state_changelog_topics": [{"name": "app-changelog"}]}]


def serve(test, home):
    """A standalone server on `home`, which has two log directories and the store of a plug-in."""
    ports, users_port = (brokers.free_port(), brokers.free_port()), brokers.free_port()
    home.mkdir(exist_ok=True)
    store = plugins.Faulty(home / "store")
    properties = {**access.properties(ports, users_port), **PROPERTIES, **store.properties(), "log.dirs": f"{home}/a,{home}/b"}
    server = Weir(test, f"{home.name}-server", home / "a", properties, ports=ports)
    server.users, server.home = f"127.0.0.1:{users_port}", home
    return server


def write_share_group(server, client):
    """Offsets 0 to 2 and 5 of `jobs` are settled, 3 and 4 were released once, and 6 to 9 were never acknowledged."""
    sharing.start_at(client, "workers", "jobs", {0: 0})
    wait_until(lambda: not client.ask("ShareGroupHeartbeat", group_id="workers", member_id="w", subscribed_topic_names=["jobs"])["error_code"],
               "a member of the share group")
    session = sharing.Session(server.bootstrap, "workers", "w", client.topics()["jobs"][0])
    session.take()
    kinds = [sharing.ACCEPT, sharing.REJECT, sharing.ACCEPT, sharing.RELEASE, sharing.RELEASE, sharing.ACCEPT]
    equal(session.acknowledge({0: [(0, 5, kinds)]}), {0: 0}, "the acknowledgements")
    return session


def write(server):
    """Fills a new server. Returns what its clients know, and a share session that must stay open until the server ends."""
    client = Connection(server.bootstrap)
    producer = stored.write(client)
    tiered.tiered_topic(client, "tiered", config={"segment.ms": stored.HOUR})
    tiered.produce_all(client, "tiered", 0, [batches.build([b"event-%d" % n] * 3, stored.TIME + n * stored.HOUR) for n in range(12)])
    wait_until(lambda: len(local_segments(server)) == 1, "the offloading")

    equal(client.create_topic("jobs", 2), 0, "jobs")
    tiered.produce_all(client, "jobs", 0, [batches.build([b"job"] * 10, stored.TIME)])
    session, member = write_share_group(server, client), sharing.StreamsMember("app", "thread", TOPOLOGY)
    wait_until(lambda: member.beat(client) and len(member.tasks()) == 2, "the tasks of the streams member")
    member.beat(client)

    owner = Connection(server.users)
    owner.socket = access.log_in(server, "alice").socket
    token = owner.ask("CreateDelegationToken", max_lifetime_ms=-1)

    equal(client.create_topic("moving", 1, {"segment.ms": stored.HOUR}), 0, "moving")
    tiered.produce_all(client, "moving", 0, [batches.build([bytes(300_000)], stored.TIME + n * stored.HOUR) for n in range(12)])
    equal(client.alter("", {log_dirs.THROTTLE: 30_000}, BROKER_RESOURCE)[0], 0, "the throttle")
    (target,) = {server.home / "a", server.home / "b"} - {log_dirs.places(server)["moving", 0]}
    equal(log_dirs.alter(server, target, "moving"), 0, "the move")
    wait_until(lambda: any(it.stat().st_size for it in target.glob("moving-0.*/copy/*.log")), "the first bytes of the copy")
    equal(client.alter("", {log_dirs.THROTTLE: 1}, BROKER_RESOURCE)[0], 0, "halting the move")
    return {"producer": producer, "token": [token["token_id"], base64.b64encode(token["hmac"]).decode()], "streams epoch": member.epoch}, session


def local_segments(server):
    return sorted(it.name for it in server.home.glob("[ab]/tiered-0/*.log"))


def loaded(ask, what):
    """The one group of a response, once its coordinator has loaded."""
    def group():
        (it,) = ask()["groups"]
        return not it["error_code"] and not any(p["error_code"] for topic in it.get("topics", ()) for p in topic["partitions"]) and it
    return wait_until(group, what)


def observe(server, known):
    """{what: value} of everything that is stored."""
    client = Connection(server.bootstrap)
    state = stored.observe(client)
    share = loaded(lambda: client.ask("ShareGroupDescribe", group_ids=["workers"]), "the share group")
    state["share members"] = [[it["member_id"], it["subscribed_topic_names"]] for it in share["members"]]
    topics = [{"topic_name": "jobs", "partitions": [0]}]
    offsets = loaded(lambda: client.ask("DescribeShareGroupOffsets", groups=[{"group_id": "workers", "topics": topics}]), "the share offsets")
    state["share start offset"] = offsets["topics"][0]["partitions"][0]["start_offset"]
    streams = loaded(lambda: client.ask("StreamsGroupDescribe", group_ids=["app"]), "the streams group")
    state["streams members"] = [[it["member_id"], it["member_epoch"], it["assignment"]["active_tasks"]] for it in streams["members"]]
    state["topology"] = [[it["subtopology_id"], it["source_topics"]] for it in streams["topology"]["subtopologies"]]
    state["token login"] = logins.token_login(Connection(server.users), *known["token"])
    state["local segments of tiered"] = local_segments(server)
    state["moves"] = {topic: path.name for (topic, _), path in log_dirs.places(server, future=True).items()}
    return state


def resume(server, known):
    """Continues the deliveries, the streams member and the move."""
    client = Connection(server.bootstrap)
    delivered = sharing.acquired(sharing.Session(server.bootstrap, "workers", "next", client.topics()["jobs"][0]).take())
    equal(sorted(offset for _, offset in delivered), [3, 4, 6, 7, 8, 9], "the records that were not settled")
    equal([delivered[0, offset] for offset in (3, 4)], [2, 2], "the delivery counts of the released records")

    member = sharing.StreamsMember("app", "thread", TOPOLOGY)
    member.epoch, member.owned["active_tasks"] = known["streams epoch"], [{"subtopology_id": "0", "partitions": [0, 1]}]
    equal((member.beat(client)["error_code"], len(member.tasks())), (0, 2), "the streams member's heartbeat and tasks")

    target = log_dirs.places(server, future=True)["moving", 0]
    equal(client.alter("", {log_dirs.THROTTLE: 1 << 30}, BROKER_RESOURCE)[0], 0, "raising the throttle")
    wait_until(lambda: log_dirs.places(server)["moving", 0] == target, "the end of the move")
    equal(stored.partition_state(client, "moving", 0), known["state"]["moving-0"], "the moved records")


def combined_on(test, recorded=None):
    """Two combined nodes with Kafka 4.4.0's controller, on copies of the directories in `recorded`."""
    return Cluster(test, [WEIR, WEIR], controllers=0, properties=stored.PROPERTIES, budget_mib=64,
                   controller_properties={"broker.session.timeout.ms": 9000}, prepare=lambda cluster: stored.restore(cluster, recorded))


def write_combined(cluster):
    cluster.create_topic([[1, 2]], {"min.insync.replicas": 1}, "replicated")
    cluster.wait_serving("replicated")
    client = cluster[1].wire()
    tiered.produce_all(client, "replicated", 0, [batches.build([b"order-%d" % n], stored.TIME + n) for n in range(10)])
    wait_until(lambda: client.find_coordinator("billing") == 0, "the coordinator")
    wait_until(lambda: any(node.wire().commit("billing", "replicated", 0, 3) == 0 for node in cluster.brokers.values()), "a commit")
