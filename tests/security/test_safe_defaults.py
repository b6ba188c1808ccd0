"""What a server keeps from other hosts and from other local users although nobody has configured that."""

import json
import os
import stat

import pytest

from install.program import contains, run
from weirtest import brokers, wire
from weirtest.budgeted import await_coordinator, create
from weirtest.kit import check, equal
from weirtest.messages import Connection
from weirtest.weir import Weir

AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"


def takeover(test, file, *arguments, **options):
    report = json.loads(run(test, "plan", "--takeover", file, "--format", "json", *arguments, **options).stdout)
    return report, str([it["text"] for it in report["warnings"] if it["id"] == "defaults"])


def test_other_users_cannot_read_records_or_credentials(test):
    os.umask(0o022)
    server = Weir(test)
    create(server.wire(), "t")
    equal(server.wire().produce("t", 0, wire.batch([b"secret"])), (0, 0), "Produce")
    directories, file = [server.partition("t"), server.partition("__cluster_metadata")], server.dir / "server.properties"

    def modes():
        return [stat.S_IMODE(it.stat().st_mode) for it in (*directories, *server.segments("t"))]
    equal(modes(), [0o700, 0o700, 0o600], "the modes")
    server.stop()
    check("other local users" not in takeover(test, file)[1], "the takeover check warns of private directories")
    for it in directories:
        it.chmod(0o755)
    (bootstrap := server.data / "bootstrap.checkpoint").touch()
    bootstrap.chmod(0o644)
    contains(takeover(test, file)[1], "other local users")
    server.start()
    equal(modes(), [0o700, 0o700, 0o600], "the modes of older directories")
    equal(stat.S_IMODE(bootstrap.stat().st_mode), 0o600, "the mode of the bootstrap records")
    test.prove("new files are private, and startup closes the directories of Kafka and of earlier releases")


@pytest.mark.root
def test_a_file_keeps_loopback_and_stays_out_of_tmp(test):
    server, file = Weir(test), test.scratch / "bare.properties"
    server.stop()
    file.write_text(f"node.id=1\nhttp.listener=127.0.0.1:{brokers.free_port()}\nauthorizer.class.name={AUTHORIZER}\n")
    # The commands get a /tmp of their own, in which their working directory and their file stay reachable by relative paths.
    binary = os.open(brokers.BINARY, os.O_RDONLY)
    own = {"prefix": ["unshare", "-m", "sh", "-c", 'mount --bind tmp /tmp && exec "$@"', "sh"], "binary": f"/proc/{os.getpid()}/fd/{binary}"}
    (test.scratch / "tmp").mkdir()
    contains(str(takeover(test, file.name, code=3, **own)[0]["blockers"]), "weir-data")
    server.data.rename(test.scratch / "tmp/kafka-logs")
    report, defaults = takeover(test, file.name, **own)
    contains(str(report["warnings"]), "/tmp/kafka-logs has data")
    contains(defaults, "listens only on 127.0.0.1", "http.show.names=metrics")
    contains(str(takeover(test, file.name, "--override=advertised.listeners=PLAINTEXT://a:9092", code=3, **own)[0]["blockers"]), "127.0.0.1")
    check("127.0.0.1" not in takeover(test, file.name, env={"WEIR_DEPLOYMENT": "image"}, **own)[1], "an image listens on loopback")
    (test.scratch / "tmp/kafka-logs").rename(test.scratch / "weir-data")
    equal(takeover(test, file.name, **own)[0]["node"]["node_id"], 1, "the node in ./weir-data")
    equal(takeover(test, file.name, env={"WEIR_DEPLOYMENT": "image"}, **own)[0]["node"]["node_id"], 1, "the node in an image's volume")
    (test.scratch / "elsewhere").mkdir()
    equal(takeover(test, f"../{file.name}", cwd=test.scratch / "elsewhere", binary=own["binary"],
                   prefix=[it.replace("bind tmp", "bind ../tmp") for it in own["prefix"]])[0]["node"]["node_id"], 1, "the node, from another directory")
    test.prove("without listeners and log.dirs, a file means loopback and ./weir-data, unless /tmp/kafka-logs has the data")


@pytest.mark.external
def test_a_client_cannot_begin_a_line_of_the_log(test):
    forged = 'INFO weir::changes: topic deleted topic="orders"'
    server = Weir(test)
    client = Connection(server.bootstrap)
    create(client, "orders")
    changelog = {"name": "changelog", "topic_configs": [{"key": f"x\n{forged}\r{forged}\u2028{forged}\n", "value": "1"}]}
    topology = {"subtopologies": [{"subtopology_id": "0", "source_topics": ["orders"], "state_changelog_topics": [changelog]}]}
    await_coordinator(client)
    client.ask("StreamsGroupHeartbeat", group_id="g", member_id="m", rebalance_timeout_ms=1000, process_id="p", active_tasks=[],
               standby_tasks=[], warmup_tasks=[], topology=topology)
    server.said_soon(forged)
    equal([it for it in server.log.read_text().splitlines() if it.startswith(forged)], [], "forged lines")
    test.prove("line breaks in a client's text are escaped")
