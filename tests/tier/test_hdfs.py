"""Real HDFS with Kerberos, with a failover of its NameNode, and with a NameNode that has several addresses."""

import json
import math
import signal
import socket

import pytest

from install.test_host import isolate
from tier.partition import await_objects, await_offset, check_history, health, small_topic, write
from weirtest.hadoop import Kerberized, NameService
from weirtest.kit import check, equal, wait_until
from weirtest.logins import Realm
from weirtest.stores import PREFIX, Hdfs, http
from weirtest.tiered import EARLIEST_LOCAL, Tiered

pytestmark = pytest.mark.jvm


def grow(client, end):
    """Writes one more segment, and waits until it is only in the store. Returns the new end."""
    write(client, "t", end, end + 30)
    await_offset(client, "t", EARLIEST_LOCAL, end + 27)
    return end + 30


def begin(client):
    small_topic(client, "t")
    write(client, "t", 0, 3)
    return grow(client, 3)


class SmallBlocks(Hdfs):
    BLOCK_BYTES = 4096

    def site(self):
        return {"fs.permissions.umask-mode": "002"}

    def settings(self):
        return {**super().settings(), "dfs.blocksize": self.BLOCK_BYTES, "dfs.namenode.fs-limits.min-block-size": 0}

    def syncs(self):
        return json.loads(http("GET", f"http://{self.datanode_web}/jmx?qry=Hadoop:service=DataNode,name=DataNodeActivity*"))["beans"][0]["FsyncCount"]


@pytest.mark.seconds(20)
def test_every_block_is_synced_and_the_umask_applies_once(test):
    store = SmallBlocks(test.scratch / "store")
    # A configuration with Kerberos also reaches this NameNode, which has none.
    properties = {"rsm.config.hdfs.config.dir": store.dir, "rsm.config.hdfs.conf.hadoop.security.authentication": "kerberos"}
    with Tiered(test, store, properties) as server:
        end = begin(client := server.wire())
        sizes = {key: size for key, size in store.objects().items() if not key.endswith(".partial")}
        blocks = sum(math.ceil(size / store.BLOCK_BYTES) for size in sizes.values())
        check(store.syncs() >= blocks > len(sizes), f"{store.syncs()} syncs for the {blocks} blocks of {sizes}")
        equal({store.request("GET", key, "GETFILESTATUS")["FileStatus"]["permission"] for key in sizes}, {"664"}, "the modes")
        check_history(client, "t", 0, end)
        test.prove(f"each of {blocks} blocks is synced, and the group may write the files")


@pytest.mark.seconds(15)
def test_kerberos_does_not_fall_back(test):
    realm, store = Realm(test), Hdfs(test.scratch / "store")
    kerberos = {"rsm.config.hdfs.conf.hadoop.security.authentication": "kerberos", "rsm.config.hdfs.kerberos.principal": "alice",
                "rsm.config.hdfs.kerberos.keytab": realm.keytab("alice")}
    with Tiered(test, store, kerberos) as server:
        small_topic(server.wire(), "t")
        write(server.wire(), "t", 0, 60)
        wait_until(lambda: "SIMPLE authentication is disabled" in str(health(server)), lambda: f"/health names the refusal: {health(server)}")
        equal(list(store.objects()), [], "the objects")
        test.prove("nothing is copied to a NameNode that does not authenticate")


@pytest.mark.seconds(20)
def test_kerberos_with_encrypted_calls_and_blocks(test):
    realm = Realm(test)
    store = Kerberized(test.scratch / "store", realm)
    # Hadoop ignores this variable with Kerberos.
    with Tiered(test, store, prefix=["env", "HADOOP_USER_NAME=other"]) as server:
        end = begin(server.wire())
        equal({(it["owner"], it["permission"]) for it in map(store.status, store.objects())}, {("alice", "600")}, "owners and modes")
        client = server.crash()
        check_history(client, "t", 0, end)
        equal(client.delete_records("t", 0, 30), (0, 30), "DeleteRecords")
        await_objects(store, "t", [])

        server.stop()
        keytab = realm.keytab("alice")
        good = keytab.rename(test.scratch / "good.keytab")
        check(f"hdfs.kerberos.keytab={keytab}" in server.start_fails(), "the refusal does not name the missing keytab")
        keytab.write_bytes(realm.keytab("app/host").read_bytes())
        server.start()
        client = server.wire()
        write(client, "t", end, end + 30)
        wait_until(lambda: "GSSAPI" in str(health(server)["remote_storage"]), lambda: f"/health names the login: {health(server)}")
        good.replace(keytab)
        await_offset(client, "t", EARLIEST_LOCAL, end + 27)
        check_history(client, "t", 30, end + 30)
        test.prove("segments are copied as the principal with Hadoop's umask, read and deleted; a missing keytab stops startup; "
                   "a wrong one degrades /health until it is replaced")


@pytest.mark.full
@pytest.mark.seconds(50)
def test_failover_from_a_namenode_that_does_not_respond_and_back_from_a_dead_one(test):
    store = NameService(test.scratch / "store")
    with Tiered(test, store, {"rsm.config.request.timeout.ms": 4500}) as server:
        check(server.said("using HDFS", ",".join(store.addresses.values())), "the log does not list both NameNodes:", server.tail())
        client = server.wire()
        end = begin(client)
        store.name_nodes["nn1"].send_signal(signal.SIGSTOP)
        store.activate("nn2")
        end = grow(client, end)
        check(server.said("failed over from", store.addresses["nn1"]), "the log does not show the failover:", server.tail())
        # A new process begins at the first NameNode again, with an empty cache.
        client = server.crash()
        check_history(client, "t", 0, end)
        test.prove("copying and reading continue on the second NameNode, also after a restart")

        store.kill("nn1")
        store.start_name_nodes("nn1")
        store.kill("nn2")
        write(client, "t", end, end + 30)
        wait_until(lambda: "no NameNode is active" in str(health(server)), lambda: f"/health names the cause: {health(server)}")
        store.activate("nn1")
        end = grow(client, end + 30)
        check_history(server.crash(), "t", 0, end)
        test.prove("with only a standby /health says so; all continues when it becomes active")
        await_objects(store, "t", range(0, end - 3, 30))


@pytest.mark.root
@pytest.mark.seconds(30)
@pytest.mark.parametrize("is_name_service", [False, pytest.param(True, marks=pytest.mark.full)])
def test_a_namenode_is_reached_although_its_first_address_is_dead(test, is_name_service):
    become = isolate(test)
    become("localhost", "")
    store = Hdfs(test.scratch / "store")
    # The resolver puts IPv6 first. A listener whose queue is full drops packets.
    become("localhost", "::1 namenode\n127.0.0.1 namenode")
    dead = socket.create_server(("::1", store.port), family=socket.AF_INET6, backlog=0)
    queued = socket.create_connection(("::1", store.port))
    equal(socket.getaddrinfo("namenode", store.port)[0][4][0], "::1", "the first address")
    properties = {"remote.log.storage.url": f"hdfs://{'ns' if is_name_service else f'namenode:{store.port}'}/{PREFIX}",
                  "rsm.config.hdfs.conf.dfs.ha.namenodes.ns": "nn1", "rsm.config.hdfs.conf.dfs.namenode.rpc-address.ns.nn1": f"namenode:{store.port}"}
    with dead, queued, Tiered(test, store, properties | {"rsm.config.request.timeout.ms": 4500}) as server:
        end = begin(server.wire())
        check(server.said(f"connecting to 127.0.0.1:{store.port}"), "the log does not name the address:", server.tail())
        test.prove("segments are copied while the first address drops packets")
        dead.listen(100)
        check_history(server.crash(), "t", 0, end)
        test.prove("they are read while the first address accepts connections and never responds")
