"""Runs each instance of a configuration through Datadog's OpenMetrics check, and prints what it submits as JSON.

Arguments: the configuration, and the endpoint that replaces its own. It needs the packages of setup_datadog.sh."""

import json
import sys
from pathlib import Path

import yaml
from datadog_checks.base import OpenMetricsBaseCheckV2
from datadog_checks.base.stubs import aggregator

config = yaml.safe_load(Path(sys.argv[1]).read_text())
for instance in config["instances"]:
    check = OpenMetricsBaseCheckV2("openmetrics", config["init_config"], [{**instance, "openmetrics_endpoint": sys.argv[2]}])
    if error := check.run():
        sys.exit(error)
KINDS = {aggregator.GAUGE: "gauge", aggregator.RATE: "rate"}
print(json.dumps({name: [{"type": KINDS.get(it.type), "value": it.value, "tags": it.tags} for it in aggregator.metrics(name)]
                  for name in aggregator.metric_names}))
