"""What the SASL cases share: a Kerberos realm and an OAuth provider on loopback, a broker with every mechanism, and raw logins."""

import base64
import contextlib
import hashlib
import hmac
import http.server
import json
import os
import socket
import ssl
import struct
import subprocess
import threading
import time

from weirtest import brokers, frames, jvm
from weirtest.kit import check, wait_until
from weirtest.weir import Weir

# Every secret contains this, so that a leak is found by one search.
CANARY = "c4nary"
PASSWORD = f"{CANARY} pass,=word"
SCRAM = ("SCRAM-SHA-256", "SCRAM-SHA-512")
MECHANISMS = ("PLAIN", *SCRAM, "OAUTHBEARER", "GSSAPI")
PACKAGE = "org.apache.kafka.common.security."
MODULES = {"PLAIN": PACKAGE + "plain.PlainLoginModule", **dict.fromkeys(SCRAM, PACKAGE + "scram.ScramLoginModule"),
           "OAUTHBEARER": PACKAGE + "oauthbearer.OAuthBearerLoginModule", "GSSAPI": "com.sun.security.auth.module.Krb5LoginModule"}
# The property with which a listener accepts unsigned tokens, without that listener's prefix.
UNSECURED = {"oauthbearer.sasl.server.callback.handler.class":
             PACKAGE + "oauthbearer.internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler"}
UNSECURED_SASL = {f"listener.name.sasl.{name}": value for name, value in UNSECURED.items()}
BINARY = brokers.BINARY
DRIVERS = brokers.INTEROP / "sasl"
METRIC = "kafka_server_socket_server_metrics_"


def jaas(mechanism, **options):
    return " ".join([MODULES[mechanism], "required", *(f'{name}="{value}"' for name, value in options.items())]) + ";"


def write_properties(path, properties):
    path.write_text("".join(f"{name}={value}\n" for name, value in properties.items()))
    return path


def weir(*arguments, stdin="", code=0, env=None):
    """Runs a command, checks its exit code and that it prints no secret. Returns its output, or its errors if it must fail."""
    done = subprocess.run([str(part) for part in (BINARY, *arguments)], input=stdin, capture_output=True, text=True, timeout=240,
                          env={**os.environ, **(env or {})}, check=False)
    check(done.returncode == code, f"weir {arguments}: exit {done.returncode}\n{done.stdout}{done.stderr}")
    check(CANARY not in done.stdout + done.stderr, f"weir {arguments} prints a secret:\n{done.stdout}{done.stderr}")
    return done.stderr if code else done.stdout


class Realm:
    """MIT's KDC with the principals kafka/localhost, alice and app/host. It sets this process's Kerberos environment."""

    def __init__(self, test):
        self.dir = test.scratch / "realm"
        self.dir.mkdir()
        port = brokers.free_port()
        self.conf = self.dir / "krb5.conf"
        self.conf.write_text(
            "[libdefaults]\n default_realm = WEIR.TEST\n dns_lookup_kdc = false\n dns_lookup_realm = false\n rdns = false\n"
            " dns_canonicalize_hostname = false\n qualify_shortname = \"\"\n udp_preference_limit = 1\n"
            f"[realms]\n WEIR.TEST = {{\n  kdc = 127.0.0.1:{port}\n }}\n[domain_realm]\n localhost = WEIR.TEST\n")
        (self.dir / "kdc.conf").write_text(
            f"[kdcdefaults]\n kdc_listen = 127.0.0.1:{port}\n kdc_tcp_listen = 127.0.0.1:{port}\n[realms]\n WEIR.TEST = {{\n"
            f"  database_name = {self.dir}/db\n  key_stash_file = {self.dir}/stash\n }}\n[logging]\n default = FILE:{self.dir}/log\n")
        os.environ.update(KRB5_CONFIG=str(self.conf), KRB5_KDC_PROFILE=str(self.dir / "kdc.conf"), KRB5RCACHEDIR=str(self.dir),
                          KRB5CCNAME=f"FILE:{self.dir}/tickets")
        test.run("/usr/sbin/kdb5_util", "create", "-s", "-P", "master")
        commands = [f"addprinc -randkey {name}\nktadd -k {self.keytab(name)} {name}\n" for name in ("kafka/localhost", "alice", "app/host")]
        test.run("/usr/sbin/kadmin.local", stdin="".join(commands))
        self.kdc = test.spawn("/usr/sbin/krb5kdc", "-n")
        wait_until(lambda: (self.dir / "log").exists() and "commencing operation" in (self.dir / "log").read_text(), "the KDC")

    def keytab(self, name):
        return self.dir / (name.replace("/", "_") + ".keytab")

    def jaas(self, name):
        return jaas("GSSAPI", useKeyTab="true", storeKey="true", keyTab=self.keytab(name), principal=f"{name}@WEIR.TEST")


def base64url(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


class Provider:
    """An OAuth provider with the endpoints /keys and /token. OpenSSL makes its RSA keys and signatures."""

    def __init__(self, test, identity=None):
        self.test, self.keys, self.key_requests, self.lifetime_s, self.padding = test, [], 0, 3600, ""
        self.add_key()
        provider = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                provider.key_requests += 1
                self.respond(200, {"keys": provider.keys, "padding": provider.padding})

            def do_POST(self):
                form = self.rfile.read(int(self.headers["Content-Length"]))
                pair = base64.b64decode(self.headers["Authorization"].split()[1]).decode()
                if pair == f"alice:{CANARY}" and b"grant_type=client_credentials" in form:
                    self.respond(200, {"access_token": provider.token(), "token_type": "Bearer"})
                else:
                    self.respond(401, {"error": "invalid_client"})

            def respond(self, status, document):
                body = json.dumps(document).encode()
                self.send_response(status)
                self.send_header("Content-Type", "application/json")
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                with contextlib.suppress(OSError):
                    self.wfile.write(body)

            def log_message(self, *_):
                pass

        self.server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        if identity:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(identity.certificate, identity.key)
            self.server.socket = context.wrap_socket(self.server.socket, server_side=True)
        self.url = f"{'https' if identity else 'http'}://127.0.0.1:{self.server.server_port}"
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def add_key(self):
        """Tokens are signed with the new key from now on."""
        self.key = self.test.scratch / f"{self.test.name('key')}.pem"
        self.test.run("openssl", "genrsa", "-out", self.key, "2048")
        modulus = self.test.run("openssl", "rsa", "-in", self.key, "-noout", "-modulus").strip().split("=")[1]
        self.keys.append({"kty": "RSA", "use": "sig", "kid": self.key.stem, "n": base64url(bytes.fromhex(modulus)), "e": "AQAB"})

    def token(self, kid=None, **changes):
        now = int(time.time())
        claims = {"sub": "alice", "iss": "provider", "aud": "kafka", "iat": now, "exp": now + self.lifetime_s, **changes}
        signed = ".".join(base64url(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": kid or self.key.stem}, claims))
        signature = subprocess.run(["openssl", "dgst", "-sha256", "-sign", self.key], input=signed.encode(), capture_output=True, check=True)
        return f"{signed}.{base64url(signature.stdout)}"

    def properties(self, listener="sasl"):
        prefix = f"listener.name.{listener}.oauthbearer."
        return {prefix + "sasl.jaas.config": jaas("OAUTHBEARER", unsecuredLoginStringClaim_sub="broker"),
                prefix + "sasl.server.callback.handler.class": PACKAGE + "oauthbearer.OAuthBearerValidatorCallbackHandler",
                "sasl.oauthbearer.jwks.endpoint.url": f"{self.url}/keys", "sasl.oauthbearer.expected.audience": "kafka",
                "sasl.oauthbearer.expected.issuer": "provider"}


class Secured:
    """The properties of a broker with the listeners PLAINTEXT and SASL, and of its clients. PLAIN and SCRAM are always enabled."""

    def __init__(self, test, provider=None, realm=None, identity=None):
        self.test, self.provider, self.realm, self.identity = test, provider, realm, identity
        self.ports, port = (brokers.free_port(), brokers.free_port()), brokers.free_port()
        self.address = f"localhost:{port}"
        self.protocol = "SASL_SSL" if identity else "SASL_PLAINTEXT"
        self.mechanisms = ["PLAIN", *SCRAM, *["OAUTHBEARER"] * bool(provider), *["GSSAPI"] * bool(realm)]
        self.properties = {
            "listeners": f"PLAINTEXT://127.0.0.1:{self.ports[0]},CONTROLLER://127.0.0.1:{self.ports[1]},SASL://127.0.0.1:{port}",
            "advertised.listeners": f"PLAINTEXT://127.0.0.1:{self.ports[0]},SASL://{self.address}",
            "listener.security.protocol.map": f"PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL:{self.protocol}",
            "listener.name.sasl.sasl.enabled.mechanisms": ",".join(self.mechanisms),
            "listener.name.sasl.plain.sasl.jaas.config": jaas("PLAIN", user_alice=PASSWORD, user_bob=PASSWORD),
            **{f"listener.name.sasl.{name.lower()}.sasl.jaas.config": jaas(name) for name in SCRAM},
            **(provider.properties() if provider else {}),
            **({"listener.name.sasl.gssapi.sasl.jaas.config": realm.jaas("kafka/localhost"), "sasl.kerberos.service.name": "kafka"} if realm else {}),
            **(identity.properties() if identity else {}), "num.partitions": "1"}

    def weir(self, overrides=None, **options):
        """Starts weir, with the SCRAM user alice."""
        server = Weir(self.test, overrides={**self.properties, **(overrides or {})}, ports=self.ports, **options)
        weir("user", "create", "alice", "-b", server.bootstrap, stdin=PASSWORD)
        return server

    def kafka(self, version, overrides=None, **options):
        return brokers.Broker(f"kafka-{version}", self.test.scratch / "kafka", {**self.properties, **(overrides or {})}, heap="384m",
                              ports=self.ports, java_options=[*jvm.quick(version), *self.java_options()], **options)

    def java_options(self):
        allowed = f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={self.provider.url}/keys,{self.provider.url}/token," if self.provider else None
        return [*([allowed + f"file:{self.test.scratch}/expired"] if allowed else []),
                *([f"-Djava.security.krb5.conf={self.realm.conf}"] if self.realm else [])]

    def client(self, mechanism, is_valid=True, **more):
        """An ordinary Java client.properties. Without `is_valid` it has a wrong password, an expired token or an unmapped principal."""
        properties = {"bootstrap.servers": self.address, "security.protocol": self.protocol, "sasl.mechanism": mechanism,
                      **(self.identity.authority.properties() if self.identity else {})}
        if mechanism == "GSSAPI":
            properties |= {"sasl.jaas.config": self.realm.jaas("alice" if is_valid else "app/host"), "sasl.kerberos.service.name": "kafka"}
        elif mechanism == "OAUTHBEARER":
            expired = self.test.scratch / "expired"
            expired.write_text(self.provider.token(iat=1000, exp=2000))
            properties |= {"sasl.jaas.config": jaas(mechanism, clientId="alice", clientSecret=CANARY),
                           "sasl.login.callback.handler.class": PACKAGE + "oauthbearer.OAuthBearerLoginCallbackHandler",
                           "sasl.oauthbearer.token.endpoint.url": f"{self.provider.url}/token" if is_valid else f"file:{expired}"}
        else:
            properties["sasl.jaas.config"] = jaas(mechanism, username="alice", password=PASSWORD if is_valid else f"{CANARY} wrong")
        return write_properties(self.test.scratch / f"{self.test.name(mechanism)}.properties", properties | more)


# Gives app/host a name that is not simple, so that it is refused.
ONLY_ALICE = {"sasl.kerberos.principal.to.local.rules": "RULE:[2:$1/$2](app.*),DEFAULT"}
_ERROR = ("error", "i16")
frames.APIS["SaslHandshakeV1"] = (17, 1, False, (("mechanism", "str"),), (_ERROR, ("mechanisms", ["str"])))
frames.APIS["SaslHandshakeV0"] = (17, 0, *frames.APIS["SaslHandshakeV1"][2:])
frames.APIS["SaslAuthenticateV1"] = (36, 1, False, (("bytes", "bytes"),), (_ERROR, ("message", "str"), ("bytes", "bytes"), ("lifetime_ms", "i64")))


class Connection(frames.Client):
    """A raw connection that does not reconnect unnoticed."""

    def __init__(self, address):
        super().__init__(address.replace("localhost", "127.0.0.1"))
        self.connect()

    def login(self, mechanism="PLAIN", user="alice", password=PASSWORD):
        """The last SaslAuthenticate response. For OAUTHBEARER, `password` is the token."""
        check(self.call("SaslHandshakeV1", mechanism=mechanism)["error"] == 0, f"the handshake for {mechanism} failed")
        if mechanism == "PLAIN":
            return self.call("SaslAuthenticateV1", bytes=f"\0{user}\0{password}")
        if mechanism == "OAUTHBEARER":
            response = self.call("SaslAuthenticateV1", bytes=f"n,,\1auth=Bearer {password}\1\1")
            return self.call("SaslAuthenticateV1", bytes="\1") if response["bytes"] else response
        first = self.call("SaslAuthenticateV1", bytes=f"n,,n={user},r=nonce")
        return first if first["error"] else self.call("SaslAuthenticateV1", bytes=scram_final(mechanism, user, password, first["bytes"]))

    def send_frame(self, data):
        self.socket.sendall(struct.pack(">i", len(data)) + data)

    def read_frame(self):
        return self._read(struct.unpack(">i", self._read(4))[0])

    def is_closed(self):
        """Waits for the end of the connection; false if a byte comes instead."""
        try:
            return self.socket.recv(1) == b""
        except ConnectionResetError:
            return True

    def has_ended(self):
        self.socket.setblocking(False)
        try:
            return self.socket.recv(1, socket.MSG_PEEK) == b""
        except BlockingIOError:
            return False
        except ConnectionResetError:
            return True


def token_login(client, token_id, password, mechanism="SCRAM-SHA-256"):
    """The error code of a login with a delegation token."""
    client.call("SaslHandshakeV1", mechanism=mechanism)
    first = client.call("SaslAuthenticateV1", bytes=f"n,,n={token_id},r=nonce,tokenauth=true")
    return first["error"] or client.call("SaslAuthenticateV1", bytes=scram_final(mechanism, token_id, password, first["bytes"], ",tokenauth=true"))["error"]


def scram_final(mechanism, user, password, server_first, extensions=""):
    name, text = "sha" + mechanism[-3:], bytes(server_first).decode()
    fields = dict(field.split("=", 1) for field in text.split(","))
    key = hmac.digest(hashlib.pbkdf2_hmac(name, password.encode(), base64.b64decode(fields["s"]), int(fields["i"])), b"Client Key", name)
    signed = f"c=biws,r={fields['r']}"
    signature = hmac.digest(hashlib.new(name, key).digest(), f"n={user},r=nonce{extensions},{text},{signed}".encode(), name)
    return f"{signed},p={base64.b64encode(bytes(a ^ b for a, b in zip(key, signature, strict=True))).decode()}".encode()


def check_no_secret(server):
    check(CANARY not in server.log.read_text(errors="replace"), "the log has a secret:\n", server.tail())
