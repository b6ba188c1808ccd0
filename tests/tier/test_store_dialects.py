"""An S3-compatible server that ends listings with an empty token, or refuses uploads before it has read them."""

import http.server
import threading
import urllib.parse

import pytest

from tier.partition import health
from weirtest import batches
from weirtest.kit import check, equal, wait_until
from weirtest.tiered import Tiered, produce_all, tiered_topic

pytestmark = pytest.mark.slow
MIB = 1 << 20


class Store:
    """One bucket, which checks no signature and keeps only the objects' sizes."""

    def __init__(self, refuses_uploads=False):
        self.sizes, self.listings = {}, 0
        store = self

        class Handler(http.server.BaseHTTPRequestHandler):
            protocol_version, wbufsize = "HTTP/1.1", 1 << 16

            def respond(self, status, body=b"", **headers):
                self.send_response(status)
                for name, value in {"Content-Length": len(body), "ETag": '"1"', "Last-Modified": self.date_time_string(), **headers}.items():
                    self.send_header(name, str(value))
                self.end_headers()
                self.wfile.write(body)

            def do_PUT(self):
                if refuses_uploads:
                    return self.respond(403, b"<Error><Code>AccessDenied</Code></Error>", Connection="close")
                store.sizes[self.path] = len(self.rfile.read(int(self.headers["Content-Length"])))
                return self.respond(200)

            def do_HEAD(self):
                self.respond(200 if self.path in store.sizes else 404, **{"Content-Length": store.sizes.get(self.path, 0)})

            def do_DELETE(self):
                store.sizes.pop(self.path, None)
                self.respond(204)

            def do_GET(self):
                if "prefix" not in urllib.parse.parse_qs(urllib.parse.urlsplit(self.path).query):
                    return self.respond(404)
                store.listings += 1
                return self.respond(200, b"<ListBucketResult><IsTruncated>false</IsTruncated><NextContinuationToken/></ListBucketResult>")

            def log_message(self, *_):
                pass
        self.server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def properties(self):
        return {"remote.log.storage.url": "s3://bucket/kafka", "rsm.config.s3.endpoint.url": f"http://127.0.0.1:{self.server.server_port}",
                "rsm.config.aws.access.key.id": "key", "rsm.config.aws.secret.access.key": "secret", "rsm.config.request.retries": 0}


def write(client, topic, count):
    produce_all(client, topic, 0, [batches.build([bytes(900_000)]) for _ in range(count)])


def test_an_empty_token_ends_a_listing(test):
    store = Store()
    with Tiered(test, store) as server:
        client = server.wire()
        for number, topic in enumerate(["first", "second"], 1):
            tiered_topic(client, topic)
            write(client, topic, 2)
            wait_until(lambda topic=topic: any(f"/{topic}-" in it for it in list(store.sizes)), "a copy")
            client.call("DeleteTopics", names=[topic], timeout_ms=60_000)
            wait_until(lambda number=number: store.listings >= number and not store.sizes, "the deletion and its listing")
        equal(server.stop(), 0, "the exit code")
        equal(store.listings, 2, "the listings")
        server.start()
        test.prove("each deleted partition takes one listing")


def test_refused_uploads_are_named_and_do_not_stop_retention(test):
    with Tiered(test, Store(refuses_uploads=True)) as server:
        client = server.wire()
        tiered_topic(client, "t", segment_bytes=16 * MIB)
        write(client, "t", 60)
        wait_until(lambda: server.log.read_text().count("cannot copy a segment") >= 8, "eight failed copies")
        failures = [it for it in server.log.read_text().splitlines() if "cannot copy a segment" in it]
        check(all("403" in it for it in failures) and "403" in health(server)["remote_storage"]["first"][0]["reason"], failures)
        equal(client.offset_for("t", 0, -2), (0, 0), "the log start before retention")
        for config, start in ({"retention.bytes": 30 * MIB, "local.retention.ms": 1}, 18), ({"retention.ms": 1}, 60):
            equal(client.alter("t", config)[0], 0, "the change")
            wait_until(lambda start=start: client.offset_for("t", 0, -2) == (0, start), f"retention by {config}")
        wait_until(lambda: len(server.segments("t")) == 1, "the deletion of the files")
        test.prove("every failure names the 403, and retention.bytes and retention.ms delete segments that have no copy")
