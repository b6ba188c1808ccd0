"""Valid, ignored, refused and secure configurations."""

import logging
import time

import confluent_kafka
import pytest
from confluent_kafka import KafkaError, KafkaException, TopicPartition

from python.support import MARK, outcome, poll_until, read
from weirtest import certificates, logins
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.weir import topic_of

pytestmark = MARK


def test_the_same_configurations_are_valid(t):
    cases = [
        {"no.such.thing": 1}, {"session.timeout.ms": "soon"}, {"session.timeout.ms": 0}, {"session.timeout.ms": 6e3}, {"session.timeout.ms": None},
        {"fetch.min.bytes": "0x10"}, {"fetch.min.bytes": 2**31 - 1}, {"enable.auto.commit": "maybe"}, {"enable.auto.commit": "F"},
        {"auto.offset.reset": "none"}, {"auto.offset.reset": "Smallest"}, {"default.topic.config": {"auto.offset.reset": "x"}},
        {"isolation.level": "x"}, {"partition.assignment.strategy": "sticky"}, {"partition.assignment.strategy": "range,cooperative-sticky"},
        {"partition.assignment.strategy": "roundrobin, range"}, {"max.poll.interval.ms": 1000}, {"error_cb": 1}, {"on_commit": 1}, {"logger": None},
        {"group.instance.id": None}, {"linger.ms": 5}, {"api.version.request": True}, {"sasl.username": "unused", "ssl.ca.location": "probe"},
        {"bootstrap.servers": f"PLAINTEXT://{t.bootstrap}"}, {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanisms": "PLAIN"},
        {"security.protocol": "ssl", "ssl.ca.location": str(t.scratch / "missing")}, {"fetch.wait.max.ms": 0}, {"auto.commit.interval.ms": 0},
        {"session.timeout.ms": 3000}, {"fetch.min.bytes": 0}, {"topic.enable.auto.commit": False}, {"topic.offset.store.method": "broker"},
    ]
    for arguments in [*((t.config() | case,) for case in cases), (), ({},), ("text",), ({"bootstrap.servers": t.bootstrap},)]:
        stock, ours = (outcome(lambda kind=kind, arguments=arguments: kind(*arguments).close()) for kind in (confluent_kafka.Consumer, t.weir.Consumer))
        equal(ours, stock, f"the outcome of {arguments}")
    t.prove(f"{len(cases) + 4} configurations are accepted or refused as by the stock consumer")


def test_a_setting_without_effect_is_refused_or_logged(t):
    refused = {"buffer.memory": "lots", "ssl.cipher.suites": "AES", "plugin.library.paths": "x", "topic.blacklist": "x", "bootstrap.servers": "",
               "sasl.oauthbearer.assertion.file": "x", "group.protocol.type": "connect"}
    for settings in [*({name: value} for name, value in refused.items()), {"buffer.memory": 1000},
                     {"enable.ssl.certificate.verification": False, "security.protocol": "ssl"}]:
        with pytest.raises(KafkaException) as raised:
            t.weir.Consumer(t.config() | settings)
        error = raised.value.args[0]
        check(error == KafkaError._INVALID_ARG and next(iter(settings)) in error.str(), settings, error)
    lines, handler = [], logging.Handler()
    handler.emit = lambda record: lines.append(record.getMessage())
    logging.getLogger("weir").addHandler(handler)
    t.consumer(fetch_queue_backoff_ms=1, acks="all", throttle_cb=print, socket_nagle_disable=True, api_version_request=True,
               sasl_username="alice", sasl_password=logins.CANARY, ssl_ca_location="ca.pem", ssl_key_location=None).close()
    warnings = [it for it in lines if it.startswith("CONFWARN")]
    names = ("fetch.queue.backoff.ms", "acks", "throttle_cb", "sasl.username", "ssl.ca.location")
    check(len(warnings) == len(names) and all(name in " ".join(warnings) for name in names) and logins.CANARY not in " ".join(lines), lines)
    t.prove("unsupported settings are named in an error or a warning")


def test_tls_with_passwords_and_tokens(t):
    authority, provider = certificates.Authority(t.scratch), logins.Provider(t)
    secured = logins.Secured(t, provider, identity=authority.issue("broker"))
    server = secured.weir()
    topic = topic_of(t, server)
    t.produce(topic, [b"secret"], **{"bootstrap.servers": server.bootstrap})

    lines, handler = [], logging.Handler()
    handler.emit = lambda record: lines.append(record.getMessage())
    logging.getLogger("weir").addHandler(handler)
    logging.getLogger("weir").setLevel(logging.DEBUG)

    def secure(**settings):
        consumer = t.consumer(**{"bootstrap_servers": secured.address, "security_protocol": "SASL_SSL", "ssl_ca_location": authority.certificate,
                                 "debug": "all", **settings})
        consumer.assign([TopicPartition(topic, 0, 0)])
        return consumer

    errors = []
    consumer = secure(sasl_mechanisms="SCRAM-SHA-512", sasl_username="alice", sasl_password="wrong", error_cb=errors.append)
    equal(poll_until(lambda: KafkaError._AUTHENTICATION in errors, lambda: f"a failed login: {errors}", consumer), [], "messages")
    consumer.set_sasl_credentials("alice", logins.PASSWORD)
    equal(read(consumer, 1)[0].value(), b"secret", "the record after set_sasl_credentials")

    arguments, token = [], provider.token()

    def oauth_cb(argument):
        arguments.append(argument)
        return token, time.time() + (10 * WAIT if len(arguments) > 1 else 3), "alice", {"cluster": "one"}

    consumer = secure(sasl_mechanism="OAUTHBEARER", sasl_oauthbearer_config="scope=x", oauth_cb=oauth_cb)
    wait_until(lambda: arguments == ["scope=x"] * 2, "a new token without a poll")
    equal(read(consumer, 1)[0].value(), b"secret", "the record with oauth_cb")
    for callback, cause in ((lambda _: None, TypeError), (lambda _: {}[logins.CANARY], KeyError)):
        with pytest.raises(KafkaException, match="oauth_cb must return") as raised:
            secure(sasl_mechanism="OAUTHBEARER", oauth_cb=callback)
        check(logins.CANARY not in str(raised.value) and type(raised.value.__cause__) is cause, raised.value)
    consumer = secure(sasl_mechanism="OAUTHBEARER", sasl_oauthbearer_method="oidc", sasl_oauthbearer_client_id="alice",
                      sasl_oauthbearer_client_secret=logins.CANARY, sasl_oauthbearer_token_endpoint_url=f"{provider.url}/token")
    equal(read(consumer, 1)[0].value(), b"secret", "the record with OIDC")
    consumer = secure(sasl_mechanism="PLAIN", sasl_username="alice", sasl_password=logins.PASSWORD, ssl_ca_location="probe", error_cb=errors.append)
    equal(poll_until(lambda: KafkaError._SSL in errors, lambda: f"an untrusted certificate: {errors}", consumer), [], "messages")
    check(lines, "nothing was logged")
    equal([it for it in map(str, lines + errors) if any(secret in it for secret in (logins.PASSWORD, logins.CANARY, token))], [], "lines with secrets")
    t.prove("SCRAM, set_sasl_credentials, oauth_cb and OIDC work over TLS, an untrusted broker is refused, and no secret is logged")
