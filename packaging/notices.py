"""Prints the third-party notices of a release: each linked crate with its licence files, including those of the C code that it bundles."""

import json
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
PACKAGES = ("weir", "weir-java", "weir-python")
TARGETS = ("x86_64-unknown-linux-gnu", "aarch64-unknown-linux-gnu")
LICENCE_FILE = re.compile(r"(?i)(licen[cs]e|unlicense|copying|copyright|notice)(?!.*\.(rs|py|json)$)")
# Nothing in these directories is linked. Of LZ4, only liblz4/lib is.
NOT_LINKED = re.compile(r"(.*/)?(tests|examples|benches)/|liblz4/(?!lib/)")
# Zstandard offers the GPL as an alternative to the BSD licence, which weir chooses.
NOT_CHOSEN = {"zstd/COPYING"}
HEADER = """\
Third-party notices

weir's binary and its libraries for Java and Python each contain some of the following software, without changes.
The source of each crate, which includes the C libraries that it bundles, is on crates.io under its name and version.

They also contain parts of the toolchain:

- Rust's standard library and its dependencies (MIT OR Apache-2.0), copyright The Rust Project Developers and others;
- if they were linked by zig, LLVM's libunwind (Apache-2.0 WITH LLVM-exception) and Zig's compiler runtime (MIT),
  copyright Zig contributors.

The crates follow, and then the texts of their licences.
"""


def cargo(*arguments: str) -> str:
    done = subprocess.run(["cargo", "--locked", "--quiet", *arguments], cwd=ROOT, stdout=subprocess.PIPE, encoding="utf-8", check=False)
    if done.returncode != 0:
        sys.exit(f"cannot collect the third-party notices: cargo {arguments[0]} failed")
    return done.stdout


def licence_files(directory: Path) -> dict[str, Path]:
    found = {str(path.relative_to(directory)): path for path in directory.rglob("*") if LICENCE_FILE.match(path.name) and path.is_file()}
    return {name: path for name, path in sorted(found.items()) if not NOT_LINKED.match(name) and name not in NOT_CHOSEN}


def main() -> None:
    # Unlike `cargo metadata`, `cargo tree` resolves features as a build does.
    tree = cargo("tree", "--edges=normal,no-proc-macro", "--prefix=none", *(f"--package={name}" for name in PACKAGES),
                 *(f"--target={target}" for target in TARGETS))
    linked = set(re.findall(r"(?m)^(\S+) v(\S+)", tree))
    metadata = json.loads(cargo("metadata", "--format-version=1", *(f"--filter-platform={target}" for target in TARGETS)))
    crates = {(crate["name"], crate["version"]): crate for crate in metadata["packages"]}

    lines = [HEADER]
    users: dict[str, list[str]] = defaultdict(list)
    for name, version in sorted(linked):
        crate = crates[name, version]
        if crate["source"] is None:
            continue
        lines.append(f"{name} {version}: {crate['license']}")
        lines += [f"    {detail}" for detail in (", ".join(crate["authors"]), crate["repository"]) if detail]
        files = licence_files(Path(crate["manifest_path"]).parent)
        if not files:
            # The Apache License is the only one whose text names no copyright holder, so any copy of it serves.
            if "Apache-2.0" not in re.split(r" OR |/", crate["license"] or ""):
                sys.exit(f"cannot collect the third-party notices: {name} {version} has no licence file")
            files = {"Apache-2.0": ROOT / "LICENSE"}
        for label, path in files.items():
            users[path.read_text(encoding="utf-8", errors="replace").strip("\n")].append(f"{name} {version} ({label})")
    for text, names in users.items():
        lines += ["", "=" * 100, *names, "-" * 100, text]
    sys.stdout.buffer.write("\n".join([*lines, ""]).encode())


if __name__ == "__main__":
    main()
