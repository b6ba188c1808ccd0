"""Lists what programs can rely on in WEIR_BIN, one fact per line: flags, exit codes, JSON fields, properties, routes, metrics."""

import json
import re
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from compat import format2, stored
from weirtest import batches, tiered
from weirtest.brokers import BINARY, ROOT, free_port
from weirtest.cluster import Cluster
from weirtest.kit import wait_until
from weirtest.session import Session

EVIDENCE = Path(__file__).resolve().parent / "evidence"
RECORDED = EVIDENCE.with_name("interface.txt")
# Programs select the elements of these lists by name.
NAMED = re.compile(r"\.(terms|budgets)\[\]\.name$|\.checks\[\]\.id$")
# These depend on what the server is doing at that moment.
TRANSIENT = re.compile(r"\.oldest\[\]|\.points\.rows\[\]")


def weir(*arguments, cwd=EVIDENCE):
    return subprocess.run([BINARY, *arguments], cwd=cwd,
                          capture_output=True, text=True, stdin=subprocess.DEVNULL, check=False)


def flags(*command):
    text, name = weir(*command, "-h").stdout, " ".join(("weir", *command))
    for short, flag, value, description in re.findall(r"^ +(?:(-\w), )?(--[\w-]+)( <)?(.*(?:\n {10}.*)*)", text, re.MULTILINE):
        aliases = re.findall(r"--[\w-]+", "".join(re.findall(r"\[alias.*?\]", description)))
        yield from (f"{name}: flag {it}{' VALUE' * bool(value)}" for it in (short, flag, *aliases) if it)
        for values in re.findall(r"\[possible values: (.*?)\]", description):
            yield from (f"{name}: flag {flag}={it}" for it in values.split(", "))
    for child in re.findall(r"^  (\w[\w-]*)", text.partition("Commands:\n")[2].partition("\n\n")[0], re.MULTILINE):
        if child != "help":
            yield from flags(*command, child)


def fields(path, value):
    if TRANSIENT.search(path):
        return
    if isinstance(value, dict):
        for key, item in value.items():
            yield from fields(f"{path}.{key}", item)
    elif isinstance(value, list):
        for item in value:
            yield from fields(f"{path}[]", item)
    elif value is not None:
        yield f"{path} = {value}" if NAMED.search(path) else f"{path} is { {str: 'string', bool: 'boolean'}.get(type(value), 'number')}"
    yield path


def output(command, *more, cwd=EVIDENCE):
    done = weir(*command.split(), *more, "--format", "json", cwd=cwd)
    yield f"weir {command}: exit code {done.returncode}"
    for text in done.stdout.splitlines() if command.startswith("log") else filter(None, [done.stdout]):
        yield from fields(f"weir {command}: $", json.loads(text))


def routes(server, more=()):
    for route in ("/", "/memory", "/health", "/metrics", *more):
        with urllib.request.urlopen(f"http://{server.http}{route}", timeout=120) as page:
            kind, text = page.headers.get_content_type(), page.read().decode()
            yield f"{route}: {page.status} {kind}"
        if kind == "application/json":
            yield from fields(f"{route}: $", json.loads(text))
    yield from (f"/metrics: {name} is {kind}" for name, kind in re.findall(r"^# TYPE (\S+) (\S+)", text, re.MULTILINE))
    for name, labels in re.findall(r"^(\w+)(\{.*\})? ", text, re.MULTILINE):
        yield f"/metrics: {name}"
        yield from (f"/metrics: {name} has label {label}" for label in re.findall(r'(\w+)="', labels))


def facts(test):
    yield from flags()
    for command in ("plan", "plan --unknown", "plan missing", "plan --override num.partitions=0", "plan --jvm properties --heap 1g --direct 64m",
                    "doctor .", "doctor missing", "doctor --verify series jcmd log", "doctor --compare metrics series", "log dump missing"):
        yield from output(command)
    # A fix has a number in `frees_bytes` only if its cause is confirmed, and the files of EVIDENCE contradict each other.
    yield from (it for it in output("doctor .", cwd=EVIDENCE.with_name("confirmed-evidence")) if ".frees_bytes" in it)
    data = stored.unpack(test, "clean")
    yield from output("log dump --deep", data)
    yield from output("demo --seconds 1 --connections 2 --batches 1", "--dir", test.scratch)
    server = stored.serve(test, data)
    client = server.wire()
    stored.observe(client)
    for command in ("bench produce", "bench fetch"):
        yield from output(command, "--bootstrap-server", server.bootstrap, "--num-records", "100")
    yield from routes(server)
    for kind, number, name in (("broker", 4, "1"), ("topic", 2, "empty")):
        described = client.call("DescribeConfigs", resources=[{"type": number, "name": name, "keys": None}], synonyms=False)
        yield from (f"{kind} property: {config['name']}" for config in described["resources"][0]["configs"])


def admin_facts(test):
    """Facts of the commands and routes that need a server with users, transactions and tiered topics."""
    state_address = f"127.0.0.1:{free_port()}"
    server = format2.serve(test, stored.unpack(test, f"{format2.RELEASE}-clean"), {"http.state.listener": state_address})
    format2.observe(test, server)
    for command in ("topic --list", "topic --describe", "topic --describe --topic missing", "topic --create --topic new",
                    "topic --alter --topic new --partitions 2", "config --alter --topic new --add-config retention.ms=5",
                    "config --describe --topic new", "topic --delete --topic new", "group --list",
                    "group --describe --group billing", "group --describe --group billing --state",
                    "group --reset-offsets --group billing --all-topics --to-earliest", "group --delete --group ledger",
                    "features --describe", "acl --list", "quota --describe", "user describe", "group --list --prefix bill",
                    "topic create worded", "user --list", "records delete codecs --before-offset 30 --dry-run",
                    "records delete codecs --older-than 7d --force", "records delete recompressed --all --force", "records delete missing --all --force"):
        yield from output(command, "-b", server.bootstrap)
    Session(server, "live").write("worded", b"never committed")
    for command in ("transaction list --state ongoing", "transaction find-hanging worded", "transaction abort worded:0 --start-offset 0",
                    "transaction abort worded:0 --start-offset 0 --force"):
        yield from output(command, "-b", server.bootstrap)
    yield from routes(server, ("/livez", "/readyz", "/status/topics", "/status/lag", "/readyz/in-sync", "/status/disks",
                               "/status/history?range=1h", "/status/requests?range=1h", "/status/listeners"))
    with urllib.request.urlopen(f"http://{state_address}/v1/broker-state", timeout=120) as page:
        yield from fields("/v1/broker-state: $", json.load(page))
    server.stop()
    # A property without an effect gives the report a warning, whose fields are pinned.
    with open(server.dir / "server.properties", "a") as properties:
        properties.write("\nlog.preallocate=true\n")
    yield from output("plan --takeover", server.dir / "server.properties")
    for command in ("plan --container-limit 1GiB", "plan --container-limit 1MiB", "plan --default-budget 64MiB --ignore-environment",
                    "doctor heap.hprof", "doctor --compare heap.hprof heap.hprof"):
        yield from output(command)
    for command in ("server --override num.partitions=0", "server --override num.partitions=0 --config-error-exit-code 78"):
        yield f"weir {command}: exit code {weir(*command.split()).returncode}"
    yield from documented_metrics()


def documented_metrics():
    """The generated page also has the metrics of features that these servers lack. A test in tests/manual keeps it true."""
    page = (ROOT / "docs/reference/metrics.md").read_text()
    for name, kind, labels in re.findall(r"^\| `(\w+)` \| (\w+) \|(.*?)\|", page, re.MULTILINE):
        yield f"documented /metrics: {name} is {kind}"
        yield from (f"documented /metrics: {name} has label {label}" for label in re.findall(r"`(\w+)`", labels))


def member_facts(node):
    yield from (f"member {fact}" for fact in routes(node))


def move_facts(cluster: Cluster) -> Iterator[str]:
    """Facts of `weir reassign` and `weir leaders`, in a cluster of two brokers."""
    def run(command: str, *more: object) -> Iterator[str]:
        return (f"member {fact}" for fact in output(command, *map(str, more), "-b", cluster.bootstrap))
    plan, generate = cluster.directory / "plan.json", "reassign generate moved --replication-factor 2"
    cluster.create_topic([[1]], name="moved")
    tiered.produce_all(cluster[1].wire(), "moved", 0, [batches.build([bytes(900_000)])] * 8)
    plan.write_text(weir(*generate.split(), "-b", cluster.bootstrap).stdout)
    yield from run(generate)
    # With this throttle, the move does not end.
    yield from run("reassign execute --throttle 1", plan)
    cluster.wait_partition("moved", 0, lambda it: it["replicas"] == [1, 2], "the move")
    yield from run("reassign list")
    for command in ("reassign verify", "reassign cancel", "reassign execute", "reassign watch"):
        yield from run(command, plan)
    cluster.wait_isr("moved", 0, [1, 2])
    cluster.reassign("moved", 0, [2, 1])
    yield from run("leaders elect moved")


def third_facts(server):
    """Facts of share groups, streams groups and plug-ins, on a server with the data of the third release."""
    for command in ("group --list", "group --describe --group workers", "group --describe --group workers --members",
                    "group --describe --group app --state", "group --describe --group app --members"):
        yield from (f"third {fact}" for fact in output(command, "-b", server.bootstrap))
    yield from (f"third {fact}" for fact in routes(server))
    yield from (f"third {fact}" for fact in output("plan", server.dir / "server.properties"))


def combined_facts(cluster):
    def of_active_controller():
        """Kafka reports some metrics only on the leader of the quorum, which can be either node."""
        found = (list(routes(node)) for node in cluster.nodes.values())
        return next((it for it in found if "/metrics: kafka_server_raftmetrics_number_of_observers" in it), None)
    yield from (f"combined {fact}" for fact in wait_until(of_active_controller, "the active controller's report", pause=0.5))
    for command in ("cluster wait-healthy --brokers 2 --timeout 120000", "cluster describe"):
        yield from (f"combined {fact}" for fact in output(command, "-b", cluster.bootstrap))
