"""The ways to install the package, each with a release build and outside the checkout."""

import sys

import pytest

from python.support import MARK, PROGRAMS
from weirtest import brokers, python_package
from weirtest.kit import check, equal

BUILD_SECONDS = 7200
pytestmark = [MARK, pytest.mark.full, pytest.mark.timeout(BUILD_SECONDS), pytest.mark.xdist_group("python-install")]


@pytest.mark.parametrize("form", ["directory", "wheel", "sdist", "git"])
def test_pip_install(t, form):
    python, built = t.scratch / "venv" / "bin" / "python", t.scratch / "built"
    t.run(sys.executable, "-m", "venv", t.scratch / "venv")

    def run(*arguments):
        # One target directory for all forms, so that the third-party crates are compiled once.
        target = brokers.INTEROP / "python-target"
        return t.run(python, "-m", *arguments, timeout=BUILD_SECONDS, env={"PYTHONPATH": "", "CARGO_TARGET_DIR": str(target)})

    source = python_package.SOURCES
    if form == "wheel":
        run("pip", "wheel", "--no-deps", "--wheel-dir", built, source)
        source, = built.glob("weir-*-abi3-*.whl")
    elif form == "sdist":
        run("pip", "install", "build")
        run("build", "--sdist", "--outdir", built, source)
        source, = built.glob("weir-*.tar.gz")
    elif form == "git":
        commit = t.run("git", "rev-parse", "HEAD", cwd=brokers.ROOT).strip()
        source = f"git+file://{brokers.ROOT}@{commit}#subdirectory=bindings/python"
    run("pip", "install", source)
    files = run("pip", "show", "--files", "weir")
    check(all(f"weir/{name}" in files for name in ("py.typed", "_native.pyi", "_native.abi3.so")), files)
    lines = run("weir", "--buffer-memory", "2MiB", PROGRAMS / "unchanged.py", t.bootstrap, t.filled(1)).splitlines()
    equal(lines[1], f"plain 0 {2 << 20}", "the output")
    t.prove(f"the package installs from a {form} and reads a record")
