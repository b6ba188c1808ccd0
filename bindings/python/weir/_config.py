"""Translates a librdkafka configuration into weir-client's properties and the settings of the Python layer."""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from confluent_kafka import KafkaError, KafkaException

_MAX_INT = 2**31 - 1
_HOUR_MS, _DAY_MS = 3_600_000, 86_400_000

# What `install` adds to every configuration.
DEFAULTS: dict[str, str] = {}

_ALIASES = {
    "metadata.broker.list": "bootstrap.servers",
    "fetch.message.max.bytes": "max.partition.fetch.bytes",
    "sasl.mechanisms": "sasl.mechanism",
    "topic.auto.offset.reset": "auto.offset.reset",
    "topic.offset.store.method": "offset.store.method",
}
# librdkafka's minimum, maximum and default.
_INTEGERS = {
    "auto.commit.interval.ms": (0, _DAY_MS, 5000),
    "connections.max.idle.ms": (0, _MAX_INT, 0),
    "fetch.max.bytes": (0, _MAX_INT - 512, 50 << 20),
    "fetch.min.bytes": (1, 10**8, 1),
    "fetch.wait.max.ms": (0, 300_000, 500),
    "heartbeat.interval.ms": (1, _HOUR_MS, 3000),
    "log_level": (0, 7, 6),
    "max.partition.fetch.bytes": (1, 10**9, 1 << 20),
    "queued.max.messages.kbytes": (1, 2_097_151, 65_536),
    "queued.min.messages": (1, 10**7, 100_000),
    "max.poll.interval.ms": (1, _DAY_MS, 300_000),
    "metadata.max.age.ms": (1, _DAY_MS, 900_000),
    "retry.backoff.max.ms": (1, 300_000, 1000),
    "retry.backoff.ms": (1, 300_000, 100),
    "session.timeout.ms": (1, _HOUR_MS, 45_000),
    "socket.connection.setup.timeout.ms": (1000, _MAX_INT, 30_000),
    "socket.receive.buffer.bytes": (0, 10**8, 0),
    "socket.send.buffer.bytes": (0, 10**8, 0),
    "socket.timeout.ms": (10, 300_000, 60_000),
    "statistics.interval.ms": (0, _DAY_MS, 0),
    "topic.metadata.refresh.interval.ms": (-1, _HOUR_MS, 300_000),
}
_BOOLEANS = {
    "allow.auto.create.topics": False,
    "check.crcs": True,
    "enable.auto.commit": True,
    "enable.auto.offset.store": True,
    "enable.partition.eof": False,
    "enable.ssl.certificate.verification": True,
    "socket.keepalive.enable": False,
}
# The first choice is the default.
_CHOICES = {
    "auto.offset.reset": ("largest", "latest", "end", "smallest", "earliest", "beginning", "error"),
    "group.protocol": ("classic", "consumer"),
    "isolation.level": ("read_committed", "read_uncommitted"),
    "sasl.oauthbearer.method": ("default", "oidc"),
    "security.protocol": ("plaintext", "ssl", "sasl_plaintext", "sasl_ssl"),
    "ssl.endpoint.identification.algorithm": ("https", "none"),
}
_TEXTS = {
    "bootstrap.servers": "",
    "buffer.memory": "",
    "client.id": "rdkafka",
    "client.rack": "",
    "control.memory": "",
    "debug": "",
    "group.id": "",
    "group.instance.id": "",
    "group.remote.assignor": "",
    "partition.assignment.strategy": "range,roundrobin",
    "sasl.kerberos.service.name": "kafka",
    "sasl.mechanism": "GSSAPI",
    "sasl.oauthbearer.config": "",
}


def _names(text: str) -> frozenset[str]:
    return frozenset(text.split())


_TLS = _names("""
    ssl.ca.location ssl.ca.pem ssl.certificate.location ssl.certificate.pem ssl.crl.location ssl.key.location ssl.key.password ssl.key.pem
    ssl.keystore.location ssl.keystore.password
""")
_SASL = _names("""
    sasl.kerberos.keytab sasl.kerberos.principal sasl.oauthbearer.client.credentials.client.id
    sasl.oauthbearer.client.credentials.client.secret sasl.oauthbearer.client.id sasl.oauthbearer.client.secret sasl.oauthbearer.extensions
    sasl.oauthbearer.scope sasl.oauthbearer.token.endpoint.url sasl.password sasl.username
""")
# weir-client has these under the same name and with the same meaning.
_SAME = _names("""
    allow.auto.create.topics auto.offset.reset bootstrap.servers buffer.memory check.crcs client.id client.rack connections.max.idle.ms
    control.memory fetch.min.bytes group.id group.instance.id group.protocol group.remote.assignor heartbeat.interval.ms isolation.level
    max.partition.fetch.bytes max.poll.interval.ms partition.assignment.strategy retry.backoff.max.ms retry.backoff.ms security.protocol
    session.timeout.ms socket.connection.setup.timeout.ms socket.keepalive.enable
""")
# These concern librdkafka's own workings, brokers that weir does not support, or other kinds of client. Nothing is lost without them.
_IRRELEVANT = _names("""
    api.version.fallback.ms api.version.request api.version.request.timeout.ms auto.commit.enable broker.version.fallback builtin.features
    client.software.name client.software.version consume.callback.max.messages enable.random.seed enabled_events internal.termination.signal
    log.connection.close log.queue log.thread.name max.poll.records message.copy.max.bytes message.max.bytes offset.store.path
    offset.store.sync.interval.ms reconnect.backoff.jitter.ms sasl.oauthbearer.sub.claim.name share.acknowledgement.mode
    socket.blocking.max.ms ssl.ca.certificate.stores ssl.engine.id topic.metadata.refresh.fast.cnt topic.metadata.refresh.sparse
    topic.auto.commit.enable topic.auto.commit.interval.ms topic.enable.auto.commit
""")
# A warning for each, unless it has one of the values that describe what weir does anyway.
_IGNORED: list[tuple[frozenset[str], tuple[str, ...], str]] = [
    (_names("fetch.queue.backoff.ms receive.message.max.bytes"), (),
     "buffer.memory limits what is fetched"),
    (_names("fetch.error.backoff.ms topic.metadata.refresh.fast.interval.ms reconnect.backoff.ms"), ("100",),
     "retry.backoff.ms applies to all retries"),
    (_names("reconnect.backoff.max.ms"), ("1000",), "retry.backoff.max.ms applies to all retries"),
    (_names("sasl.kerberos.kinit.cmd sasl.kerberos.min.time.before.relogin"), (), "tickets come from sasl.kerberos.keytab or the ticket cache"),
    (_names("""
        broker.address.family broker.address.ttl client.dns.lookup coordinator.query.interval.ms enable.metrics.push max.in.flight
        max.in.flight.requests.per.connection metadata.recovery.rebootstrap.trigger.ms metadata.recovery.strategy socket.max.fails
        topic.metadata.propagation.max.ms
    """), ("any", "use_all_dns_ips", "rebootstrap", "false"), "weir's consumer has no such setting"),
    (_names("socket.nagle.disable"), ("true",), "Nagle's algorithm is always disabled"),
    (_names("""
        acks batch.num.messages batch.size compression.codec compression.level compression.type delivery.report.only.error
        delivery.timeout.ms enable.gapless.guarantee enable.idempotence linger.ms message.send.max.retries message.timeout.ms partitioner
        produce.offset.report queue.buffering.backpressure.threshold queue.buffering.max.kbytes queue.buffering.max.messages
        queue.buffering.max.ms queuing.strategy request.required.acks request.timeout.ms retries sticky.partitioning.linger.ms
        transaction.timeout.ms transactional.id
    """), (), "it is a producer property"),
]
# Going on without one of these would read other records, or connect less securely, than the program asks for.
_REFUSED: list[tuple[frozenset[str], tuple[str, ...], str]] = [
    (_names("plugin.library.paths"), (), "librdkafka's plug-ins cannot be loaded"),
    (_names("topic.blacklist"), (), "subscribe to the wanted topics instead"),
    (_names("group.protocol.type"), ("consumer",), "it joins only consumer groups"),
    (_names("offset.store.method"), ("broker",), "offsets are stored in the broker"),
    (_names("ssl.cipher.suites ssl.curves.list ssl.sigalgs.list ssl.providers ssl.engine.location"), (), "it does not use OpenSSL"),
    (_names("https.ca.location https.ca.pem"), (), "the token endpoint is verified with the system's certificates; use oauth_cb"),
    (_names("""
        enable.sasl.oauthbearer.unsecure.jwt sasl.oauthbearer.assertion.algorithm sasl.oauthbearer.assertion.claim.aud
        sasl.oauthbearer.assertion.claim.exp.seconds sasl.oauthbearer.assertion.claim.iss sasl.oauthbearer.assertion.claim.jti.include
        sasl.oauthbearer.assertion.claim.nbf.seconds sasl.oauthbearer.assertion.claim.sub sasl.oauthbearer.assertion.file
        sasl.oauthbearer.assertion.jwt.template.file sasl.oauthbearer.assertion.private.key.file
        sasl.oauthbearer.assertion.private.key.passphrase sasl.oauthbearer.assertion.private.key.pem sasl.oauthbearer.grant.type
        sasl.oauthbearer.metadata.authentication.type
    """), ("false", "none", "client_credentials"), "get the token in oauth_cb"),
]
_CALLBACKS = ("error_cb", "oauth_cb", "on_commit", "stats_cb", "throttle_cb")


@dataclass(frozen=True, repr=False)
class Config:
    """A valid configuration. It has passwords, so its repr shows no fields."""

    properties: dict[str, str]
    """For weir-client."""
    values: dict[str, Any]
    """By librdkafka's name, with its defaults."""
    callbacks: dict[str, Callable[..., Any]]
    logger: Any
    warnings: list[str]
    given: frozenset[str]
    """The properties that the program has set."""

    @property
    def is_cooperative(self) -> bool:
        return bool(self.values["group.protocol"] == "consumer" or self.values["partition.assignment.strategy"] == "cooperative-sticky")


def parse(given: Mapping[Any, Any]) -> Config:
    """Raises what confluent-kafka raises for the same mistake."""
    given = {**DEFAULTS, **given}
    given.update(given.pop("default.topic.config", {}))
    if "group.id" not in given:
        raise ValueError("Failed to create consumer: group.id must be set")
    logger = given.pop("logger", None)
    callbacks = {name: given.pop(name) for name in _CALLBACKS if name in given}
    for name, callback in callbacks.items():
        if not callable(callback):
            raise _invalid(f"{name} requires a callable object") if name == "on_commit" else TypeError(f"expected {name} to be callable")
    warnings = ["throttle_cb is never called: weir's consumer does not report throttling"] if "throttle_cb" in callbacks else []
    values: dict[str, Any] = {
        **_TEXTS,
        **_BOOLEANS,
        **{name: default for name, (_, _, default) in _INTEGERS.items()},
        **{name: choices[0] for name, choices in _CHOICES.items()},
    }
    names = frozenset(_ALIASES.get(str(key), str(key)) for key in given)
    for key, value in given.items():
        name, text = _ALIASES.get(str(key), str(key)), "" if value is None else str(value)
        if name in values or name in _TLS or name in _SASL:
            values[name] = _value(name, text)
        elif name not in _IRRELEVANT:
            warnings += _unsupported(name, text)
    _check(values)
    warnings += _unused_security(given, values["security.protocol"])
    if "sasl" not in values["security.protocol"] or values["sasl.mechanism"].upper() != "OAUTHBEARER":
        callbacks.pop("oauth_cb", None)
    properties = _properties(values, "oauth_cb" in callbacks)
    if "auto.offset.reset" not in names:
        # librdkafka's default skips the first records of a new partition, and all records after retention has overtaken a group.
        del properties["auto.offset.reset"]
    return Config(properties, values, callbacks, logger, warnings, names)


def _invalid(reason: str) -> KafkaException:
    return KafkaException(KafkaError(KafkaError._INVALID_ARG, reason))


def _value(name: str, text: str) -> str | int | bool:
    if name in _INTEGERS:
        # Like librdkafka, read "5000.0" as 5000.
        if not (digits := re.match(r"\s*[-+]?(0[xX][0-9a-fA-F]+|[0-9]{1,30})", text)):
            raise _invalid(f'Invalid value "{text}" for configuration property "{name}": expected an integer')
        number, (least, most, _) = int(digits[0], 16 if "x" in digits[0].lower() else 10), _INTEGERS[name]
        if not least <= number <= most:
            raise _invalid(f'Configuration property "{name}" value {number} is outside allowed range {least}..{most}')
        return number
    if name in _BOOLEANS:
        if text.lower() not in ("true", "t", "1", "false", "f", "0"):
            raise _invalid(f'Expected bool value for "{name}": true or false')
        return text.lower() in ("true", "t", "1")
    if name in _CHOICES:
        if text.lower() not in _CHOICES[name]:
            raise _invalid(f'Invalid value "{text}" for configuration property "{name}": expected one of {", ".join(_CHOICES[name])}')
        return text.lower()
    if name == "partition.assignment.strategy":
        return ",".join(filter(None, map(str.strip, text.split(","))))
    return text


def _unsupported(name: str, text: str) -> list[str]:
    """The warning about a property that has no effect, if it needs one."""
    for names, harmless, reason in _IGNORED:
        if name in names:
            return [] if text.lower() in harmless else [f"Configuration property {name} is ignored: {reason}"]
    for names, harmless, reason in _REFUSED:
        if name in names:
            if text and text.lower() not in harmless:
                raise _invalid(f'Configuration property "{name}" is not supported by weir\'s consumer: {reason}')
            return []
    raise _invalid(f'No such configuration property: "{name}"')


def _unused_security(given: Mapping[Any, Any], protocol: str) -> list[str]:
    """A program that names a login or a certificate probably expects a secure connection."""
    unused = (set() if "sasl" in protocol else {"sasl.mechanism", "sasl.mechanisms", "sasl.username"}) | (set() if "ssl" in protocol else _TLS)
    return [f"Configuration property {name} is ignored: security.protocol is {protocol}" for name in sorted(unused) if given.get(name)]


def _check(values: dict[str, Any]) -> None:
    assignors = set(values["partition.assignment.strategy"].split(","))
    if not assignors <= {"range", "roundrobin"} and assignors != {"cooperative-sticky"}:
        raise _invalid(f'Invalid partition.assignment.strategy "{values["partition.assignment.strategy"]}": '
                       "expected range, roundrobin or both, or cooperative-sticky alone")
    if values["group.protocol"] == "classic" and values["max.poll.interval.ms"] < values["session.timeout.ms"]:
        raise _invalid("Failed to create consumer: `max.poll.interval.ms` must be >= `session.timeout.ms`")


def _properties(values: dict[str, Any], has_oauth_cb: bool) -> dict[str, str]:
    properties = {name: values[name] for name in _SAME}
    refresh_ms = values["topic.metadata.refresh.interval.ms"]
    properties |= {
        "fetch.max.bytes": max(values["fetch.max.bytes"], 1),
        "fetch.max.wait.ms": values["fetch.wait.max.ms"],
        "metadata.max.age.ms": min(refresh_ms, values["metadata.max.age.ms"]) if refresh_ms > 0 else values["metadata.max.age.ms"],
        "receive.buffer.bytes": values["socket.receive.buffer.bytes"] or "",
        "request.timeout.ms": values["socket.timeout.ms"],
        "send.buffer.bytes": values["socket.send.buffer.bytes"] or "",
        # The Python layer stores and commits offsets by librdkafka's rules.
        "enable.auto.commit": False,
    }
    if values["group.protocol"] == "classic":
        del properties["group.remote.assignor"]
        # librdkafka accepts this, and programs lower only the timeout.
        if values["heartbeat.interval.ms"] >= values["session.timeout.ms"]:
            properties["heartbeat.interval.ms"] = max(values["session.timeout.ms"] // 3, 1)
    if "ssl" in values["security.protocol"]:
        properties |= {name: values[name] for name in _TLS if name in values}
        properties["enable.ssl.certificate.verification"] = values["enable.ssl.certificate.verification"]
        properties["ssl.endpoint.identification.algorithm"] = values["ssl.endpoint.identification.algorithm"]
        if properties.get("ssl.ca.location") == "probe":
            del properties["ssl.ca.location"]
        if properties.get("ssl.keystore.location"):
            properties["ssl.keystore.type"] = "PKCS12"
    if "sasl" in values["security.protocol"] and not has_oauth_cb:
        properties |= {name: values[name] for name in (*_SASL, "sasl.mechanism", "sasl.kerberos.service.name") if name in values}
        if values["sasl.oauthbearer.method"] == "oidc":
            properties["sasl.oauthbearer.method"] = "oidc"
    return {name: str(value).lower() if isinstance(value, bool) else str(value) for name, value in properties.items() if value != ""}
