"""`weir doctor capture` on a real JVM: no secret reaches the folder, no link redirects a write, and the cluster is read.

Under root the JVM runs as another user, as a broker does. A small class stands in for the broker."""

import json
import os
import stat
import subprocess
import tempfile
from pathlib import Path

import pytest

from weirtest import brokers, kit

SECRET = "hunter2secret"
NOBODY = 65534
MAIN = """package kafka;
public class Kafka {
    public static void main(String[] arguments) throws Exception {
        Thread.currentThread().setName("hunter2secret-worker-1");
        System.out.println("ready");
        System.in.read();
    }
}
"""
SETTINGS = f"""# the old password was {SECRET}
num.network.threads=7
ssl.keystore.password {SECRET}==
schema.basic.auth.user.info=user:{SECRET}
sasl.jaas.config=Login required \\
  password="{SECRET}";
"""
# Runs as the JVM's user. It puts links where capture writes next, and reports a dump that is a link.
LINKING_JCMD = """#!/bin/sh
case $2 in
VM.version) ln -s '{victim}' '{folder}/VM.flags.txt.partial';;
GC.heap_dump) ln -s '{victim}' '{folder}/dump.partial/heap.hprof' && echo 'Heap dump file created'; exit;;
esac
exec jcmd "$@"
"""


def mode(path):
    return stat.S_IMODE(path.lstat().st_mode)


@pytest.mark.jvm
@pytest.mark.usefixtures("readable_proc")
def test_capture_keeps_secrets_and_ignores_links(check):
    # Not under TMPDIR, which the other user may be unable to enter.
    with tempfile.TemporaryDirectory(prefix="weir-capture-", dir="/tmp") as name:
        base = Path(name)
        (base / "Kafka.java").write_text(MAIN)
        (base / "server.properties").write_text(f"{SETTINGS}log.dirs={base}/logs\n")
        subprocess.run(["javac", "-d", base, base / "Kafka.java"], check=True, timeout=300)
        for path in (base, *base.rglob("*")):
            path.chmod(0o755)
        user = {"user": NOBODY, "group": NOBODY, "extra_groups": []} if os.geteuid() == 0 else {}
        command = ["java", "-Xmx32m", f"-Djavax.net.ssl.keyStorePassword={SECRET}", f"-XX:OnError=notify {SECRET}",
                   f"-Dfile.store.pw={SECRET}", "-cp", ".", "kafka.Kafka", "server.properties", "--override", f"ssl.key.password={SECRET}",
                   "--override", "num.io.threads=9"]
        with subprocess.Popen(command, cwd=base, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, **user) as jvm:
            try:
                if jvm.stdout.readline() != "ready\n":
                    raise SystemExit("the JVM for the capture did not start")
                capture = [brokers.BINARY, "doctor", "capture", "--pid", str(jvm.pid), "--yes", "--timeout", "300"]
                secrets(capture, base, check)
                links(capture, base, check)
            finally:
                jvm.kill()


def secrets(capture, base, check):
    folder = base / "evidence"
    folder.mkdir()
    folder.chmod(0o777)
    done = subprocess.run([*capture, "-o", folder], check=False, capture_output=True, text=True, timeout=900)
    check("capture takes everything from the JVM", done.returncode == 0 and (folder / "heap.hprof").is_file(), done.stderr)
    texts = {file.name: file.read_text() for file in folder.iterdir() if file.suffix in (".txt", ".properties", ".failed")}
    leaks = [name for name, text in (*texts.items(), ("output", done.stdout + done.stderr)) if SECRET in text]
    check("no secret is in a captured text", not leaks, leaks)
    kept = {"server.properties": "num.network.threads=7", "VM.command_line.txt": "num.io.threads=9",
            "VM.system_properties.txt": "num.io.threads=9"}
    check("memory settings are kept", all(part in texts.get(name, "") for name, part in kept.items()), sorted(texts))
    modes = {file.name: oct(mode(file)) for file in folder.iterdir() if mode(file) != 0o600}
    check("an existing folder and its files become private",
          mode(folder) == 0o700 and folder.stat().st_uid == os.geteuid() and not modes, (oct(mode(folder)), modes))


def links(capture, base, check):
    folder, victim, jcmd = base / "linked", base / "victim", base / "jcmd"
    victim.write_text("kept")
    victim.chmod(0o644)
    jcmd.write_text(LINKING_JCMD.format(victim=victim, folder=folder))
    jcmd.chmod(0o755)
    done = subprocess.run([*capture, "-o", folder, "--jcmd", jcmd], check=False, capture_output=True, text=True, timeout=900)
    check("a link's target is neither written nor changed", (victim.read_text(), mode(victim)) == ("kept", 0o644))
    check("a dump that is a link is refused",
          done.returncode == 1 and (folder / "heap.hprof.failed").exists() and not os.path.lexists(folder / "heap.hprof"),
          done.stderr)


def test_the_help_of_capture_shows_no_default_address(test, check):
    text = test.run(brokers.BINARY, "doctor", "capture", "--help")
    check("the address has no default", "--bootstrap-server" in text and "9092" not in text and "WEIR_BOOTSTRAP_SERVER" not in text, text)


@pytest.mark.jvm
def test_capture_reads_the_live_configuration_and_the_topics_limits(test, scratch, check):
    (scratch / "Kafka.java").write_text(MAIN)
    (scratch / "server.properties").write_text(f"node.id=1\nlog.dirs={scratch}/logs\nmessage.max.bytes=1000000\n")
    test.run("javac", "-J-XX:TieredStopAtLevel=1", "-d", scratch, scratch / "Kafka.java")
    command = ["java", "-Xmx32m", "-cp", ".", "kafka.Kafka", "server.properties"]
    acls = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "allow.everyone.if.no.acl.found": "true"}
    with brokers.shared("weir", acls, directory=scratch / "broker") as broker, subprocess.Popen(command, cwd=scratch, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as jvm:
        jvm.stdout.readline()
        address = ["--bootstrap-server", broker.bootstrap]
        test.run(brokers.BINARY, "topic", *address, "--create", "-t", "traces", "--config", "max.message.bytes=5000000")
        test.run(brokers.BINARY, "topic", *address, "--create", "-t", "payroll")
        test.run(brokers.BINARY, "acl", *address, "--add", "--allow-principal", "User:ANONYMOUS", "--operation", "Describe", "--topic", "payroll")
        test.run(brokers.BINARY, "config", *address, "--alter", "--broker", "1", "--add-config", "message.max.bytes=2000000")
        described = [brokers.BINARY, "config", *address, "--describe", "--broker", "1"]
        kit.wait_until(lambda: "2000000" in test.run(*described), "the broker has the dynamic config", 60)
        test.run(brokers.BINARY, "doctor", "capture", "--pid", jvm.pid, "-o", scratch / "evidence", "--no-dump", *address)
    report = json.loads(test.run(brokers.BINARY, "doctor", scratch / "evidence", "--format", "json"))
    origins = {"message.max.bytes=2000000: a dynamic config of this broker", 'max.message.bytes=5000000: the topic "traces"'}
    check("the report says where the values are set", origins <= set(report["summary"]["origins"]), report["summary"])
    cluster = (scratch / "evidence/cluster.txt").read_text()
    check("a topic without DescribeConfigs is skipped and counted", "could not be read: 1\n" in cluster and "payroll" not in cluster, cluster)
    check("every file is understood", not report["summary"]["unread"], report["files"])
    checks = json.loads(test.run(brokers.BINARY, "doctor", "--verify", scratch / "evidence", "--format", "json", ok=False))["checks"]
    check("replication is checked", [it["outcome"] for it in checks if it["id"] == "replication"] == ["passes"], checks)


@pytest.mark.parametrize("mode", [[], ["--verbose"], ["--format", "html"], ["--format", "json"], ["--verify"], ["--compare"]], ids=" ".join)
def test_no_report_quotes_a_record_or_a_property(scratch, mode):
    entry, record = "[2026-12-01 10:00:00,000]", f'{{"account":"{SECRET}"}}'
    files = {
        "app.log": f"{entry} WARN Skipping the record of {SECRET} with {record} (example.Listener)\n" * 20
                   + f"{entry} WARN A memory leak of {SECRET} (example.Pool)\n"
                   + f'{entry} [user={SECRET}] ERROR Failed with java.lang.OutOfMemoryError: Java heap space at the key {SECRET}\n'
                   + f'{entry} ERROR Exception in thread "main" for {record}\njava.lang.OutOfMemoryError: no space for {record}\n',
        # Each secret has the place and the form of a logger or of a thread's name.
        "names.log": f"{entry} WARN Rejected the customer (org.{SECRET}.Smith)\n" * 30
                     + f"{entry} WARN LEAK: a connection of (org.{SECRET}.Smith)\n"
                     + f"{entry} [{SECRET}-worker-1] ERROR Failed\njava.lang.OutOfMemoryError: Java heap space\n"
                     + f'Exception in thread "Thread-1 {SECRET}" java.lang.OutOfMemoryError: Direct buffer memory\n',
        "threads.txt": f'Full thread dump x\n"{SECRET}" #1 prio=5\n\tat java.nio.Bits.reserveMemory(Bits.java:1)\nJNI global refs: 1\n',
        "server.properties": f"{SETTINGS}plugin.login={SECRET}\nplugin.login=other-{SECRET}\n",
        "flags.txt": f"7:\n-XX:+UseG1GC {SECRET} -XX:MaxHeapSize=1073741824\n",
        "command.txt": f"7:\nVM Arguments:\njvm_args: -Xmx1g -Dfile.store.pw={SECRET}\n{SECRET}\njava_command: app.Main {SECRET}\n",
        "properties.txt": f"7:\njava.version=25\nos.login={SECRET}\n",
        "metrics.prom": f'# TYPE jvm_buffer_pool_used_bytes gauge\njvm_buffer_pool_used_bytes{{pool="direct",key="{SECRET}\n',
    }
    for folder, suffix in (("before", ""), ("after", "2")):
        (scratch / folder).mkdir()
        for name, text in files.items():
            (scratch / folder / name).write_text(text.replace(SECRET, SECRET + suffix))
    folders = ["before", "after"] if mode == ["--compare"] else ["before"]
    done = subprocess.run([brokers.BINARY, "doctor", *mode, *folders], cwd=scratch, check=False, capture_output=True, text=True, timeout=120)
    assert done.stdout and SECRET not in done.stdout + done.stderr
