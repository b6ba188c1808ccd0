"""confluent-kafka's Consumer with a hard memory bound, `buffer.memory`."""

from weir._consumer import Consumer
from weir._install import install
from weir._memory import status
from weir._native import Message, __version__

__all__ = ["Consumer", "Message", "__version__", "install", "status"]
