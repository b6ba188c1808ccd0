"""References to config providers in dynamic configs: rotation, restrictions, and secrecy."""

import os
import ssl

import pytest

from configs.ways import BROKER, DIRECTORY_PROVIDER, INVALID_REQUEST, PROVIDER, accept, alter, describe, references, restart, table
from install.program import contains, run
from weirtest.encrypted import Listeners
from weirtest.kit import check, equal
from weirtest.weir import Weir

CANARY = "canary-secret"
PREFIX = "errors.deadletterqueue.topic.name.prefix"
KEY, CHAIN, LOCATION, STORE_PASSWORD = (f"listener.name.ssl.ssl.keystore.{it}" for it in ("key", "certificate.chain", "location", "password"))


def serves(listeners, identity):
    return listeners.connect("SSL").socket.getpeercert(True) == ssl.PEM_cert_to_DER_cert(identity.certificate.read_text())


def check_secrecy(server, *texts):
    stored = b"".join(path.read_bytes() for path in server.data.glob("__cluster_metadata-0/*")).decode(errors="replace")
    for text in (stored, server.log.read_text(), *map(str, texts)):
        check(CANARY not in text and "PRIVATE KEY" not in text, "a secret is in", text)


@pytest.mark.external
@pytest.mark.parametrize("store", ["PEM", "PKCS12"])
def test_setting_a_reference_again_rotates_the_certificate(test, store):
    listeners, secrets = Listeners(test.scratch, SSL="SSL"), test.scratch / "secrets"

    def renew(number):
        it, password = listeners.authority.issue(f"broker-{number}", "/CN=broker"), f"{CANARY}-{number}"
        if store == "PEM":
            return it, references(secrets, {KEY: it.key.read_text(), CHAIN: it.certificate.read_text()})
        it.pkcs12(password).replace(test.scratch / "store.p12")
        return it, references(secrets, {STORE_PASSWORD: password})
    identity, configs = renew(0)
    location = {LOCATION: "" if store == "PEM" else test.scratch / "store.p12"}
    server = Weir(test, overrides=listeners.properties() | PROVIDER | location | configs, ports=listeners.ports)
    for number in (1, 2):
        identity, _ = renew(number)
        accept(server.wire(), BROKER, 1, configs)
        check(serves(listeners, identity), f"rotation {number} has no effect")
    name = next(iter(configs))
    for content in (CANARY, None):
        (secrets / name).write_text(content) if content else (secrets / name).unlink()
        error, message = alter(server.wire(), BROKER, 1, configs)
        equal(error, INVALID_REQUEST, f"the error, with {message}")
        check_secrecy(server, message)
    accept(server.wire(), BROKER, 1, {"log.retention.ms": 1000})
    check(serves(listeners, identity) and server.said("WARN", "keeping the previous value", name), server.tail())
    identity, _ = renew(3)
    restart(server)
    check(serves(listeners, identity), "startup did not read the references")
    check_secrecy(server, describe(server.wire(), BROKER, 1))
    test.prove("an unchanged reference is read again; a broken or missing secret is refused and changes nothing")


@pytest.mark.external
def test_a_stored_reference_that_fails_blocks_a_tls_listener(test):
    listeners, secrets = Listeners(test.scratch, SSL="SSL"), test.scratch / "secrets"
    server = Weir(test, overrides=listeners.properties() | PROVIDER, ports=listeners.ports)
    file, renewed = server.dir / "server.properties", listeners.authority.issue("renewed", "/CN=broker")
    contains(alter(server.wire(), BROKER, 1, {LOCATION: "${other:a:b}"})[1], "does not declare its provider")
    accept(server.wire(), BROKER, 1, references(secrets, {LOCATION: renewed.pem}))
    server.stop()
    run(test, "plan", "--takeover", file)
    for content, words in ((f"/{CANARY}", "${dir:"), (None, "cannot resolve the dynamic config")):
        (secrets / LOCATION).write_text(content) if content else (secrets / LOCATION).unlink()
        for said in (run(test, "plan", "--takeover", file, code=3).stdout, server.start_fails()):
            contains(said, LOCATION, words)
            check_secrecy(server, said)
    test.expect_errors("listener SSL")
    server.command += ["--override", f"dynamic.config.ignore={LOCATION}"]
    server.start()
    check(serves(listeners, listeners.identity), "the file's certificate is not served")
    test.prove("the plan and startup name the reference, and dynamic.config.ignore is the way out")


def test_a_stored_retention_that_cannot_be_resolved_refuses_startup(test):
    name, secrets = "log.retention.ms", test.scratch / "secrets"
    server = Weir(test, overrides=PROVIDER)
    accept(server.wire(), BROKER, "", PROVIDER | references(secrets, {name: -1, "num.io.threads": 8}))
    server.stop()
    for file in list(secrets.iterdir()):
        file.unlink()
    test.expect_errors("cannot resolve the dynamic config")
    for said in (run(test, "plan", "--takeover", server.dir / "server.properties", code=3).stdout, server.start_fails()):
        contains(" ".join(said.split()), f"cannot resolve the dynamic config {name}", "dynamic.config.ignore")
    server.command += ["--override", f"dynamic.config.ignore={name}"]
    server.start()
    test.prove("the default retention never replaces a reference silently; a config without effect does not refuse startup")


def test_what_a_request_may_read(test):
    allowed, package = test.scratch / "allowed", DIRECTORY_PROVIDER.rpartition(".")[0]
    inside, outside = (references(it, {PREFIX: CANARY}) for it in (allowed, test.scratch / "other"))
    (allowed / "link").symlink_to(test.scratch / "other" / PREFIX)
    os.mkfifo(allowed / "pipe")
    server = Weir(test, prefix=["env", f"HIDDEN={CANARY}"], overrides=PROVIDER | {
        "config.providers": "dir,env,file", "config.providers.dir.param.allowed.paths": allowed,
        "config.providers.env.class": f"{package}.EnvVarConfigProvider", "config.providers.env.param.allowlist.pattern": "KAFKA_.*",
        "config.providers.file.class": f"{package}.FileConfigProvider"})
    client = server.wire()
    for configs, words in [
        (outside, "outside allowed.paths"),
        ({PREFIX: f"${{dir:{allowed}:link}}"}, "outside allowed.paths"),
        ({PREFIX: f"${{dir:{allowed}/../other:{PREFIX}}}"}, "outside allowed.paths"),
        ({PREFIX: f"${{dir:{allowed}:pipe}}"}, "not a regular file"),
        ({PREFIX: "${env:HIDDEN}"}, "allowlist.pattern"),
        ({PREFIX: f"${{file:{allowed}/{PREFIX}:key}}"}, "has no property"),
        ({"config.providers.dir.param.allowed.paths": "/"}, "Cannot declare"),
        ({"config.providers.dir.class": f"{package}.FileConfigProvider"}, "Cannot declare"),
        ({"config.providers": "own", "config.providers.own.class": f"{package}.FileConfigProvider"}, "Cannot declare"),
        (PROVIDER | {"log.retention.ms": inside[PREFIX]}, "not a number"),
        (PROVIDER | {"cordoned.log.dirs": inside[PREFIX]}, "Missing entries : ${dir:"),
    ]:
        error, message = alter(client, BROKER, 1, configs)
        check(error == INVALID_REQUEST and words in message, configs, error, message)
        check_secrecy(server, message)
    accept(client, BROKER, "", inside)
    described = [describe(client, BROKER, name) for name in ("", 1)]
    equal([it[PREFIX]["value"] for it in described], [inside[PREFIX]] * 2, "the described values")
    check_secrecy(server, described)
    test.prove("allowed.paths and allowlist.pattern hold for requests, which cannot declare a provider; only references are stored and shown")


@pytest.mark.external
def test_no_config_shows_what_a_provider_gave(test):
    listeners = Listeners(test.scratch, SSL="SSL")
    server = Weir(test, overrides=listeners.properties() | PROVIDER, ports=listeners.ports)
    client, said = server.wire(), []
    names = [f"listener.name.ssl.{name}" if name.startswith("ssl.") else name for name in [*table("broker"), "ssl.crl.location"]]
    # Two forms, because a message may repeat a part of a value, or escape it.
    for secret in (CANARY.title(), f"{CANARY.title()} 'ü\"\\:1, {CANARY}\n{CANARY}=\t\n"):
        for name in sorted(set(names) - {"config.providers", "max.connections.per.ip.overrides"}):
            said.append(alter(client, BROKER, 1, PROVIDER | references(test.scratch / "secrets", {name: secret}))[1])
        said.append(describe(client, BROKER, 1))
    shown = [text for text in (*map(str, said), server.log.read_text()) if CANARY in text.lower()]
    equal(shown, [], "texts with the secret")
    test.prove(f"{len(names)} configs")
