"""What the data of the releases from 0.5.0 on in data/ holds beyond that of format4.py: `weir-coordinator-sizes`."""

from collections import namedtuple

from compat import format4

RELEASES = format4.RELEASES[format4.RELEASES.index("a11d266a"):]
Sizes = namedtuple("Sizes", "broker_epoch budget_bytes group_bytes transaction_bytes")


def sizes(data):
    """The record in this log directory, or None."""
    file = data / "weir-coordinator-sizes"
    return Sizes(*map(int, file.read_text().split())) if file.exists() else None
