"""The command line of the suites whose cases start their own servers: faults, workloads, compatibility and the client."""

import argparse
import concurrent.futures
import contextlib
import importlib
import json
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import kit
import runner


def run_case(script, case, base, keep):
    scratch = base / "".join(c if c.isalnum() else "_" for c in case.id)  # a comma would make two directories of it
    result = {"id": case.id, **runner.run_case(script, case, scratch)}
    release_mounts(scratch)
    if result["ok"] and not keep:
        shutil.rmtree(scratch, ignore_errors=True)
    return result


def release_mounts(base):
    """Takes down what a case mounted and could not take down itself, the innermost first."""
    for line in reversed(Path("/proc/mounts").read_text().splitlines()):
        path = line.split()[1]
        if path.startswith(str(base) + "/"):
            subprocess.run(["umount", "-l", path], stdin=subprocess.DEVNULL, check=False)


class Fixtures:
    """What the cases of a suite share: by default, nothing."""

    def arguments(self, parser):
        """Adds the suite's own flags."""

    def select(self, options):
        """Removes from kit.CASES what those flags leave out."""

    def start(self, options, cases, base):
        """A context in which the cases run."""
        return contextlib.nullcontext()

    def test(self, options):
        """The argument of the case in --child."""
        return kit.Test(None, options.scratch, {})


class WithFull(Fixtures):
    """Leaves out the cases whose id begins with full/, unless --full is given."""

    def arguments(self, parser):
        parser.add_argument("--full", action="store_true")

    def select(self, options):
        for name in [name for name in kit.CASES if name.startswith("full/") and not options.full]:
            del kit.CASES[name]


def main(script, description, table=None, fixtures=None):
    """Runs the cases in the folder `cases` beside `script`. `table` renders the results for --table."""
    fixtures = fixtures or Fixtures()
    here = Path(script).resolve().parent
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    runner.arguments(parser)
    fixtures.arguments(parser)
    options = parser.parse_args()
    if options.table and not table:
        parser.error("this suite has no --table")
    for file in sorted((here / "cases").glob("*.py")):
        importlib.import_module("cases." + file.stem)
    if options.child:
        runner.child(options, fixtures.test(options))
    fixtures.select(options)
    cases = runner.chosen(options)
    base = Path(tempfile.mkdtemp(prefix=f"weir-{here.name}-"))
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    began, results = time.monotonic(), []
    try:
        with fixtures.start(options, cases, base), concurrent.futures.ThreadPoolExecutor(options.jobs) as pool:
            for future in concurrent.futures.as_completed([pool.submit(run_case, Path(script).resolve(), c, base, options.keep) for c in cases]):
                r = future.result()
                results.append(r)
                word = "skipped" if r["skipped"] else "ok     " if r["ok"] else "FAILED "
                print(f"{word} {r['id']}  {r['seconds']} s", flush=True)
                for line in [r["skipped"]] if r["skipped"] else r["proved"]:
                    print("          " + line, flush=True)
                if not r["ok"]:
                    runner.print_error(r)
    finally:
        release_mounts(base)
        if options.keep or any(not r["ok"] for r in results):
            print(f"logs are in {base}")
        else:
            shutil.rmtree(base, ignore_errors=True)
    if options.report:
        Path(options.report).write_text(json.dumps(results, indent=1) + "\n")
    if options.table:
        order = list(kit.CASES)
        Path(options.table).write_text(table(sorted(results, key=lambda r: order.index(r["id"]))))
    skipped = sum(bool(r["skipped"]) for r in results)
    failed = sum(not r["ok"] for r in results)
    print(f"{time.monotonic() - began:.0f} s")
    print(f"{len(results) - failed - skipped} passed, {failed} failed, {skipped} skipped")
    return 1 if failed else 0
