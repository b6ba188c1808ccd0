"""ARCHITECTURE.md lists the unsafe code."""

import re

from manual.test_links import files
from weirtest.brokers import ROOT
from weirtest.kit import equal


def test_the_list_of_unsafe_code_is_exact(test):
    table = (ROOT / "ARCHITECTURE.md").read_text("utf-8").split("## Unsafe code")[1]
    listed = [ROOT / path for path in re.findall(r"(?m)^\| `(\S+)` \|", table)]
    # The workspace denies this lint, so a file with unsafe code, or its parent module, must name it.
    unsafe = [file for file in files("*.rs") if "unsafe_code" in file.read_text("utf-8")]
    equal([file for file in unsafe if not any(map(file.is_relative_to, listed))], [], "unsafe code that is not listed")
    equal([path for path in listed if not any(file.is_relative_to(path) for file in unsafe)], [], "listed paths without unsafe code")
    test.prove(f"the {len(listed)} rows cover the {len(unsafe)} files that allow unsafe code")
