"""Each kind of store from the first upload to the deletion of the topic, and the incident's 200 readers on it."""

import threading

import pytest

from weirtest import batches, records
from weirtest.batches import MIB
from weirtest.budgeted import create
from weirtest.kit import check, equal, wait_until
from weirtest.load import IdempotentProducer
from weirtest.stores import KINDS, Minio, http
from weirtest.tiered import Tiered, await_offloaded, tiered_topic
from weirtest.weir import admin, read_all
from weirtest.wire import STORAGE

READERS = 200


def check_secret_is_hidden(test, server, secret):
    from confluent_kafka.admin import ConfigResource
    resource = ConfigResource("broker", "1")
    configs = admin(server).describe_configs([resource])[resource].result(120)
    shown = {
        "the log": server.log.read_text(errors="replace"),
        "DescribeConfigs": repr([(it.value, [other.value for other in it.synonyms.values()]) for it in configs.values()]),
        "weir plan": test.run(server.command[0], "plan", server.dir / "server.properties"),
        **{page: http("GET", f"http://{server.http}/{page}").decode() for page in ("metrics", "memory")},
    }
    equal([place for place, text in shown.items() if secret in text], [], "places that show the secret")
    test.prove(f"the secret is not in {', '.join(shown)}")


def life_cycle(test, server):
    store, client = server.store, server.wire()
    end = records.offload(server, "cycle", 2, 3, 4, 300_000)
    objects = {key: size for key, size in store.objects().items() if "/cycle-" in key}
    logs = sorted(key for key in objects if key.endswith(".log"))
    equal([objects[key] // 1000 for key in logs], [1199] * 6, "sizes of the uploaded segments in kB")
    expected = [list(enumerate(records.values(partition, end + 1, 300_000))) for partition in range(2)]
    check(read_all(server, "cycle", 0) == expected[0], "librdkafka read other records")

    test.expect_errors("is missing")
    store.remove(logs[0])
    client = server.crash()
    check(read_all(server, "cycle", 1) == expected[1], "librdkafka read other records after kill -9")
    equal(wait_until(lambda: client.fetch("cycle", 0, 0)[0], "an error for the missing object"), STORAGE, "its error code")
    server.said_soon(logs[0])
    check(records.await_fetch(client, "cycle", 0, 4) == expected[0][4][1], "the segment after the missing one differs")

    admin(server).delete_topics(["cycle"])["cycle"].result(120)
    wait_until(lambda: not any("/cycle-" in key for key in store.objects()), "the topic's objects are deleted")
    test.prove("librdkafka reads remote records, also after kill -9; a missing object is logged and fails only its segment; "
               "deleting the topic deletes its objects")
    if store.secret:
        check_secret_is_hidden(test, server, store.secret)


class Neighbours:
    """A local producer, a group that consumes its records, and a producer whose segments are being uploaded."""

    def __init__(self, server):
        from confluent_kafka import Consumer
        self.server, self.stopping, self.consumed, self.errors, self.assignments = server, threading.Event(), 0, [], 0
        create(server.wire(), "local")
        tiered_topic(server.wire(), "busy", segment_bytes=4 * MIB)
        self.consumer = Consumer({"bootstrap.servers": server.bootstrap, "group.id": "local", "auto.offset.reset": "earliest",
                                  "heartbeat.interval.ms": 500, "auto.commit.interval.ms": 200, "error_cb": self.errors.append,
                                  "on_commit": lambda error, _: error and error.name() != "_NO_OFFSET" and self.errors.append(error)})
        self.consumer.subscribe(["local"], on_assign=self._assigned)
        self.load = IdempotentProducer(server, "local", 1).start()
        self.threads = [threading.Thread(target=target, daemon=True) for target in (self._consume, self._upload)]
        for thread in self.threads:
            thread.start()
        wait_until(lambda: self.consumed and self.uploaded(), "the group consumes and segments are uploaded")

    def _assigned(self, *_):
        self.assignments += 1

    def _consume(self):
        while not self.stopping.is_set():
            for message in self.consumer.consume(100, 0.1):
                self.errors += [message.error()] if message.error() else []
                self.consumed += 1

    def _upload(self):
        client, batch = self.server.wire(), batches.build([bytes(MIB - 1000)])
        while not self.stopping.wait(0.05):
            # Enough to keep the uploader busy. A longer backlog would only delay the end of the case.
            if len(self.server.segments("busy")) > 4:
                continue
            error, _ = client.produce("busy", 0, batch)
            self.errors += [f"error {error} of Produce"] if error else []

    def uploaded(self):
        """In batches of 1 MiB."""
        return int(self.server.segments("busy")[0].stem)

    def finish(self):
        self.load.stop()
        wait_until(lambda: self.consumed == len(self.load.sent), lambda: f"the group has {self.consumed} of {len(self.load.sent)} records")
        self.stopping.set()
        for thread in self.threads:
            thread.join()
        equal((self.errors, self.assignments), ([], 1), "errors and assignments of the neighbours")
        self.consumer.close()
        await_offloaded(self.server, "busy")


def many_readers(test, server, cache_bytes, layout, count, needs_uploads=True):
    """`layout`: partitions, segments in each, batches in a segment, bytes of a batch. Each reader reads `count` batches."""
    partitions, _, _, batch_bytes = layout
    end = records.offload(server, "history", *layout)
    check(partitions * end * batch_bytes >= 10 * cache_bytes, "the data must be ten times the cache")
    neighbours = Neighbours(server)
    uploaded = neighbours.uploaded()
    read = records.read_at_once(server, "history", partitions, end, READERS, count)
    uploaded = neighbours.uploaded() - uploaded
    check(uploaded > 0 or not needs_uploads, "nothing was uploaded while the readers ran")
    neighbours.finish()
    test.prove(f"{READERS} readers verified {read['bytes'] / MIB:.0f} MiB of {partitions * end * batch_bytes // MIB} MiB through a cache of "
               f"{cache_bytes // MIB} MiB in {read['seconds']:.0f} s; largest response {read['largest'] / MIB:.1f} MiB, longest wait "
               f"{read['longest_wait']} s; {uploaded} MiB uploaded meanwhile; a local producer and group saw no error")


@pytest.mark.parametrize("kind", [
    pytest.param("file", id="file_life_cycle_and_200_readers", marks=pytest.mark.seconds(10)),
    pytest.param("MinIO", id="minio_life_cycle_and_200_readers", marks=pytest.mark.seconds(15)),
    pytest.param("HDFS", id="hdfs_life_cycle_and_200_readers", marks=[pytest.mark.full, pytest.mark.jvm, pytest.mark.seconds(40)]),
])
@pytest.mark.external
def test_life_cycle_and_200_readers(test, kind):
    with Tiered(test, KINDS[kind](test.scratch / "store"), {"remote.log.cache.bytes": 16 * MIB}) as server:
        life_cycle(test, server)
        # They may be done before the next segment is closed.
        many_readers(test, server, 16 * MIB, (4, 5, 80, 105_000), 20, needs_uploads=False)


@pytest.mark.seconds(10)
@pytest.mark.external
def test_azurite_life_cycle(test):
    with Tiered(test, KINDS["Azurite"](test.scratch / "store")) as server:
        life_cycle(test, server)


@pytest.mark.parametrize("kind, layout, count", [
    pytest.param("file", (10, 2, 128, MIB), 55, id="file_200_readers_of_55_mib", marks=[pytest.mark.full, pytest.mark.seconds(30)]),
    pytest.param("MinIO", (10, 2, 128, MIB), 55, id="minio_200_readers_of_55_mib", marks=[pytest.mark.full, pytest.mark.seconds(60)]),
    pytest.param("HDFS", (10, 2, 128, MIB), 55, id="hdfs_200_readers_of_55_mib", marks=[pytest.mark.jvm, pytest.mark.full, pytest.mark.seconds(90)]),
    pytest.param("MinIO", (4, 3, 3, 79 * MIB), 1, id="minio_200_readers_of_79_mib_batches", marks=[pytest.mark.full, pytest.mark.seconds(60)]),
])
@pytest.mark.external
def test_large_fetches(test, kind, layout, count):
    with Tiered(test, KINDS[kind](test.scratch / "store"), {"remote.log.cache.bytes": 256 * MIB, "remote.log.reader.threads": 200}) as server:
        many_readers(test, server, 256 * MIB, layout, count)


@pytest.mark.parametrize("kind", [
    pytest.param("file", id="file_a_backlog_of_24_partitions", marks=[pytest.mark.full, pytest.mark.seconds(10)]),
    pytest.param("MinIO", id="minio_a_backlog_of_24_partitions", marks=[pytest.mark.full, pytest.mark.seconds(15)]),
    pytest.param("HDFS", id="hdfs_a_backlog_of_24_partitions", marks=[pytest.mark.jvm, pytest.mark.full, pytest.mark.seconds(90)]),
])
@pytest.mark.external
def test_backlog(test, kind):
    quota = "remote.log.manager.copy.max.bytes.per.second"
    with Tiered(test, KINDS[kind](test.scratch / "store"), {quota: 1}) as server:
        end = records.write(server.wire(), "t", 24, 1, 8, MIB)
        equal(server.wire().alter("", {quota: 1 << 40}, kind=4)[0], 0, "raising the quota")
        equal({await_offloaded(server, "t", partition) for partition in range(24)}, {end}, "the local log start offsets")
        records.read_at_once(server, "t", 24, end, 24, end)
        test.prove("192 MiB are uploaded with all the memory that 64 MiB lends, and verified")


@pytest.mark.seconds(5)
@pytest.mark.external
def test_minio_https_with_a_private_ca_and_credentials_from_the_environment(test):
    store = Minio(test.scratch / "store")
    store.stop()
    certificates = store.dir / "certs"
    for name in ("other", "public"):
        test.run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", 2, "-subj", f"/CN={name}",
                 "-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=critical,CA:FALSE",
                 "-keyout", certificates / "private.key", "-out", certificates / f"{name}.crt")
    store.start()
    trusted = test.scratch / "trusted.pem"
    trusted.write_bytes((certificates / "other.crt").read_bytes())
    url = store.properties()["remote.log.storage.url"]
    store.properties = lambda: {"remote.log.storage.url": url, "rsm.config.ssl.ca.location": trusted, "rsm.config.request.retries": 0}
    environment = ["env", f"AWS_ENDPOINT_URL_S3=https://127.0.0.1:{store.port}", "AWS_ACCESS_KEY_ID=weirtest",
                   f"AWS_SECRET_ACCESS_KEY={store.secret}", "AWS_SESSION_TOKEN=", "AWS_REGION=us-east-1"]
    with Tiered(test, store, {"remote.log.cache.bytes": 16 * MIB}, prefix=environment) as server:
        end = records.write(server.wire(), "t", 1, 4, 8, MIB)
        server.said_soon("invalid peer certificate")
        equal(len(server.segments("t")), 5, "local segments while the store is not trusted")
        trusted.write_bytes((certificates / "public.crt").read_bytes())
        server.crash()
        equal(await_offloaded(server, "t"), end, "the local log start offset")
        records.read_at_once(server, "t", 1, end, 8, 16)
        test.prove("an unknown certificate is refused; with its CA, segments are uploaded and read")
