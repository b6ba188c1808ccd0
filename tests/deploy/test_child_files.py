"""Child JVMs on a read-only root, where only the log directory is writable."""

import os
import shlex

import pytest

from weirtest import jvm, plugins
from weirtest.kit import check, equal
from weirtest.weir import Weir, fill, read_all, topic_of

pytestmark = [pytest.mark.jvm, pytest.mark.root]


def read_only_except(directory):
    """A command prefix for a mount namespace in which the system's temporary directories are read-only."""
    keep = f"mount --bind {shlex.quote(str(directory))} {shlex.quote(str(directory))}"
    protect = "for it in /tmp /var/tmp /dev/shm; do mount --rbind $it $it && mount -o remount,bind,ro $it && [ ! -w $it ] || exit 9; done"
    return ["unshare", "--mount", "sh", "-c", f'{keep} && {protect} && exec "$@"', "-"]


@pytest.mark.seconds(12)
def test_a_node_is_formatted_and_runs_its_children_without_a_temporary_directory(test):
    os.environ.pop("TMPDIR", None)
    options = test.scratch / "jvm.options"
    options.write_text("-XX:TieredStopAtLevel=1")
    server = Weir(test, prefix=read_only_except(test.scratch), budget="256MiB", overrides={
        **plugins.Faulty(test.scratch / "store", "4.4.0").properties(), "remote.log.storage.system.enable": "true",
        "kafka.controller.enable": "true", "cluster.id": jvm.CLUSTER_ID, "kafka.jvm.options": f"@{options}",
        "broker.session.timeout.ms": 4000, "broker.heartbeat.interval.ms": 500})
    topic = topic_of(test, server)
    written = fill(server, topic, 10)

    def directories():
        return set(server.data.glob("__cluster_metadata-0/weir-child-*"))
    before, children = directories(), jvm.children(server.pid)
    equal((len(before), len(children)), (2, 2), "the temporary directories and the JVMs")
    server.kill()
    jvm.wait_gone(children)
    server.start()
    equal(read_all(server, topic), written, "the records")
    check(len(directories()) == 2 and not directories() & before, before, directories())
    server.stop()
    equal(directories(), set(), "the temporary directories after a shutdown")
    test.prove("the storage tool, the controller and a plug-in need no /tmp, and the next startup deletes what kill -9 has left")
