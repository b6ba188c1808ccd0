"""Runs a function in a process group of its own, which takes everything it started along when it returns, hangs or crashes."""

import contextlib
import faulthandler
import json
import os
import random
import signal
import sys
import tempfile
import time
import traceback

import pytest

from weirtest import brokers


def call(function):
    """Returns what `function` returns, which must be JSON. Fails the running test if it raises or its process dies.

    In that process, the functions of the module `random` start from WEIR_SEED."""
    sys.stdout.flush()
    with tempfile.TemporaryFile("w+") as file, tempfile.TemporaryFile("w+") as stack:
        pid = os.fork()
        if pid == 0:
            try:
                os.setsid()
                brokers.die_with_parent()
                random.seed(int(os.environ.get("WEIR_SEED", "0")))
                faulthandler.enable(2)
                faulthandler.register(signal.SIGUSR1, stack, all_threads=False)
                json.dump(_outcome(function), file)
                for stream in (file, sys.stdout, sys.stderr):
                    stream.flush()
            finally:
                os._exit(0)  # without waiting for the clients' threads
        try:
            os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
        except pytest.fail.Exception as timeout:
            os.kill(pid, signal.SIGUSR1)
            time.sleep(1)
            stack.seek(0)
            raise pytest.fail.Exception("".join([f"{timeout}\n", *stack.readlines()[:10]]), pytrace=False) from None
        finally:
            os.kill(pid, signal.SIGKILL)
            with contextlib.suppress(ProcessLookupError):
                os.killpg(pid, signal.SIGKILL)
            status = os.waitpid(pid, 0)[1]
        file.seek(0)
        outcome = json.loads(file.read() or "{}")
    if "value" not in outcome:
        pytest.fail(outcome.get("error", f"the test's process ended with {os.waitstatus_to_exitcode(status)}"), pytrace=False)
    return outcome["value"]


def _outcome(function):
    try:
        return {"value": function()}
    except BaseException as error:  # noqa: BLE001 - reported by the parent
        frames = [it for it in traceback.extract_tb(error.__traceback__)[2:]
                  if it.filename.startswith(str(brokers.ROOT)) and it.name not in ("check", "equal")]
        cause = error.__cause__ or (None if error.__suppress_context__ else error.__context__)
        return {"error": "".join([f"{type(error).__name__}: {error}\n", *traceback.format_list(frames), f"after {cause!r}" if cause else ""])}
