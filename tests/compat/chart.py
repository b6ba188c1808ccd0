"""Lists what the Helm chart makes of some values, one fact per line."""

import json
import os
from pathlib import Path

from weirtest.kit import check
from weirtest.kubernetes import BIN, helm

RECORDED = Path(__file__).with_name("chart.json")


def leaves(path, value):
    """The elements of a list have no index, so that the chart may add others."""
    if isinstance(value, dict) and value:
        for key, item in value.items():
            yield from leaves(f"{path}.{key}", item)
    elif isinstance(value, list):
        for item in value:
            yield from leaves(f"{path}[{item.get('name', '') if isinstance(item, dict) else ''}]", item)
    elif isinstance(value, str) and "\n" in value:
        yield from (f"{path} has {line}" for line in value.splitlines())
    else:
        yield f"{path} = {value!r}"


def facts(test, chart, values):
    file = test.scratch / "values.json"
    file.write_text(json.dumps(values))
    done = helm(test.scratch, "template", "orders", chart, "--namespace", "kafka", "--values", file)
    check(done.returncode == 0, f"the chart refuses {values}: {done.stderr}")
    # An empty patch converts the YAML to JSON.
    text = test.run(BIN / "kubectl", "patch", "--local", "--filename=-", "--type=merge", "--patch={}", "--output=json", stdin=done.stdout,
                    env={"KUBECONFIG": os.devnull})
    found = set()
    while text := text.lstrip():
        item, end = json.JSONDecoder().raw_decode(text)
        name, text = f"{item['kind']}/{item['metadata']['name']}", text[end:]
        found |= {name, *leaves(name, item)}
    return found
