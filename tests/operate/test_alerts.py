"""The shipped alert rules and memory dashboard, on a real Prometheus."""

import json
import re

import pytest

from operate.monitoring import PROMTOOL, SHIPPED, Prometheus, probes, samples, total
from weirtest.kit import check, equal, wait_until
from weirtest.weir import Weir

pytestmark = pytest.mark.external

RULES = SHIPPED / "alerts.yml"
PARTITIONS = 50
# Each exists only in some configurations: in a cluster, with tiered storage, after an eviction, with offsets. `up` is Prometheus's own.
CONDITIONAL = {"weir_controller_lost", "weir_remote_failing_partitions", "weir_producer_evicted_idle_seconds",
               "weir_group_max_partition_lag", "weir_group_offset_sum"}


def scenario(name, series, *expectations):
    """A promtool test. `series`: {series: values, one a minute}. An expectation is a minute and the (alert, severity) that fire then."""
    def with_target(key):
        metric, _, labels = key.rstrip("}").partition("{")
        return f'{metric}{{job="weir",instance="a",{labels}}}'
    return {
        "name": name, "interval": "1m", "input_series": [{"series": with_target(key), "values": values} for key, values in series.items()],
        "promql_expr_test": [{
            "expr": 'count by (alertname, severity) (ALERTS{alertstate="firing"})', "eval_time": f"{minute}m",
            "exp_samples": [{"labels": f'{{alertname="{alert}",severity="{severity}"}}', "value": 1} for alert, severity in firing],
        } for minute, *firing in expectations]}


def test_promtool_each_rule_fires_at_its_threshold_and_not_below_it(test):
    pressure, weir = 'weir_memory_pressure_ratio{use="groups"}', {"weir_build_info": "1x30"}
    info, warning, critical = (("WeirMemoryPressure", it) for it in ("info", "warning", "critical"))
    scenarios = [
        scenario("69%", {pressure: "0.699x30"}, (30,)),
        scenario("70%", {pressure: "0.70x30"}, (14,), (15, info)),
        scenario("79%", {pressure: "0.799x30"}, (30, info)),
        scenario("80%", {pressure: "0.80x30"}, (4,), (5, warning), (15, info, warning)),
        scenario("89%", {pressure: "0.899x30"}, (30, info, warning)),
        scenario("90%, then relief", {pressure: "0.90x19 0.5x9"}, (0,), (1, critical), (15, info, warning, critical), (20,)),
        scenario("a spike", {pressure: "0.1 0.99 0.1x9"}, (1,), (2,)),
        scenario("a JVM broker", {"up": "0x30", "kafka_server_replicamanager_underreplicatedpartitions": "1x30"}, (30,)),
        scenario("down", {"up": "1 0x30", "weir_build_info": "1 stale"}, (5,), (30, ("WeirDown", "critical"))),
    ]
    # The first series has its bad values; with its good ones, nothing fires.
    for alert, severity, key, bad, good, more in [
        ("WeirRefusingState", "critical", "weir_state_refusals_total", "0+1x30", "7x30", {}),
        ("WeirRequestsWaitForMemory", "warning", "weir_budget_dry_seconds_total", "0+31x30", "0+29x30", {}),
        ("WeirProducersWaitForFollowers", "warning", 'weir_queue_wait_seconds_total{queue="followers"}', "0+7x30", "0+5x30", {}),
        ("WeirProducersEvictedEarly", "warning", "weir_producer_evicted_idle_seconds", "119x30", "120x30",
         {"weir_producer_evictions_total": "0+5x30"}),
        ("WeirNotReady", "critical", "weir_ready", "0x30", "1x30", {}),
        ("WeirControllerLost", "critical", "weir_controller_lost", "1x30", "0x30", {}),
        ("WeirUnderReplicated", "warning", "kafka_server_replicamanager_underreplicatedpartitions", "1x30", "0x30", weir),
        ("WeirUnderMinIsr", "critical", "kafka_server_replicamanager_underminisrpartitioncount", "1x30", "0x30", weir),
        ("WeirStorageFailed", "critical", "kafka_log_logmanager_offlinelogdirectorycount", "1x30", "0x30", {"weir_storage_read_only_logs": "0x30"}),
        ("WeirDiskAlmostFull", "warning", "weir_storage_free_bytes", "9x30", "10x30", {"weir_storage_capacity_bytes": "100x30"}),
        ("WeirGroupStalled", "warning", "weir_group_offset_sum", "7x30", "0+1x30", {"weir_group_max_partition_lag": "2x30"}),
        ("WeirGroupStalled", "warning", "weir_group_max_partition_lag", "2x30", "1x30", {"weir_group_offset_sum": "7x30"}),
        ("WeirRemoteStorageFailing", "warning", "weir_remote_failing_partitions", "1x30", "0x30", {}),
    ]:
        scenarios += [scenario(alert, {key: bad, **more}, (30, (alert, severity))), scenario(f"no {alert}", {key: good, **more}, (30,))]
    file = test.scratch / "tests.yml"
    file.write_text(text := json.dumps({"rule_files": [str(RULES)], "evaluation_interval": "1m", "tests": scenarios}))
    equal([name for name in re.findall(r"- alert: (\w+)", RULES.read_text()) if name not in text], [], "rules without a test")
    test.run(PROMTOOL, "check", "rules", RULES)
    test.run(PROMTOOL, "test", "rules", file)
    test.prove(f"{len(scenarios)} scenarios pass, among them 70, 80 and 90% and just below each")


class Groups:
    """Fills a server's memory with groups that commit large offsets."""

    def __init__(self, server):
        self.server, self.client, self.count = server, server.wire(), 0
        equal(self.client.create_topic("t", PARTITIONS), 0, "CreateTopics")
        wait_until(lambda: self.client.find_coordinator("g") == 0, "a coordinator")
        wait_until(lambda: total(server, "kafka_server_group_coordinator_metrics_num_partitions", state="active") == 8, "loaded groups")

    def add(self):
        """Returns whether the new group was accepted."""
        self.count += 1
        offsets = [{"index": index, "offset": 1, "leader_epoch": -1, "metadata": "m" * 4000} for index in range(PARTITIONS)]
        response = self.client.call("OffsetCommit", group=f"g{self.count}", generation=-1, member="", topics=[{"name": "t", "partitions": offsets}])
        return not any(it["error"] for it in response["topics"][0]["partitions"])

    def fill_to(self, ratio):
        while total(self.server, "weir_memory_pressure_ratio", use="groups") < ratio:
            check(self.add(), f"group {self.count} was refused before the pressure reached {ratio}")

    def delete(self):
        equal(self.client.call("DeleteTopics", names=["t"], timeout_ms=120_000)["topics"][0]["error"], 0, "DeleteTopics")


def wait_for_levels(prometheus, *severities):
    def levels():
        return {it["labels"]["severity"] for it in prometheus.firing("WeirMemoryPressure") if it["labels"]["use"] == "groups"}
    wait_until(lambda: levels() == set(severities), lambda: f"{severities} fire, not {levels()}", 240, 0.2)


def check_dashboard(test, prometheus):
    dashboard = json.loads((SHIPPED / "memory-dashboard.json").read_text())
    values = {"$__rate_interval": "5m"}

    def expand(text):
        return re.sub(r"\$\w+", lambda name: values[name[0]], text)
    for variable in dashboard["templating"]["list"]:
        if variable["type"] == "query":
            selector, label = re.fullmatch(r"label_values\((.*), (\w+)\)", variable["query"]).groups()
            values[f"${variable['name']}"] = prometheus.api(f"label/{label}/values", **{"match[]": expand(selector)})[0]
    targets = [target for panel in dashboard["panels"] for target in panel["targets"]]
    for target in targets:
        found = wait_until(lambda target=target: prometheus.query(expand(target["expr"])), f"data for {target['expr']}")
        check(set(re.findall(r"{{(\w+)}}", target["legendFormat"])) <= set(found[0]["metric"]), f"the legend of {target} lacks a label")
    test.prove(f"all {len(targets)} queries of the dashboard return data")


@pytest.mark.seconds(15)
def test_load_drives_the_memory_alerts_to_firing_and_back(test):
    server = Weir(test, budget="32MiB")
    rules = test.scratch / "alerts.yml"
    rules.write_text(re.sub(r"for: \w+", "for: 0s", RULES.read_text()))
    with Prometheus(test, server, rules) as prometheus:
        groups = Groups(server)
        used = set(re.findall(r"\b(?:weir|kafka)_\w+", RULES.read_text()))
        equal(used - set(samples(server)), CONDITIONAL, "series of the rules that this server lacks")
        severities = []
        for ratio, severity in ((0.7, "info"), (0.8, "warning"), (0.9, "critical")):
            groups.fill_to(ratio)
            wait_for_levels(prometheus, *severities, severity)
            severities.append(severity)
        equal(prometheus.firing("WeirRefusingState"), [], "refusals before the limit")
        while groups.add():
            check(groups.count < 1000, "no group is refused")
        wait_until(lambda: prometheus.firing("WeirRefusingState"), "WeirRefusingState fires")
        equal(probes(server), (200, 200, "ready"), "the probes while new groups are refused")
        check_dashboard(test, prometheus)
        groups.delete()
        wait_for_levels(prometheus)
        server.stop()
        wait_until(lambda: prometheus.firing("WeirDown"), "WeirDown fires")
        equal([rule["lastError"] for group in prometheus.api("rules")["groups"] for rule in group["rules"] if rule.get("lastError")], [], "errors")
    test.prove("with their delays removed, the alerts at 70, 80 and 90% fire in turn before the first refusal, and resolve")


@pytest.mark.full
@pytest.mark.seconds(80)
def test_the_unchanged_rules_fire_and_resolve(test):
    server = Weir(test, budget="32MiB")
    with Prometheus(test, server, RULES) as prometheus:
        groups = Groups(server)
        groups.fill_to(0.9)
        wait_for_levels(prometheus, "critical")
        groups.delete()
        wait_for_levels(prometheus)
    test.prove("the critical alert fires after its minute, and resolves")
