"""Assembles weir-consumer.jar from the classes of this checkout and a native library that is already built."""

import fcntl
import hashlib
import os
import subprocess
import zipfile
from pathlib import Path

from weirtest.kit import check

ROOT = Path(__file__).resolve().parents[2]
LIBRARY = "libweir_java.so"


def default_library() -> Path:
    """WEIR_JAVA_LIBRARY, or the library of the build that has WEIR_BIN."""
    if named := os.environ.get("WEIR_JAVA_LIBRARY"):
        return Path(named)
    checked = ROOT / "target/checked"
    beside = Path(os.environ.get("WEIR_BIN", checked / "weir")).with_name(LIBRARY)
    return beside if beside.exists() else checked / LIBRARY


def assemble(library: Path | None = None) -> Path:
    """The jar, which is built again after a change of the sources or the library."""
    library = (library or default_library()).resolve()
    check(library.exists(), f"{library} is missing: run cargo build --profile checked -p weir-java")
    output = subprocess.run([ROOT / "tests/java/setup.sh"], stdout=subprocess.PIPE, text=True, check=True).stdout
    build = Path(output.splitlines()[-1])
    jar = build / hashlib.sha256(bytes(library)).hexdigest()[:12] / "weir-consumer.jar"
    jar.parent.mkdir(exist_ok=True)
    with open(jar.with_suffix(".lock"), "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not jar.exists() or jar.stat().st_mtime < library.stat().st_mtime:
            partial = jar.with_suffix(".partial")
            # Not compressed, because every JVM of the tests unpacks the library.
            with zipfile.ZipFile(build / jar.name) as source, zipfile.ZipFile(partial, "w") as target:
                for name in source.namelist():
                    target.writestr(name, library.read_bytes() if name.endswith(LIBRARY) else source.read(name))
            partial.replace(jar)
    return jar
