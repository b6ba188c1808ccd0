#!/usr/bin/env python3
"""Runs weir as a broker under Apache Kafka's KRaft controllers, beside JVM brokers and other weir brokers.

    --only TEXT, --skip TEXT    select cases by a part of their id; --list shows the ids
    --full                      adds the cases whose id begins with full/, and runs the others in their long forms (test.full)
    --seed N                    repeats the random choices of an earlier run (test.seed)

cluster.py shows how to write a case."""

import contextlib
import os
import random
import resource
import sys
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]
sys.path += [str(TESTS / name) for name in ("faults", "interop", "security", "transactions", "workloads", "tier", "../bench")]
sys.dont_write_bytecode = True

import kit
import measure
import suite


class Fixtures(suite.WithFull):
    def arguments(self, parser):
        super().arguments(parser)
        parser.add_argument("--seed", type=int, default=random.randrange(1 << 31))
        parser.set_defaults(jobs=2)

    def start(self, options, cases, base):
        print(f"seed {options.seed}", flush=True)
        os.environ.update(WEIR_CLUSTER_SEED=str(options.seed), WEIR_CLUSTER_FULL="1" * options.full)
        return contextlib.nullcontext()

    def test(self, options):
        test = super().test(options)
        test.full, test.seed = bool(os.environ["WEIR_CLUSTER_FULL"]), int(os.environ["WEIR_CLUSTER_SEED"])
        return test


if __name__ == "__main__":
    measure.in_venv()
    kit.LIMIT = 1800
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    sys.exit(suite.main(__file__, __doc__, fixtures=Fixtures()))
