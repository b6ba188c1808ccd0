"""Real remote stores on loopback, each in a directory of its own. None outlives the thread that started it.

A store has `properties()` for server.properties, `objects()` as {key: size}, `remove(key)`, `secret` and `stop()`."""

import base64
import email.utils
import hashlib
import hmac
import json
import os
import secrets
import subprocess
import time
import urllib.error
import urllib.parse
import urllib.request
import xml.etree.ElementTree as ET
from pathlib import Path

from weirtest.brokers import DIE_WITH_PARENT, INTEROP, free_port, java_17
from weirtest.kit import check, wait_until

HOME = INTEROP / "tier"
# Kafka's own RemoteStorageManager, for remote.log.storage.manager.class.path.
LOCAL_TIERED_STORAGE_JAR = HOME / "kafka-storage-3.9.2-test.jar"
BUCKET, PREFIX = "tier", "weir/a"


def http(method, url, headers=None, data=None):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(urllib.request.Request(url, data, headers or {}, method=method), timeout=120) as response:
        return response.read()


def hadoop_xml(properties, more=""):
    body = "".join(f"<property><name>{name}</name><value>{value}</value></property>\n" for name, value in properties.items())
    return f'<configuration xmlns:xi="http://www.w3.org/2001/XInclude">\n{body}{more}</configuration>\n'


class Store:
    secret = None

    def __init__(self, directory):
        self.dir, self.processes = Path(directory), []
        self.dir.mkdir(parents=True, exist_ok=True)

    def launch(self, needs, command, environment=None):
        check(needs.exists(), f"{needs} is missing: run tests/tier/setup.sh")
        with open(self.dir / "store.log", "ab") as log:
            return subprocess.Popen([*DIE_WITH_PARENT, *map(str, command)], stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=self.dir,
                                    env={**os.environ, **(environment or {})})

    def wait_ready(self, probe):
        def is_ready():
            check(all(process.poll() is None for process in self.processes), "the store ended:", self.tail())
            try:
                return probe()
            except OSError:
                return False
        wait_until(is_ready, lambda: f"the store serves: {self.tail()}", 240, 0.1)

    def tail(self):
        return (self.dir / "store.log").read_text(errors="replace")[-2000:]

    def stop(self):
        for process in self.processes:
            process.kill()
            process.wait()
        self.processes = []


class Directory(Store):
    def properties(self):
        return {"remote.log.storage.url": self.dir.as_uri()}

    def restore(self, away):
        """Atomically replaces the file that blocks the store with the directory that was moved to `away`."""
        link = away.with_name("link")
        link.symlink_to(away)
        link.replace(self.dir)

    def objects(self):
        found = {}
        for parent, _, names in os.walk(self.dir):
            for path in (Path(parent, name) for name in names):
                try:
                    found[str(path.relative_to(self.dir))] = path.stat().st_size
                except FileNotFoundError:
                    continue
        return found

    def remove(self, key):
        (self.dir / key).unlink()


class Minio(Store):
    """If `certs` in its directory has public.crt and private.key at a start, it serves HTTPS only."""

    def __init__(self, directory):
        super().__init__(directory)
        self.port, self.secret = free_port(), secrets.token_hex(16)
        self.start()
        self.wait_ready(lambda: self.request("PUT", "") is not None)

    def start(self):
        minio = HOME / "minio" / "bin" / "minio"
        environment = {"MINIO_ROOT_USER": "weirtest", "MINIO_ROOT_PASSWORD": self.secret, "MINIO_UPDATE": "off",
                       "MINIO_CALLHOME_ENABLE": "off", "MINIO_BROWSER": "off"}
        self.processes.append(self.launch(minio, [minio, "server", "--quiet", "--address", f"127.0.0.1:{self.port}", "--certs-dir",
                                                  self.dir / "certs", self.dir / "data"], environment))

    def properties(self, port=None):
        """`port`: of a proxy in front of it."""
        return {"remote.log.storage.url": f"s3://{BUCKET}/{PREFIX}", "rsm.config.s3.endpoint.url": f"http://127.0.0.1:{port or self.port}",
                "rsm.config.aws.access.key.id": "weirtest", "rsm.config.aws.secret.access.key": self.secret}

    def signed(self, method, path, query=None, port=None):
        """The URL and the headers of a request, with AWS Signature Version 4."""
        now, host = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), f"127.0.0.1:{port or self.port}"
        path = urllib.parse.quote(f"/{BUCKET}{path}")
        query = urllib.parse.urlencode(sorted((query or {}).items()), quote_via=urllib.parse.quote)
        headers = {"host": host, "x-amz-content-sha256": "UNSIGNED-PAYLOAD", "x-amz-date": now}
        names, scope = ";".join(headers), f"{now[:8]}/us-east-1/s3/aws4_request"
        request = "\n".join([method, path, query, *(f"{k}:{v}" for k, v in headers.items()), "", names, "UNSIGNED-PAYLOAD"])
        signature = f"AWS4{self.secret}".encode()
        for text in [*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(request.encode()).hexdigest()}"]:
            signature = hmac.digest(signature, text.encode(), "sha256")
        headers["authorization"] = f"AWS4-HMAC-SHA256 Credential=weirtest/{scope}, SignedHeaders={names}, Signature={signature.hex()}"
        return f"http://{host}{path}?{query}", headers

    def request(self, method, path, query=None, data=None):
        return http(method, *self.signed(method, path, query), data)

    def objects(self):
        found, query = {}, {"list-type": "2", "prefix": f"{PREFIX}/"}
        while True:
            page = ET.fromstring(self.request("GET", "", query))
            found |= {it.findtext("{*}Key").removeprefix(f"{PREFIX}/"): int(it.findtext("{*}Size")) for it in page.findall("{*}Contents")}
            query["continuation-token"] = page.findtext("{*}NextContinuationToken")
            if not query["continuation-token"]:
                return found

    def remove(self, key):
        self.request("DELETE", f"/{PREFIX}/{key}")


class Azurite(Store):
    def __init__(self, directory):
        super().__init__(directory)
        self.port, self.secret = free_port(), base64.b64encode(secrets.token_bytes(32)).decode()
        blob = HOME / "azurite" / "node_modules" / ".bin" / "azurite-blob"
        self.processes.append(self.launch(blob, [blob, "--blobHost", "127.0.0.1", "--blobPort", self.port, "--location", self.dir,
                                                 "--disableTelemetry", "--skipApiVersionCheck", "--silent"],
                                          {"AZURITE_ACCOUNTS": f"weir:{self.secret}"}))
        self.wait_ready(lambda: self.request("PUT", "", {"restype": "container"}) is not None)

    def properties(self):
        return {"remote.log.storage.url": f"az://{BUCKET}/{PREFIX}",
                "rsm.config.azure.connection.string": f"AccountName=weir;AccountKey={self.secret};BlobEndpoint=http://127.0.0.1:{self.port}/weir"}

    def request(self, method, path, query=None):
        """Signed with the account's shared key."""
        path, query = f"/weir/{BUCKET}{path}", sorted((query or {}).items())
        headers = {"x-ms-date": email.utils.formatdate(usegmt=True), "x-ms-version": "2023-11-03"}
        text = "\n".join([method, *[""] * 11, *(f"{k}:{v}" for k, v in headers.items()), f"/weir{path}", *(f"{k}:{v}" for k, v in query)])
        signature = base64.b64encode(hmac.digest(base64.b64decode(self.secret), text.encode(), "sha256")).decode()
        return http(method, f"http://127.0.0.1:{self.port}{path}?{urllib.parse.urlencode(query)}",
                    {**headers, "authorization": f"SharedKey weir:{signature}"})

    def objects(self):
        page = ET.fromstring(self.request("GET", "", {"restype": "container", "comp": "list"}))
        return {it.findtext("Name").removeprefix(f"{PREFIX}/"): int(it.findtext("Properties/Content-Length")) for it in page.iter("Blob")}

    def remove(self, key):
        self.request("DELETE", f"/{PREFIX}/{key}")


class Hdfs(Store):
    """A NameNode and a DataNode."""

    java_options = ()

    def __init__(self, directory):
        super().__init__(directory)
        self.port, self.web = free_port(), f"127.0.0.1:{free_port()}"
        (self.dir / "core-site.xml").write_text(hadoop_xml(self.site()))
        settings = {"fs.defaultFS": f"hdfs://127.0.0.1:{self.port}", "dfs.namenode.http-address": self.web, **self.settings()}
        self.datanode_web = settings["dfs.datanode.http.address"]
        self.options = [f"-D{name}={value}" for name, value in settings.items()]
        check(self.java("server.namenode.NameNode", "-format", "-nonInteractive").wait() == 0, "format of HDFS:", self.tail())
        self.start()

    def site(self):
        """The properties that clients need too."""
        return {}

    def settings(self):
        return {"hadoop.tmp.dir": self.dir / "data", "dfs.replication": 1, "dfs.datanode.hostname": "127.0.0.1", "dfs.permissions.enabled": "false",
                "dfs.datanode.http.internal-proxy.port": free_port(), "dfs.blocksize": 32 << 20, "dfs.namenode.safemode.extension": 0,
                **{f"dfs.datanode.{name}": f"127.0.0.1:{free_port()}" for name in ("address", "ipc.address", "http.address")}}

    def start(self):
        self.processes += [self.java("server.namenode.NameNode"), self.java("server.datanode.DataNode")]
        self.await_data_node(self.web)

    def await_data_node(self, web):
        state = f"http://{web}/jmx?qry=Hadoop:service=NameNode,name=FSNamesystemState"
        self.wait_ready(lambda: any(bean["NumLiveDataNodes"] for bean in json.loads(http("GET", state))["beans"]))

    def java(self, main, *arguments):
        libs = HOME / "hdfs" / "libs"
        return self.launch(libs, [java_17(), "-Xmx384m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "--add-opens", "java.base/java.lang=ALL-UNNAMED",
                                  *self.java_options, "-cp", f".:{libs}/*", f"org.apache.hadoop.hdfs.{main}", *self.options, *arguments])

    def properties(self):
        return {"remote.log.storage.url": f"hdfs://127.0.0.1:{self.port}/{PREFIX}", "rsm.config.hdfs.user": "weirtest"}

    def opened_files(self):
        """Each read of a segment or an index asks the NameNode once."""
        return json.loads(http("GET", f"http://{self.web}/jmx?qry=Hadoop:service=NameNode,name=NameNodeActivity"))["beans"][0]["GetBlockLocations"]

    def sent_packets(self):
        """Of at most 64 KiB each. The DataNode's count of bytes omits the streams that a client closes early."""
        beans = json.loads(http("GET", f"http://{self.datanode_web}/jmx?qry=Hadoop:service=DataNode,name=DataNodeActivity*"))["beans"]
        return beans[0]["SendDataPacketTransferNanosNumOps"]

    def request(self, method, key, operation):
        return json.loads(http(method, f"http://{self.web}/webhdfs/v1/{PREFIX}/{key}?op={operation}&user.name=weirtest"))

    def objects(self, below=""):
        try:
            entries = self.request("GET", below, "LISTSTATUS")["FileStatuses"]["FileStatus"]
        except urllib.error.HTTPError as error:
            check(error.code == 404, error)
            return {}
        found = {}
        for entry in entries:
            key = below + entry["pathSuffix"]
            found |= self.objects(f"{key}/") if entry["type"] == "DIRECTORY" else {key: entry["length"]}
        return found

    def remove(self, key):
        self.request("DELETE", key, "DELETE")


KINDS = {"file": Directory, "MinIO": Minio, "HDFS": Hdfs, "Azurite": Azurite}
