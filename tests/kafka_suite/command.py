"""Runs Apache Kafka's integration tests against WEIR_BIN. The exit code is 1 if a result differs from expected-failures.txt."""

import argparse
import collections
import sys
from pathlib import Path

from kafka_suite import expectations, releases
from kafka_suite.results import Result, Selection, Store
from kafka_suite.runner import Runner
from weirtest import agent
from weirtest.brokers import BINARY

FAILURE_CHARACTERS = 700


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="tests/kafka_suite/run.sh", description=__doc__)
    parser.add_argument("tests", nargs="*", metavar="[RELEASE:]CLASS[#METHOD_PATTERN]", help="the default is the whole suite")
    parser.add_argument("--kafka", action="store_true", help="run the control, on Kafka's broker")
    parser.add_argument("--agent", metavar="OPTIONS", help="with --kafka: add weir-agent.jar with these options, such as heap=256MiB")
    parser.add_argument("--keep-going", action="store_true", help="continue every test after a failed comparison")
    parser.add_argument("--jobs", type=int, default=1, help="the number of JVMs")
    parser.add_argument("--results", type=Path, help="the directory of results and logs")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--list", action="store_true", help="print the classes")
    mode.add_argument("--report", action="store_true", help="run nothing, and judge the stored results")
    mode.add_argument("--failed", action="store_true", help="run only the methods whose stored result is unexpected")
    mode.add_argument("--resume", action="store_true", help="run only the methods that have no stored result")
    return parser.parse_args()


def main() -> int:
    args = arguments()
    selections = [Selection.parse(test) for test in args.tests]
    selections = selections or [Selection(release, name) for release in releases.SHIMS for name in releases.suite_classes(release)]
    if args.list:
        print("\n".join(f"{it.release}:{it.class_name}" for it in selections))
        return 0
    if not (args.kafka or args.report or Path(BINARY).is_file()):
        raise releases.UsageError(f"{BINARY} does not exist: run `cargo build --profile checked`, or set WEIR_BIN")
    if args.agent and not args.kafka:
        raise releases.UsageError("--agent needs --kafka")
    store = Store((args.results or releases.HOME / ("agent" if args.agent else "control" if args.kafka else "results")).absolute())
    java_options = (agent.flag(args.agent),) if args.agent else ()
    expected = [] if args.kafka else expectations.parse(expectations.FILE.read_text())

    def unexpected(selection: Selection) -> list[Result]:
        return [result for result in store.load(selection) if expectations.verdict(result, expected) in expectations.UNEXPECTED]

    def show(result: Result) -> None:
        print(f"{expectations.verdict(result, expected):10} {result.release}:{result.name} {result.seconds:.0f} s", flush=True)

    pending = [] if args.report else selections
    if args.failed:
        pending = [it.only({result.method for result in failed}) for it in selections if (failed := unexpected(it))]
    elif args.resume:
        pending = [it.without({result.method for result in store.load(it)}) for it in selections]
    Runner(None if args.kafka else Path(BINARY), store, expected, show, args.keep_going, java_options).run(pending, args.jobs)

    problems = [result for selection in selections for result in unexpected(selection)]
    for result in problems:
        show(result)
        for failure in result.failures:
            print(f"    {failure[:FAILURE_CHARACTERS]}")
    absent = [it for it in selections if not store.load(it)]
    for selection in absent:
        print(f"NO RESULT  {selection.release}:{selection.class_name}#{selection.methods}")
    counts = collections.Counter(expectations.verdict(result, expected) for selection in selections for result in store.load(selection))
    ran = counts.total() - counts[expectations.SKIPPED] - counts[expectations.NO_BROKER]
    print(f"{ran} tests ran with a broker ({', '.join(f'{verdict}: {count}' for verdict, count in counts.most_common())})")
    print(f"The logs are in {store.directory}.")
    return 1 if problems or absent else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except releases.UsageError as error:
        print(f"error: {error}", file=sys.stderr)
        sys.exit(2)
