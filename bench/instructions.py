#!/usr/bin/env python3
"""Counts the instructions in user space for a produce request of 1 KB, a fetch of 1 KB, a commit, and a waiting fetch with its produce request.

Two applications with their own log directories take turns. A count includes waking the worker and putting it to sleep."""

import argparse
import collections
import functools
import tempfile
from pathlib import Path

from weirtest import measure

measure.in_venv()

import revisions
from stepping import Step, Stepper
from weirtest import brokers
from weirtest.kit import Test, equal
from weirtest.small_requests import Requests
from weirtest.weir import Weir

REQUESTS = ("produce", "fetch", "commit")


def traces(binary: Path) -> dict[str, list[Step]]:
    """The shortest of twelve traces of each request. About half of them have further work, such as an index entry."""
    with tempfile.TemporaryDirectory(prefix="weir-instructions-") as scratch:
        test = Test(None, scratch, None)
        stepper = Stepper(test, cpus=1)
        properties = {"log.dirs": f"{scratch}/0,{scratch}/1", "offsets.topic.num.partitions": 2}
        server = Weir(test, prefix=stepper.prefix, overrides=properties, budget="256MiB", binary=binary)
        try:
            stepper.observe(server.pid)
            equal([server.wire().create_topic(name) for name in "ab"], [0, 0], "CreateTopics")
            turns = [Requests(server.wire, name) for name in "ab"] * 6
            loads = {name: [getattr(it, name) for it in turns] for name in REQUESTS}
            loads["tail"] = [functools.partial(it.tail, stepper.settle) for it in turns]
            with stepper.alone():
                return {name: min(map(stepper.trace, actions), key=len) for name, actions in loads.items()}
        finally:
            server.kill()


def print_tree(stacks: list[tuple[str, ...]], least: int, depth: int = 0) -> None:
    callees = collections.defaultdict(list)
    for stack in stacks:
        if len(stack) > depth:
            callees[stack[depth]].append(stack)
    for name, within in callees.items():
        if len(within) >= least:
            print(f"{' ' * depth}{len(within)} ({sum(len(it) == depth + 1 for it in within)}) {name}")
            print_tree(within, least, depth + 1)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    revisions.add_flag(parser)
    parser.add_argument("--profile", type=int, metavar="N", help="print the calls that take at least N instructions, with their own in brackets")
    options = parser.parse_args()
    ours, theirs = traces(brokers.BINARY), traces(options.against) if options.against else {}
    ratios = {name: len(ours[name]) / len(steps) for name, steps in theirs.items()}
    for name, steps in ours.items():
        print(f"{name}: {len(steps)} instructions" + (f", {ratios[name]:.2f} of {len(theirs[name])}" if theirs else ""))
        if options.profile:
            print_tree([it.stack for it in steps], options.profile)


if __name__ == "__main__":
    main()
