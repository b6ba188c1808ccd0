"""What the tests of the Helm chart share."""

import json

from weirtest import brokers

CHART = brokers.ROOT / "packaging" / "helm" / "weir"
RELEASED_CHARTS = sorted((brokers.ROOT / "tests/compat").glob("chart-*.tgz"))


def arguments(test, verb, namespace, values, release="weir", chart=CHART):
    """Helm's arguments for the chart. The values are in a file, where Helm reads every number as a float."""
    file = test.scratch / f"{test.name('values')}.json"
    file.write_text(json.dumps(values, ensure_ascii=False))
    return [verb, release, chart, "--namespace", namespace, "--values", file]


def domain(namespace):
    return f"weir-headless.{namespace}.svc.cluster.local"
