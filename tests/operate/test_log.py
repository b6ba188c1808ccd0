"""What an operator finds in the log and in the metrics: the version, every administrative change, and the brokers' own writes."""

import json
import os
import urllib.request

from weirtest import access, brokers, wire
from weirtest.kit import check, equal, wait_until
from weirtest.weir import Weir

CANARY = "canary-secret"
ALICE = 'by="User:alice" from=127.0.0.1'
TOPIC, BROKER = 2, 4


def audited(server, *words):
    return [line for line in server.log.read_text().splitlines() if "weir::changes" in line and all(word in line for word in words)]


def test_every_change_is_logged_with_its_principal(test):
    ports, port = (brokers.free_port(), brokers.free_port()), brokers.free_port()
    server = Weir(test, ports=ports, overrides=access.properties(ports, port) | {"super.users": "User:ANONYMOUS;User:alice"})
    server.users = f"127.0.0.1:{port}"
    alice, topics = access.log_in(server, "alice"), [f"orders{n:02}" for n in range(40)]
    made = [{"name": name, "partitions": 1, "replication": 1, "assignments": [], "configs": []} for name in [*topics, "kept"]]
    alice.call("CreateTopics", topics=made, timeout_ms=60_000, validate=False)
    client = server.wire()
    wait_until(lambda: client.find_coordinator("g\nforged") == 0 and client.commit("g\nforged", "kept", 0, 0) == 0, "a commit")
    equal(client.produce("kept", 0, wire.batch([b"record"])), (0, 0), "an append")
    # Only the second request deletes anything.
    equal([client.delete_records("kept", 0, offset) for offset in (0, 1, 1, 0)], [(0, 0), (0, 1), (0, 1), (0, 1)], "DeleteRecords")
    equal(client.alter("1", {"listener.name.users.ssl.key.password": CANARY, "plugin.token": CANARY}, BROKER)[0], 0, "the secret configs")
    acl = ["--allow-principal", "User:bob", "--operation", "Read", "--topic", "kept"]
    for command in (["topic", "--delete", "--topic", ",".join(topics)],
                    ["topic", "--alter", "--topic", "kept", "--partitions", "2"],
                    ["config", "--alter", "--topic", "kept", "--add-config", "retention.ms=5000"],
                    ["config", "--alter", "--topic", "kept", "--add-config", "retention.ms=6000"],
                    ["config", "--alter", "--topic", "kept", "--delete-config", "retention.ms"],
                    ["acl", "--add", *acl], ["acl", "--remove", "--force", *acl],
                    ["quota", "--alter", "--client", "slow", "--add-config", "producer_byte_rate=1024"],
                    ["group", "--delete", "--group", "g\nforged"]):
        access.weir(test, server, *command, user="alice")
    for name in topics:
        equal([len(audited(server, f'topic {verb} topic="{name}"', ALICE)) for verb in ("created", "deleted")], [1, 1], f"the lines about {name}")
    rule = 'resource_type="TOPIC" name="kept" pattern="LITERAL" principal="User:bob" host="*" operation="READ" permission="ALLOW"'
    for words in (['partitions added to topic topic="kept" partitions=2', ALICE],
                  ["config set", 'name="kept" config="retention.ms" old="5000" new="6000"', ALICE],
                  ["config deleted", 'name="kept" config="retention.ms" old="6000"', ALICE],
                  ["config set", 'ssl.key.password" new="[hidden]" by="User:ANONYMOUS"'],
                  [f"ACL created {rule}", ALICE], [f"ACL deleted {rule}", ALICE],
                  ['quota set entity="client-id=slow" quota="producer_byte_rate" new=1024', ALICE],
                  ['records deleted topic="kept" partition=0 before_offset=1 by="User:ANONYMOUS"'], ["records deleted"],
                  ['group deleted group="g\\nforged"', ALICE]):
        equal(len(audited(server, *words)), 1, f"the lines with {words} in\n{server.tail(20)}")
    check(CANARY not in server.log.read_text(), "a secret is in the log")
    test.prove("40 deleted topics, and each change of a config, an ACL, a quota and a group are logged with the principal, without secrets")


def test_the_log_and_the_status_name_the_version_and_the_free_space(test):
    server = Weir(test)

    def load(path):
        with urllib.request.urlopen(f"http://{server.http}{path}", timeout=60) as page:
            return json.load(page)
    version = access.run(test, "--version").split()[1]
    server.said_soon("started")
    lines = server.log.read_text().splitlines()
    check(f'starting weir version="{version}"' in lines[0] and all(" INFO " in it or " WARN " in it for it in lines), lines)
    equal(load("/health")["version"], version, "the version in /health")
    [disk], actual = load("/status/disks")["log_dirs"]["rows"], os.statvfs(server.data)
    equal((disk["path"], disk["capacity_bytes"]), (str(server.data), actual.f_blocks * actual.f_frsize), "the log directory")
    check(0 < disk["free_bytes"] < disk["capacity_bytes"], disk)
    test.prove("the log starts with the version and has one line for each event; the status has the version and the free space")


def test_commits_count_as_messages_of_the_offsets_topic(test):
    server = Weir(test)
    client = server.wire()
    equal(client.create_topic("t"), 0, "CreateTopics")
    wait_until(lambda: client.find_coordinator("g") == 0 and client.commit("g", "t", 0, 0) == 0, "a commit")
    name = "kafka_server_brokertopicmetrics_messagesin_total"
    series = name, name + '{topic="__consumer_offsets"}'
    before = server.metrics()
    equal([client.commit("g", "t", 0, offset) for offset in range(1, 21)], [0] * 20, "the commits")
    after = server.metrics()
    equal([float(after[it]) - float(before[it]) for it in series], [20, 20], "the growth of the total and of the topic's series")
    test.prove("20 commits are 20 messages")
