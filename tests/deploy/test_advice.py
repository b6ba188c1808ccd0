"""The advice in a message names a setting of the place where the server runs."""

import json

import pytest

from install.program import contains, run
from weirtest import brokers


def refusal(test, deployment, *arguments, **options):
    listeners = [f"--override=listeners=PLAINTEXT://127.0.0.1:{brokers.free_port()}", "--override=http.listener="]
    return run(test, "server", *listeners, "--config-error-exit-code=78", *arguments, env={"WEIR_DEPLOYMENT": deployment, "WEIR_VOLUME_ID": "a-0-1"},
               **options).stderr


def test_an_empty_directory_names_the_way_to_format_it(test):
    for deployment, setting in {"chart": "formatVolume=a-0-1", "image": "KAFKA_LOG_DIRS_AUTO_FORMAT=true", "strimzi": "spec.kafka.config",
                                "systemd": "/etc/weir/server.properties", "": "--override"}.items():
        contains(refusal(test, deployment, "--override=log.dirs.auto.format=false", code=1), setting)
    test.prove("each of five deployments gets its own setting")


@pytest.mark.alone  # The warning must precede a timeout of 1.5 s.
def test_a_broker_that_waits_for_a_sole_voter_names_the_variable(test):
    properties = ["process.roles=broker", "controller.listener.names=C", f"controller.quorum.voters=0@127.0.0.1:{brokers.free_port()}",
                  "initial.broker.registration.timeout.ms=1500"]
    said = refusal(test, "image", "--log-format=json", *(f"--override={it}" for it in properties), code=1)
    waiting = next(json.loads(it) for it in said.splitlines() if "waiting for the controllers (" in it)
    contains(waiting["advice"], "KAFKA_KAFKA_CONTROLLER_ENABLE")
    test.prove("the first warning has the advice, as a field of valid JSON")


@pytest.mark.root
@pytest.mark.parametrize(("mode", "expected"), [("rw", ["user 54321", "/mnt is root", "chown -R 54321 /mnt/kafka"]), ("ro", ["ReadWritePaths=/mnt/kafka"])])
def test_a_directory_that_cannot_be_written_is_explained_and_not_retried(test, mode, expected):
    # The user may not be able to reach the binary where it was built.
    script = (f'mount -t tmpfs -o mode=755 none /mnt && touch /mnt/weir && mount --bind "$0" /mnt/weir && mount -o remount,{mode} /mnt && cd / '
              '&& exec setpriv --reuid 54321 --regid 54321 --clear-groups /mnt/weir "$@"')
    contains(refusal(test, "systemd", "--override=log.dirs=/mnt/kafka", code=78, prefix=["unshare", "--mount", "sh", "-c", script]), *expected)
    test.prove("the error has the remedy, and the exit code that systemd does not restart")


def test_real_errors_get_the_advice_of_the_image(test):
    contains(refusal(test, "image", "--override=memory.budget.bytes=1", code=78), "KAFKA_MEMORY_BUDGET_BYTES")
    contains(refusal(test, "image", code=78, prefix=["prlimit", "--nofile=48"]), "--ulimit nofile")
    test.prove("the errors for the budget and for file descriptors name the container's settings")


def test_an_error_that_names_a_flag_says_where_properties_go(test):
    for deployment, place in {"chart": "the value `config`", "strimzi": "spec.kafka.config", "systemd": "/etc/weir/server.properties"}.items():
        contains(refusal(test, deployment, "num.partitions=2", code=78), "--override num.partitions", place)
    test.prove("three deployments without a command line name their own place for properties")
