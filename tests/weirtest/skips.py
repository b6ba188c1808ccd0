"""Which skips are allowed, and the way to skip a part of a test. A whole test skips with kit.Skipped."""

import os


def allowed(name: str) -> bool:
    """False if WEIR_ALLOWED_SKIPS is set, as it is by tests/all.sh, and its comma-separated list lacks `name`."""
    names = os.environ.get("WEIR_ALLOWED_SKIPS")
    return names is None or name in names.split(",")


def skip(name: str, reason: str) -> None:
    """Reports that a check cannot run because `name` is missing, or fails if that is not allowed."""
    if not allowed(name):
        raise AssertionError(f"{reason}; '{name}' is not in WEIR_ALLOWED_SKIPS")
    print(f"skipped ({name}): {reason}", flush=True)
    record(f"part of a process test ({name}): {reason}")


def record(line: str) -> None:
    """Adds a line to the list of skipped tests that `cargo xtask test` prints."""
    if path := os.environ.get("WEIR_SKIPS_FILE"):
        with open(path, "a") as file:
            print(*line.split(), file=file)
