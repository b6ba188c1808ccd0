"""Calls `oauth_cb` on a thread of its own, as confluent-kafka does, so that tokens stay valid while the program does not poll."""

import threading
import time
import weakref
from collections import deque
from collections.abc import Callable
from typing import Any

from confluent_kafka import KafkaError, KafkaException

from weir import _threads
from weir._link import Link

# librdkafka's: how long the first token may take, the pause after a failure, and the part of a token's lifetime that is used.
_FIRST_SECONDS, _RETRY_SECONDS, _LIFETIME_SHARE = 10.0, 10.0, 0.8


def start(link: Link, callback: Callable[[str], Any], argument: str, errors: deque[KafkaError]) -> Callable[[], Any]:
    """Waits for the first token. Returns a function that stops the thread, which also stops when `link` is freed."""
    stopped, attempted, reference = _threads.Flag(), _threads.Flag(), weakref.ref(link)
    first_failure: list[Exception] = []

    def refresh() -> float:
        try:
            token, expiry, *rest = callback(argument)
            extensions = list(rest[1].items()) if len(rest) > 1 else []
            if (lifetime := expiry - time.time()) <= 0:
                errors.append(KafkaError(KafkaError._AUTHENTICATION, "oauth_cb returned an expiry_time that has passed"))
                return _RETRY_SECONDS
            if (alive := reference()) and alive.is_open:
                alive.native.set_token(token, extensions, lifetime)
            return float(min(lifetime * _LIFETIME_SHARE, threading.TIMEOUT_MAX))
        except Exception as error:  # noqa: BLE001
            # The exception's text may have a secret, such as the URL of a token request, and this reason is logged.
            reason = f"oauth_cb must return (token, expiry_time[, principal, extensions]), but failed with {type(error).__name__}"
            if not attempted.is_set:
                first_failure.append(error)
            errors.append(KafkaError(KafkaError._AUTHENTICATION, reason))
            return _RETRY_SECONDS
        finally:
            attempted.set()

    def run() -> None:
        while not stopped.wait(refresh()):
            pass

    stop = weakref.finalize(link, stopped.set)
    _threads.start("weir-oauth", run)
    if not attempted.wait_cooperatively(_FIRST_SECONDS) or errors:
        stop()
        reason = errors[0].str() if errors else f"oauth_cb gave no token within {_FIRST_SECONDS:.0f} seconds"
        raise KafkaException(KafkaError(KafkaError.SASL_AUTHENTICATION_FAILED, reason)) from next(iter(first_failure), None)
    return stop
