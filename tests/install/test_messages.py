"""What weir says about a new user's mistakes."""

from install.program import contains, run
from weirtest.kit import check


def test_arguments(test):
    for given, tip in [
        ("server --port 9093", "--override listeners=PLAINTEXT://"),
        ("server --config server.properties", "weir server server.properties"),
        ("server --memory=64m", "--override memory.budget.bytes="),
        ("server --log-dirs /data", "--override log.dirs=VALUE"),
        ("plan --num.partitions=3", "--override num.partitions=VALUE"),
        ("plan server.properties num.partitions=3", "--override num.partitions=VALUE"),
        ("server --overide a=b", "'--override'"),
        ("server --nonsense", "--override KEY=VALUE"),
        ("doctor --nonsense", "--help"),
        ("log dump --nonsense", "--help"),
    ]:
        said = run(test, *given.split(), code=2).stderr
        contains(said, tip)
        check("as a value" not in said, said)
    said = run(test, "server", "ssl.key.password=canary", code=1).stderr
    check("--override ssl.key.password=" in said and "canary" not in said, said)
    contains(run(test, "server", test.scratch, code=1).stderr, f"--override log.dirs={test.scratch}")
    for file in ("absent.properties", test.scratch):
        contains(run(test, "plan", "--takeover", file, code=1).stderr, f"cannot read {file}")
    test.prove("a wrong option gets a tip with the right one")


def test_values_and_units(test):
    for setting, code, advice in [
        ("memory.budget.bytes=1.5GiB", 1, "write 1536MiB"),
        ("memory.budget.bytes=0.5g", 1, "write 512MiB"),
        ("message.max.bytes=64MB", 1, "write 64MiB"),
        ("memory.budget.bytes=99999999999999999999", 1, "must be within"),
        ("message.max.bytes=1,000,000", 1, "without separators"),
        ("num.partitions=3 # three", 1, "a comment after it"),
        ('num.partitions="3"', 1, "quotes are part of a value"),
        ("log.retention.ms=7d", 1, "write 604800000,"),
        ("log.retention.hours=1.5 days", 1, "write 36,"),
        ("log.retention.days=30", 0, "did you mean log.retention.hours=720?"),
        ("log.retenton.days=-1", 0, "did you mean log.retention.hours=-1?"),
        ("log.retention.seconds=90", 0, "did you mean log.retention.ms=90000?"),
        ("log.retention.days=many", 0, "log.retention.ms, which has another unit"),
        ("log.retention.hour=1", 0, "did you mean log.retention.hours?"),
        ("log.segment.mb=16", 0, "did you mean log.segment.bytes=16777216?"),
        ('log.dirs="q"', 0, "taken literally"),
        ("log.dirs=/a,~/b", 0, "taken literally"),
        ("metadata.log.dir=$HOME/k", 0, "taken literally"),
        ("log.dirs=${env:DATA}/k", 0, "taken literally"),
        ("create.topic.policy.class.name=com.example.Rules", 1, "cannot enforce it"),
    ]:
        contains(run(test, "plan", "--override", setting, code=code).stderr, advice)
    (test.scratch / "server.properties").write_text("num.io.threads=8\nnum.partitions=1\nlog.retention.days=30\n")
    contains(" ".join(run(test, "doctor", "--verbose", "server.properties").stdout.split()), "log.retention.hours=720")
    test.prove("advice keeps the meaning of the value")
