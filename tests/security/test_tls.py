"""TLS with real clients: every store format, refused certificates, refused settings, and rotation."""

import json
import os
import random
import shutil
import ssl
import subprocess
import time
import urllib.error
import urllib.request

import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

from tier.partition import health
from weirtest import brokers, jvm, wire
from weirtest.budgeted import create
from weirtest.certificates import PASSWORD, Authority, run
from weirtest.encrypted import Listeners
from weirtest.frames import Unanswered
from weirtest.kit import WAIT, check, equal, wait_until
from weirtest.weir import Weir

pytestmark = pytest.mark.external

BINARY = brokers.BINARY
CLIENTS = brokers.INTEROP / "tls"
KEY_PASSWORD = "key-secret"
REQUIRED = {"ssl.client.auth": "required"}
DENIED, INVALID_REQUEST = 29, 42


def start(test, listeners, overrides=None, **own):
    server = Weir(test, overrides=listeners.properties(**own) | (overrides or {}), ports=listeners.ports)
    create(server.wire(), "t")
    return server


def stores(identity):
    """Kafka's properties for each store format, with a trust store of the same format."""
    authority = identity.authority
    # The only encryption that Kafka reads on JDK 17.
    key = identity.encrypted_key(KEY_PASSWORD, "-v1", "PBE-SHA1-3DES")
    text = [" ".join(path.read_text().split("\n")) for path in (key, identity.certificate, authority.certificate)]
    return {
        "PEM": identity.properties(),
        "INLINE": {"ssl.keystore.type": "PEM", "ssl.keystore.key": text[0], "ssl.key.password": KEY_PASSWORD,
                   "ssl.keystore.certificate.chain": text[1], "ssl.truststore.type": "PEM", "ssl.truststore.certificates": text[2]},
        # The JVM opens PKCS12 under the type JKS, and a JKS trust store without its password.
        "JKS": {"ssl.keystore.type": "JKS", "ssl.keystore.location": identity.jks(PASSWORD, KEY_PASSWORD), "ssl.keystore.password": PASSWORD,
                "ssl.key.password": KEY_PASSWORD, "ssl.truststore.type": "JKS", "ssl.truststore.location": authority.truststore("JKS")},
        "PKCS12": {"ssl.keystore.type": "JKS", "ssl.keystore.location": identity.pkcs12(), "ssl.keystore.password": PASSWORD,
                   "ssl.truststore.type": "PKCS12", "ssl.truststore.location": authority.truststore("PKCS12"), "ssl.truststore.password": PASSWORD}}


def client_file(test, address, properties):
    path = test.scratch / test.name("client.properties")
    path.write_text("".join(f"{k}={v}\n" for k, v in {"bootstrap.servers": address, "security.protocol": "SSL", **properties}.items()))
    return path


def command(*arguments, stdin="", variables=None):
    return subprocess.run([BINARY, *map(str, arguments)], input=stdin, capture_output=True, text=True, timeout=WAIT, check=False,
                          env=os.environ | (variables or {}))


def succeeds(*arguments, stdin=""):
    done = command(*arguments, stdin=stdin)
    check(done.returncode == 0, arguments, done.stderr)
    return done.stdout


def fails(words, *arguments, variables=None, code=1):
    done = command(*arguments, variables=variables)
    said = done.stdout + done.stderr
    check(done.returncode == code and all(str(word) in said for word in words) and "secret" not in said and "timed out" not in said, words, said)


def logs(server, words, attempt, *arguments):
    """Repeats an attempt until the broker logs it, which it does only a few times a second."""
    wait_until(lambda: (attempt(*arguments), server.said(*words))[1], f"a log line with {words}", pause=0.2)


def weir_round_trip(file):
    value = random.randbytes(50_000).hex() + "\n"
    succeeds("produce", "--command-config", file, "-t", "t", stdin=value)
    check(succeeds("consume", "--command-config", file, "-t", "t", "-o", "-1", "-c", "1") == value, f"weir's record differs with {file}")


def java(test, *files):
    *launch, classpath = brokers.java_command("4.4.0")
    out = test.run(*launch, f"{classpath}:{CLIENTS}", "TlsClients", "t", *files)
    return [line.removeprefix("result: ") for line in out.splitlines() if line.startswith("result: ")]


def franz(test, address, authority, identity=None):
    return test.run(CLIENTS / "franz_tls", address, "t", authority.certificate, *([identity.pem] if identity else [])).strip()


def librdkafka(properties, identity=None):
    """"ok" after a round trip, or the first TLS error."""
    own = {"ssl.certificate.location": str(identity.certificate), "ssl.key.location": str(identity.key)} if identity else {}
    outcomes, value = [], random.randbytes(100_000)
    properties = {**properties, **own, "log_level": 0}
    producer = Producer({**properties, "error_cb": lambda error: error.code() != KafkaError._ALL_BROKERS_DOWN and outcomes.append((error, None))})
    producer.produce("t", value, partition=0, on_delivery=lambda error, message: outcomes.append((error, message.offset())))
    wait_until(lambda: producer.poll(0.05) >= 0 and outcomes, "librdkafka's outcome", pause=0)
    error, offset = outcomes[0]
    if error:
        producer.purge()
        return error.str()
    consumer = Consumer({**properties, "group.id": "none", "enable.auto.commit": False, "fetch.wait.max.ms": 20})
    consumer.assign([TopicPartition("t", 0, offset)])
    found = consumer.poll(WAIT).value()
    consumer.close()
    return "ok" if found == value else "differs"


@pytest.mark.seconds(12)
@pytest.mark.jvm
def test_every_client_with_every_store_format(test):
    listeners = Listeners(test.scratch, **dict.fromkeys(["PEM", "INLINE", "JKS", "PKCS12", "OPEN", "OLD"], "SSL"))
    authority, identity = listeners.authority, listeners.authority.issue("node", key="rsa")
    formats = stores(identity)
    cleared = {"INLINE": {"ssl.keystore.location": "", "ssl.truststore.location": ""}}
    own = {name: REQUIRED | cleared.get(name, {}) | properties for name, properties in formats.items()}
    suite = "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256"
    own["OLD"] = REQUIRED | {"ssl.enabled.protocols": "TLSv1.2,TLSv1.1", "ssl.cipher.suites": f"{suite},TLS_RSA_WITH_AES_128_CBC_SHA"}
    server = start(test, listeners, **own)
    clients = formats | {"OPEN": authority.properties(), "OLD": formats["PEM"]}
    files = [client_file(test, listeners.addresses[name], properties) for name, properties in clients.items()]
    equal(java(test, *files), ["ok"] * len(files), "Java")
    for name, file in zip(clients, files, strict=True):
        mine = None if name == "OPEN" else identity
        equal(librdkafka(listeners.librdkafka(name), mine), "ok", f"librdkafka on {name}")
        equal(franz(test, listeners.addresses[name], authority, mine), "ok", f"franz-go on {name}")
        weir_round_trip(file)
    test.prove("Java, librdkafka, franz-go and weir use SSL, and mutual TLS with PEM files, inline encrypted PEM, JKS and PKCS12")

    equal(listeners.connect("OLD", listeners.context(identity)).socket.cipher()[:2], ("ECDHE-ECDSA-CHACHA20-POLY1305", "TLSv1.2"), "cipher")
    fails(["ssl.enabled.protocols"], "topic", "--list", "--command-config", files[-1], "-X", "ssl.enabled.protocols=TLSv1.3")
    check(server.said("WARN", "TLSv1.1") and server.said("WARN", "TLS_RSA_WITH_AES_128_CBC_SHA"), server.tail())
    test.prove("ssl.enabled.protocols and ssl.cipher.suites are applied")

    names = {"ssl.ca.location": authority.certificate, "ssl.certificate.location": identity.certificate, "ssl.key.password": KEY_PASSWORD,
             "ssl.key.location": identity.encrypted_key(KEY_PASSWORD)}
    file = client_file(test, listeners.addresses["PEM"], names)
    for arguments in (["topic", "--list"], ["group", "--list"], ["bench", "produce", "--num-records", 100], ["bench", "fetch"]):
        succeeds(*arguments, "--command-config", file)
    authorities = test.scratch / "authorities"
    authorities.mkdir()
    shutil.copy(authority.certificate, authorities / "ca.pem")
    fails(["openssl rehash"], "topic", "--list", "--command-config", file, "-X", f"ssl.ca.location={authorities}")
    test.run("openssl", "rehash", authorities)
    succeeds("topic", "--list", "--command-config", file, "-X", f"ssl.ca.location={authorities}")
    fails(["TLS handshake"], "topic", "--list", "--command-config", file, "-X", "ssl.ca.location=probe")
    shown = [succeeds("config", "--describe", "--entity-type", "brokers", "--entity-name", 1, "--all", "--command-config", file),
             succeeds("plan", server.dir / "server.properties"), server.log.read_text(), str(server.metrics())]
    check("ssl.keystore.password" in shown[0] and "tls handshakes" in shown[1], shown[:2])
    check(not any(secret in text for text in shown for secret in (PASSWORD, KEY_PASSWORD, "PRIVATE KEY")), "a secret is shown")
    test.prove("every command connects with librdkafka's names; no secret is in DescribeConfigs, the plan, the log or the metrics")


@pytest.mark.seconds(8)
@pytest.mark.jvm
def test_wrong_expired_and_missing_certificates(test):
    listeners = Listeners(test.scratch, MUTUAL="SSL", MAPPED="SSL", ASKING="SSL")
    authority, other = listeners.authority, Authority(test.scratch, "other")
    mapped = REQUIRED | {"ssl.principal.mapping.rules": "RULE:^CN=(good)$/$1/"}
    server = start(test, listeners, MUTUAL=REQUIRED, MAPPED=mapped, ASKING={"ssl.client.auth": "requested"})
    address, good = listeners.addresses["MUTUAL"], authority.issue("good")
    # An authority of the same name, so that clients offer the certificate.
    foreign = Authority(test.scratch / "forged").issue("foreign")
    expired = authority.issue("expired", days=(-9, -2))
    bad = [(None, "sent no certificate"), (foreign, "not signed by a trusted"), (expired, "expired on")]
    files = []
    for identity, cause in bad:
        files.append(client_file(test, address, (identity.properties() if identity else {}) | authority.properties()))
        words = ["expired on", expired.pem] if identity is expired else ["TLS handshake with", "alert"]
        fails(words, "topic", "--list", "--command-config", files[-1])
        check("tls" in franz(test, address, authority, identity), f"franz-go is not refused: {cause}")
        check("alert" in librdkafka(listeners.librdkafka("MUTUAL"), identity), f"librdkafka is not refused: {cause}")
        logs(server, ["TLS handshake failed", cause], franz, test, address, authority, identity)
    files.append(client_file(test, address, good.properties() | other.properties()))
    odd = authority.issue("odd", subject='/DC=org/C=DE/O=A, B \\+ "C"; <d>/OU=#1=x+UID=u/emailAddress=a@b.c/serialNumber=7/CN= Zo\u00eb ')
    *outcomes, subject = java(test, *files, odd.certificate)
    equal(outcomes, ["SslAuthenticationException"] * len(files), "Java's errors")
    equal(server.metrics()['weir_tls_handshakes_total{listener="MUTUAL",result="ok"}'], "0", "accepted handshakes")
    test.prove("Java, librdkafka, franz-go and weir are refused, each with a TLS error, and the broker logs the cause")

    listeners.connect("ASKING").topics()
    listeners.connect("MAPPED", listeners.context(good)).topics()
    logs(server, ["no rule of ssl.principal.mapping.rules", json.dumps(subject, ensure_ascii=False)],
         fails, ["certificate"], "topic", "--list", "--command-config", client_file(test, listeners.addresses["MAPPED"], odd.properties()))
    test.prove(f"a subject is spelled as in Java, and refused if no rule matches: {subject}")

    fails(["not signed by a trusted authority"], "topic", "--list", "--command-config", files[-1])
    fails(["not signed by a trusted authority"], "topic", "--list", "--command-config", client_file(test, address, {}))
    logs(server, ["sent a TLS handshake", "security.protocol"],
         fails, ["may not use TLS"], "topic", "--list", "--command-config", files[-1], "-b", server.bootstrap)
    logs(server, ["plaintext instead of TLS", "security.protocol must be SSL"], fails, ["may expect TLS"], "topic", "--list", "-b", address)
    test.prove("an untrusted broker is refused; plaintext on a TLS port and the reverse are explained on both ends")


@pytest.mark.seconds(2)
def test_the_client_verifies_the_host_name(test):
    listeners = Listeners(test.scratch, WRONG="SSL", COMMON="SSL", PINNED="SSL")
    authority, own = listeners.authority, test.scratch / "self-signed.pem"
    run("openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-keyout", own, "-out", own, "-subj", "/CN=x", "-addext", "subjectAltName=IP:127.0.0.1")
    pinned = {"ssl.keystore.location": own, "ssl.truststore.location": own}
    server = start(test, listeners, WRONG=authority.issue("wrong", subject="/CN=localhost", names="DNS:kafka.example").properties(),
                   COMMON=authority.issue("localhost", names="IP:127.0.0.1").properties(), PINNED=REQUIRED | pinned)
    warnings = [line for line in server.log.read_text().splitlines() if "not for the advertised host" in line]
    check(len(warnings) == 1 and all(it in warnings[0] for it in ("WRONG", "kafka.example", "127.0.0.1")), warnings)
    wrong, common = (client_file(test, listeners.addresses[name].replace("127.0.0.1", "localhost"), authority.properties())
                     for name in ("WRONG", "COMMON"))
    fails(["not valid for the host name", "kafka.example"], "topic", "--list", "--command-config", wrong)
    succeeds("topic", "--list", "--command-config", wrong, "-X", "ssl.endpoint.identification.algorithm=")
    succeeds("topic", "--list", "--command-config", common)
    succeeds("topic", "--list", "--command-config", client_file(test, listeners.addresses["PINNED"], pinned))
    test.prove("a wrong name is refused unless verification is off; a common name and a pinned self-signed certificate work as in Java")


@pytest.mark.seconds(4)
@pytest.mark.jvm
def test_unusable_stores_and_settings_refuse_startup(test):
    listeners = Listeners(test.scratch, SSL="SSL")
    authority, identity = listeners.authority, listeners.identity
    jks, p12, p8 = identity.jks(PASSWORD, KEY_PASSWORD), identity.pkcs12(), identity.encrypted_key(KEY_PASSWORD)
    cut, mixed = test.scratch / "cut.jks", test.scratch / "mixed.pem"
    cut.write_bytes(jks.read_bytes()[:300])
    mixed.write_text(authority.key.read_text() + identity.certificate.read_text())
    stores = [
        (jks, {"ssl.keystore.password": "wrong-secret"}, "ssl.keystore.password is wrong"),
        (jks, {"ssl.keystore.password": PASSWORD}, "ssl.key.password is wrong"),
        (p12, {"ssl.keystore.password": "wrong-secret"}, "ssl.keystore.password is wrong"),
        (p8, {"ssl.key.password": "wrong-secret"}, "ssl.key.password is wrong"),
        (cut, {"ssl.keystore.password": PASSWORD}, "truncated"),
        (mixed, {}, "not that of the first certificate"),
        (identity.key, {}, "no certificate"),
        (identity.certificate, {}, "no private key"),
        (authority.issue("weak", key="rsa1024").pem, {}, "RSA with 2048"),
        (test.scratch / "missing", {}, "No such file"),
        (BINARY, {}, "larger than 1 MiB")]
    cases = [({"ssl.keystore.location": path, **more}, [path, cause]) for path, more, cause in stores]
    cases += [({name: value}, [name, value]) for name, value in {
        "ssl.engine.factory.class": "com.example.Factory", "ssl.provider": "Conscrypt", "security.providers": "com.example.Provider",
        "ssl.keystore.type": "PKCS11", "ssl.enabled.protocols": "TLSv1.1", "ssl.cipher.suites": "TLS_RSA_WITH_AES_128_CBC_SHA",
        "listener.name.ssl.ssl.client.auth": "always"}.items()]
    cases += [({"ssl.principal.mapping.rules": "RULE:(?=a)/b/"}, ["look-around"]),
              (REQUIRED | {"ssl.truststore.location": ""}, ["needs ssl.truststore.location"]),
              ({"ssl.truststore.location": p12}, [p12, "ssl.truststore.password"])]
    data = test.scratch / "data"
    for properties, words in cases:
        properties = listeners.properties() | {"controller.listener.names": "CONTROLLER", "log.dirs": data, "http.listener": ""} | properties
        for verb in ("plan", "server"):
            fails(["listener SSL", *words], verb, *(f"--override={name}={value}" for name, value in properties.items()))
        check(not data.exists(), "a refused startup wrote", properties)
    test.prove(f"{len(cases)} mistakes are named by weir plan and weir server, with their file, before anything is written")


@pytest.mark.seconds(5)
@pytest.mark.parametrize("days, cause", [((-9, -2), "expired on"), ((2, 9), "not valid before")])
def test_a_certificate_outside_its_dates_stops_only_its_listener(test, days, cause):
    test.expect_errors(cause)
    listeners = Listeners(test.scratch, SSL="SSL")
    store, valid = listeners.identity.pem, listeners.identity.pem.read_text()
    shutil.copy(listeners.authority.issue("old", days=days).pem, store)
    server = start(test, listeners)
    equal(server.wire().produce("t", 0, wire.batch([b"x"])), (0, 0), "Produce on the plaintext listener")
    server.said_soon("ERROR", "listener SSL", cause)
    wait_until(lambda: cause in health(server)["problems"].get("tls_certificate", ""), "/health names the certificate")
    with pytest.raises(ssl.SSLCertVerificationError):
        listeners.connect("SSL")
    plan = command("plan", server.dir / "server.properties")
    check(plan.returncode == 0 and cause in plan.stderr, plan)
    store.write_text(valid)
    wait_until(lambda: not health(server)["problems"], "the renewed certificate is in use")
    equal(listeners.connect("SSL").produce("t", 0, wire.batch([b"x"])), (0, 1), "Produce over TLS")
    test.prove("the broker starts, reports the certificate, and serves the listener after its renewal")


@pytest.mark.seconds(8)
def test_the_dates_of_an_intermediate_authority_count_like_those_of_its_certificate(test):
    test.expect_errors("expired on")
    listeners = Listeners(test.scratch, SSL="SSL")
    expired, expiring = (listeners.authority.intermediate(name, days) for name, days in (("expired", (-9, -2)), ("expiring", (-9, 3))))
    store, old = listeners.identity.pem, expired.issue("old", subject="/CN=broker", days=(-5, 90))
    shutil.copy(old.pem, store)
    server = start(test, listeners)
    wait_until(lambda: '"CN=expired" expired on' in health(server)["problems"].get("tls_certificate", ""), "/health names the authority")
    shutil.copy(expired.issue("renewed", subject="/CN=broker").pem, store)
    wait_until(lambda: server.log.read_text().count("TLS certificate loaded") == 2, "a renewal under the authority that is in use")
    test.prove("an expired intermediate authority is reported, and may stay in use, because peers may trust it directly")

    shutil.copy(expiring.issue("new", subject="/CN=broker").pem, store)
    wait_until(lambda: not health(server)["problems"], "the valid chain is in use")
    server.said_soon("WARN", "certificate expires on", "CN=expiring")
    check(server.metric("weir_tls_certificate_expiry_timestamp_seconds") < time.time() + 4 * 24 * 3600, "the expiry metric")
    shutil.copy(old.pem, store)
    server.said_soon("keeping the previous", '"CN=expired" expired on')
    equal(listeners.connect("SSL").produce("t", 0, wire.batch([b"x"])), (0, 0), "Produce over TLS")
    test.prove("its expiry is announced, and an expired one does not replace a valid one")


@pytest.mark.seconds(8)
def test_rotation_without_a_restart(test):
    listeners = Listeners(test.scratch, SSL="SSL")
    authority, first = listeners.authority, listeners.identity
    second, third = (authority.issue(name, subject="/CN=broker", days=(-1, days)) for name, days in (("second", 100), ("third", 3)))
    server = start(test, listeners)
    kept = listeners.connect("SSL")

    def serves(identity):
        certificate = listeners.connect("SSL").socket.getpeercert(True)
        return certificate == ssl.PEM_cert_to_DER_cert(identity.certificate.read_text())

    expiry = server.metric("weir_tls_certificate_expiry_timestamp_seconds")
    equal(expiry, ssl.cert_time_to_seconds(kept.socket.getpeercert()["notAfter"]), "the expiry metric")
    first.pem.write_text(first.pem.read_text()[:400])
    server.said_soon("keeping the previous", str(first.pem))
    check(serves(first) and server.metric("weir_tls_reload_failed") == 1, "a bad file did not keep the old certificate")
    shutil.copy(second.pem, first.pem)
    wait_until(lambda: serves(second), "the changed file is in use")
    check(server.metric("weir_tls_reload_failed") == 0 and server.metric("weir_tls_certificate_expiry_timestamp_seconds") > expiry)
    test.prove("a changed file is loaded; a truncated one keeps the old certificate and says so")

    location = "listener.name.ssl.ssl.keystore.location"
    for path, cause in ((authority.issue("expired", days=(-9, -2)).pem, "expired on"), (authority.issue("other").pem, "ssl.allow.dn.changes"),
                        (authority.issue("fewer", subject="/CN=broker", names="IP:127.0.0.1").pem, "ssl.allow.san.changes")):
        error, message = kept.alter("1", {location: path}, kind=4)
        check(error == INVALID_REQUEST and cause in message and str(path) in message, error, message)
    check(serves(second), "a refused change had an effect")
    equal(kept.alter("1", {location: third.pem}, kind=4)[0], 0, "error of the change")
    check(serves(third), "the dynamic key store is not in use")
    server.said_soon("WARN", "certificate expires on")
    equal(kept.produce("t", 0, wire.batch([b"x"])), (0, 0), "Produce on the first connection")
    server.kill()
    first.pem.unlink()
    server.start()
    check(serves(third), "the dynamic key store is not in use after kill -9")
    test.prove("a dynamic key store is validated, applies at once, and survives kill -9 without the old file; open connections stay")


@pytest.mark.seconds(10)
def test_revoked_certificates(test):
    listeners = Listeners(test.scratch, SSL="SSL")
    authority, crls = listeners.authority, test.scratch / "crls.pem"
    kept, lost = authority.issue("kept"), authority.issue("lost")
    crls.write_text(authority.crl())
    server = start(test, listeners, SSL=REQUIRED | {"ssl.crl.location": crls})
    files = {it: client_file(test, listeners.addresses["SSL"], it.properties()) for it in (kept, lost)}

    def admits(identity):
        return command("topic", "--list", "--command-config", files[identity]).returncode == 0

    def problem():
        try:
            page = urllib.request.urlopen(f"http://{server.http}/health", timeout=WAIT)
        except urllib.error.HTTPError as error:
            page = error
        with page:
            return json.load(page)["problems"].get("tls_revocation", "")

    check(admits(kept) and admits(lost), server.tail())
    crls.write_text(authority.crl(lost))
    logs(server, ["TLS handshake failed", "CN=lost", "is revoked"], admits, lost)
    check(admits(kept) and not admits(lost), server.tail())
    crls.write_text("")
    wait_until(lambda: "do not load" in problem(), "/health reports the empty file")
    check(admits(kept) and not admits(lost), "the previous CRL is not in use")
    crls.write_text(authority.crl(days=(-9, -2)))
    wait_until(lambda: "expired on" in problem(), "/health reports the expired CRL")
    logs(server, ["CN=kept", "no current CRL"], admits, kept)
    crls.write_text(authority.crl(listeners.identity))
    wait_until(lambda: not problem() and admits(kept), "the renewed CRL is in use")
    fails(["is revoked"], "topic", "--list", "--command-config", files[kept], "-X", f"ssl.crl.location={crls}")
    test.prove("a changed CRL applies without a restart; a bad or expired one degrades /health; the client checks a broker")

    server.kill()
    file, asks = server.dir / "server.properties", "-Dcom.sun.net.ssl.checkRevocation=true -Dcom.sun.security.enableCRLDP=true"
    for verb, code in ((["server"], 1), (["plan"], 1), (["plan", "--takeover"], 3)):
        fails(["ssl.crl.location", "KAFKA_OPTS", "revocation"], *verb, file, "--override=listener.name.ssl.ssl.crl.location=",
              variables={"KAFKA_OPTS": asks}, code=code)
        fails(["OCSP"], *verb, file, variables={"JAVA_TOOL_OPTIONS": f"{asks} -Docsp.enable=true"}, code=code)
    equal(command("plan", file, variables={"KAFKA_OPTS": asks}).returncode, 0, "exit code with a file of CRLs")
    test.prove("JVM options that ask for more checks refuse startup and the takeover")


@pytest.mark.seconds(1)
def test_ssl_client_auth_on_sasl_ssl_needs_the_listeners_prefix(test):
    listeners = Listeners(test.scratch, OPEN="SASL_SSL", MUTUAL="SASL_SSL")
    server = start(test, listeners, REQUIRED, MUTUAL=REQUIRED)
    listeners.connect("OPEN").topics()
    listeners.connect("MUTUAL", listeners.context(listeners.authority.issue("client"))).topics()
    try:
        listeners.connect("MUTUAL")
        check(False, "a client without a certificate got in")
    except (ssl.SSLError, Unanswered) as error:
        check("CERTIFICATE_REQUIRED" in str(error), error)
    check(server.said("WARN", "listener.name.open.ssl.client.auth"), server.tail())
    test.prove("the plain property is not applied, with a warning; the prefixed one is")


@pytest.mark.seconds(1)
def test_a_certificate_names_the_principal_on_ssl_but_not_on_sasl_ssl(test):
    listeners = Listeners(test.scratch, SSL="SSL", BOTH="SASL_SSL")
    rules = {"ssl.client.auth": "requested", "ssl.principal.mapping.rules": "RULE:^CN=(.*),O=Staff$/$1/L,DEFAULT"}
    authorizer = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users": "User:admin;User:CN=b,O=a"}
    server = Weir(test, overrides=listeners.properties(SSL=rules, BOTH=rules) | authorizer, ports=listeners.ports)
    for name, subject, error in (("SSL", "/O=Staff/CN=Admin", 0), ("SSL", "/O=a/CN=b", 0), ("SSL", "/O=Guests/CN=admin", DENIED),
                                 ("SSL", None, DENIED), ("BOTH", "/O=Staff/CN=Admin", DENIED)):
        identity = subject and listeners.authority.issue(test.name("client"), subject)
        equal(listeners.connect(name, listeners.context(identity)).create_topic(test.name("t")), error, f"CreateTopics by {subject} on {name}")
    long = listeners.authority.issue("long")
    long.pem.write_text(long.pem.read_text() + 9 * listeners.authority.certificate.read_text())
    logs(server, ["more than 10 certificates"], franz, test, listeners.addresses["SSL"], listeners.authority, long)
    test.prove("mapped and unmapped subjects are authorized as principals; a chain of 11 certificates is refused")


@pytest.mark.seconds(15)
@pytest.mark.jvm
def test_weirs_client_against_kafka(test):
    listeners = Listeners(test.scratch, NEW="SSL", OLD="SSL")
    properties = listeners.properties(OLD={"ssl.enabled.protocols": "TLSv1.2"}) | REQUIRED
    kafka = brokers.Broker("kafka-4.4.0", test.scratch / "kafka", properties, heap="256m", java_options=jvm.quick("4.4.0"),
                           ports=listeners.ports)
    identity = listeners.authority.issue("client")
    files = [client_file(test, listeners.addresses[name], identity.properties()) for name in ("NEW", "OLD")]
    succeeds("topic", "--create", "-t", "t", "--partitions", 1, "--command-config", files[0])
    for name, file in zip(("NEW", "OLD"), files, strict=True):
        weir_round_trip(file)
        fails(["TLS"], "topic", "--list", "--command-config", client_file(test, listeners.addresses[name], listeners.authority.properties()))
    lines = "".join(f"{n:01000}\n" for n in range(20_000))
    succeeds("produce", "--command-config", files[0], "-t", "t", stdin=lines)
    read = succeeds("consume", "--command-config", files[0], "-t", "t", "-G", "g", "--from-beginning", "-c", 20_002, "--buffer-memory", "4MiB")
    check(read.endswith(lines), "the records differ")
    kafka.kill()
    test.prove("mutual TLS 1.3 and 1.2; 20 MB pass through a group consumer of 4 MiB; a missing certificate is reported as a TLS failure")
