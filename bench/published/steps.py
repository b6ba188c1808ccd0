"""The benchmarks whose results are published. tables.md names the figures that each must record."""

from typing import NamedTuple

LIBRARIES = ("libweir_java.so", "libweir_python.so")
TUNED_KAFKA = "kafka-4.4.0-tuned"
BROKER, AGENT, DOCTOR, ONLY_KAFKA = ("crates", ":!crates/doctor", "Cargo.lock"), ("agent/src/main",), ("crates/doctor", "Cargo.lock"), ()
CONSUMERS = ("client/src", "bindings", "crates/protocol", "Cargo.lock")
ATTACKS = " ".join(f"--only {it}" for it in ("large-batch", "burst-held", "prefix", "idle", "questions"))


class Step(NamedTuple):
    # On two idle cores, once the peers are built.
    minutes: int
    # What the manual calls its figures.
    subject: str
    # A script of bench/ with its arguments. {scratch} is an empty directory.
    command: str
    # The code that it measures, as Git's pathspecs.
    sources: tuple[str, ...]
    # Files that must be in the directory of the binary.
    needs: tuple[str, ...] = ()
    # It measures the build of `cargo install`, which has no profile.
    is_plain: bool = False


# After the README's steps, they run in this order. The limits keep a gate that is close to its ratio from taking all the time.
STEPS = {
    "attack": Step(6, "abusive clients", "attack.py --start weir --budget 64MiB --check", BROKER),
    "attack-tuned": Step(10, "the tuned Kafka", f"attack.py --start {TUNED_KAFKA} {ATTACKS}", ONLY_KAFKA),
    "run-tuned": Step(2, "the tuned Kafka", f"run.py --contenders {TUNED_KAFKA} --quick --only producer --pieces 1 --warm-seconds 0", ONLY_KAFKA),
    "end-to-end": Step(7, "the broker's speed", "end_to_end.py --check --packaged --warm-up 60 --max-seconds 120", BROKER),
    "cargo-install": Step(3, "`cargo install`", "end_to_end.py --check --only tailing --warm-up 60 --max-seconds 60", BROKER, is_plain=True),
    "durability": Step(9, "syncs", "durability.py --check --max-seconds 60", BROKER, is_plain=True),
    "run": Step(12, "the broker's speed", "run.py --gates --quick --warm-seconds 120 --max-seconds 60", BROKER),
    "features": Step(35, "every feature", "features.py --check", (*BROKER, "client/src", "weir/src"), is_plain=True),
    "replication": Step(9, "the broker's speed", "replication.py --check --only speed --warm-up 180 --warm-seconds 240 --max-seconds 240",
                        BROKER),
    "replay": Step(10, "the incident", "replay.py --without-agent", BROKER),
    "replay-tuned": Step(5, "the incident on a tuned Kafka", "replay.py --tuned", ONLY_KAFKA),
    "replay-agent": Step(5, "the incident with the agent", "replay.py --agent heap --heap-mib 1024", AGENT),
    "io-window": Step(4, "the agent", "io_window.py --check --only flag=1", AGENT),
    "doctor": Step(5, "the doctor", "doctor.py --check --only holders --only plain", DOCTOR),
    "consumer-speed": Step(4, "the speed of one consumer", "consumers.py speed --check --only poll --max-seconds 60", CONSUMERS, LIBRARIES),
    "many-consumers": Step(4, "many consumers", "consumers.py many --check", CONSUMERS, LIBRARIES),
    "traffic": Step(3, "many consumers", "consumers.py traffic --check --only '1 MB'", CONSUMERS, LIBRARIES),
    "zstd-states": Step(3, "consumers of large zstd batches", "consumers.py generated --check --only hard --seeds 3", CONSUMERS, LIBRARIES),
    "seeks": Step(2, "consumers that seek", "consumers.py generated --only hard --seeds 21 --turns 3", CONSUMERS, LIBRARIES),
    "overload": Step(8, "overload", "overload.py --check --only sustained", BROKER),
    "isolation": Step(9, "slow and restarting followers", "isolation.py --check --only slow-follower --only restart", BROKER),
    "frozen-election": Step(4, "frozen disks", "days.py 34 --check --out {scratch}", BROKER),
    "frozen-disk": Step(4, "frozen disks", "days.py 18 --check --out {scratch}", BROKER),
    "first-attach": Step(5, "the agent's first attach", "first_attach.py", AGENT),
    "cold-jvm": Step(4, "a consumer whose JVM is not warm", "consumers.py cold", CONSUMERS, LIBRARIES),
    "framework-memory": Step(10, "Spring Boot, Connect and Flink", "consumers.py unlimited", CONSUMERS, LIBRARIES),
    "overload-steps": Step(10, "backlog readers at one, two and four times the sustainable rate", "overload.py --check --only steps", BROKER),
    # These two keep their runs in target/, so a second call resumes the first.
    "overloaded-days": Step(70, "the agent under overload", "overloaded_days.py 1-40 --only agent --check", AGENT),
    "ordinary-days": Step(180, "random ordinary loads", "days.py 1-66 --check", BROKER),
}
