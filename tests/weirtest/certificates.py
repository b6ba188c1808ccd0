"""Certificates, key stores and trust stores for tests, made with openssl and keytool."""

import subprocess
import time
from pathlib import Path

PASSWORD = "store-secret"
DAY = 86400
KEYS = {"ec": ["ec", "-pkeyopt", "ec_paramgen_curve:P-256"], "rsa": ["rsa:2048"], "rsa1024": ["rsa:1024"]}


def run(*command):
    done = subprocess.run([str(part) for part in command], stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"


def keytool(*arguments):
    run("keytool", "-J-XX:TieredStopAtLevel=1", "-noprompt", *arguments)


class Identity:
    """A key and its certificate: the PEM files `key`, `certificate`, and `pem` with both and the authority's certificate."""

    def __init__(self, authority, name):
        self.authority, self.name = authority, name
        self.key, self.certificate, self.pem = (authority.directory / f"{name}.{end}" for end in ("key", "crt", "pem"))

    def encrypted_key(self, password, *options):
        path = self.key.with_suffix(".p8")
        run("openssl", "pkcs8", "-topk8", "-in", self.key, "-passout", f"pass:{password}", "-out", path, *options)
        return path

    def pkcs12(self, password=PASSWORD, *options):
        path = self.key.with_suffix(".p12")
        run("openssl", "pkcs12", "-export", "-inkey", self.key, "-in", self.certificate, "-certfile", self.authority.certificate,
            "-name", "key", "-passout", f"pass:{password}", "-out", path, *options)
        return path

    def jks(self, password=PASSWORD, key_password=PASSWORD):
        path = self.key.with_suffix(".jks")
        keytool("-importkeystore", "-srckeystore", self.pkcs12(), "-srcstorepass", PASSWORD, "-srcalias", "key", "-destkeystore", path,
                "-deststoretype", "JKS", "-deststorepass", password, "-destkeypass", key_password)
        return path

    def properties(self):
        """Kafka's properties for a broker or a Java client with this identity, which trusts its authority."""
        return {"ssl.keystore.type": "PEM", "ssl.keystore.location": str(self.pem), **self.authority.properties()}


class Authority:
    """A certificate authority in `directory`, with its certificate in the PEM file `certificate`."""

    def __init__(self, directory, name="ca"):
        self.directory = Path(directory) / name
        self.directory.mkdir(parents=True)
        self.key, self.certificate = self.directory / "ca.key", self.directory / "ca.crt"
        run("openssl", "req", "-x509", "-newkey", *KEYS["ec"], "-nodes", "-keyout", self.key, "-out", self.certificate,
            "-subj", f"/CN={name}", "-days", "365", "-addext", "keyUsage=keyCertSign")
        (self.directory / "index").touch()
        (self.directory / "ca.cnf").write_text(
            f"[ca]\ndefault_ca=own\n[own]\ndatabase={self.directory}/index\nnew_certs_dir={self.directory}\nserial={self.directory}/serial\n"
            "default_md=sha256\npolicy=any\nunique_subject=no\n[any]\ncommonName=optional\n")

    def issue(self, name, subject=None, names="DNS:localhost,IP:127.0.0.1", key="ec", days=(-1, 90)):
        """A new identity. `days` is its validity from now on. Without `names` it has no extensions: X.509 version 1 before OpenSSL 3.2."""
        it = Identity(self, name)
        request, extensions = it.key.with_suffix(".csr"), it.key.with_suffix(".ext")
        run("openssl", "req", "-newkey", *KEYS[key], "-nodes", "-keyout", it.key, "-out", request, "-utf8", "-multivalue-rdn",
            "-subj", subject or f"/CN={name}")
        extensions.write_text(f"subjectAltName={names}\n")
        start, end = (time.strftime("%Y%m%d%H%M%SZ", time.gmtime(time.time() + day * DAY)) for day in days)
        run("openssl", "ca", "-batch", "-notext", "-preserveDN", "-rand_serial", "-config", self.directory / "ca.cnf",
            "-cert", self.certificate, "-keyfile", self.key, "-in", request, "-out", it.certificate, "-startdate", start, "-enddate", end,
            *(["-extfile", extensions] if names else []))
        it.pem.write_text(it.key.read_text() + it.certificate.read_text() + self.certificate.read_text())
        return it

    def intermediate(self, name, days):
        """A new authority that this one has signed. `days` is its validity from now on."""
        it, signed = Authority(self.directory, name), self.issue(name, names="DNS:localhost\nbasicConstraints=critical,CA:true", days=days)
        it.key, it.certificate = signed.key, signed.certificate
        return it

    def crl(self, *revoked, days=(-1, 7)):
        """The text of a CRL with these identities and those revoked before. `days` is its validity from now on."""
        signer = ["openssl", "ca", "-config", self.directory / "ca.cnf", "-cert", self.certificate, "-keyfile", self.key]
        for identity in revoked:
            run(*signer, "-revoke", identity.certificate)
        start, end = (time.strftime("%Y%m%d%H%M%SZ", time.gmtime(time.time() + day * DAY)) for day in days)
        run(*signer, "-gencrl", "-crl_lastupdate", start, "-crl_nextupdate", end, "-out", self.directory / "ca.crl")
        return (self.directory / "ca.crl").read_text()

    def truststore(self, kind, password=PASSWORD):
        """A trust store of keytool's type `kind`: JKS or PKCS12."""
        path = self.directory / f"trust.{kind.lower()}"
        if not path.exists():
            keytool("-importcert", "-file", self.certificate, "-alias", "ca", "-keystore", path, "-storetype", kind, "-storepass", password)
        return path

    def properties(self):
        """Kafka's properties for a broker or a Java client that trusts this authority."""
        return {"ssl.truststore.type": "PEM", "ssl.truststore.location": str(self.certificate)}
