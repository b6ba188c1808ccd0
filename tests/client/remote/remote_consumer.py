"""Runs one command for each line of its input, and prints one line with what happened. RemoteConsumer.java has the same commands."""

import sys
import time

from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition

LONG_SECONDS, TAIL = 90, -2000


class Remote:
    def __init__(self, pairs):
        self.records, self.callbacks, self.errors, self.commits, self.topic = {}, [], [], [], None
        self.consumer = Consumer({**dict(pair.split("=", 1) for pair in pairs), "log_level": 0, "error_cb": self.on_error,
                                  "on_commit": lambda error, _: self.commits.append(error.name() if error else "ok")})

    def on_error(self, error):
        """When and how often a connection's failure is reported differs by design."""
        if error.code() == KafkaError._AUTHENTICATION:
            self.errors.append(error.name())

    def report(self, command, arguments):
        try:
            result = getattr(self, "do_" + command)(*arguments)
        except KafkaException as raised:
            result = raised.args[0].name()
        line = f"{result or 'ok'} | records {dict(sorted(self.records.items()))} | callbacks {self.callbacks} | errors {sorted(set(self.errors))}"
        self.records, self.callbacks, self.errors = {}, [], []
        return line

    def at(self, index, offset=-1001, epoch=-1):
        return TopicPartition(self.topic, int(index), int(offset), leader_epoch=int(epoch))

    def poll_until(self, is_done):
        end = time.monotonic() + LONG_SECONDS
        while not is_done():
            if time.monotonic() > end:
                return "never"
            if (message := self.consumer.poll(0.1)) is None:
                continue
            if message.error():
                self.errors.append(message.error().name())
            else:
                self.records.setdefault(message.partition(), []).append(message.offset())
        return None

    def do_subscribe(self, topic):
        def callback(name):
            return lambda _, partitions: partitions and self.callbacks.append(f"{name}{sorted(it.partition for it in partitions)}")

        self.topic = topic
        self.consumer.subscribe([topic], on_assign=callback("assigned"), on_revoke=callback("revoked"), on_lost=callback("lost"))

    def do_assign(self, topic, *indexes):
        self.topic = topic
        self.consumer.assign([self.at(index) for index in indexes])

    def do_assign_tail(self, topic, count):
        self.topic = topic
        self.consumer.assign([self.at(0, TAIL - int(count))])

    def do_seek(self, index, offset, epoch):
        self.consumer.seek(self.at(index, offset, epoch))

    def do_read(self, count):
        return self.poll_until(lambda: sum(map(len, self.records.values())) >= int(count))

    def do_errors(self, _):
        """librdkafka reports most errors once."""
        return self.poll_until(lambda: self.errors)

    def do_idle(self, seconds):
        end = time.monotonic() + float(seconds)
        return self.poll_until(lambda: time.monotonic() > end)

    def do_commit(self, _):
        self.consumer.commit(asynchronous=False)

    def do_commit_offset(self, _):
        self.consumer.commit(offsets=[self.at(0, 1)], asynchronous=False)

    def do_commit_async(self):
        self.commits.clear()
        self.consumer.commit(offsets=[self.at(0, 2)])
        return self.poll_until(lambda: self.commits) or self.commits

    def do_committed(self, seconds):
        return str(self.consumer.committed([self.at(0)], float(seconds))[0].offset)

    def do_end_offset(self, seconds):
        """At its timeout, librdkafka calls a partition unknown if it has forgotten the leader."""
        try:
            return str(self.consumer.get_watermark_offsets(self.at(0), float(seconds))[1])
        except KafkaException as raised:
            return raised.args[0].name().replace("_UNKNOWN_PARTITION", "_TIMED_OUT")

    def do_list_topics(self, seconds):
        self.consumer.list_topics(self.topic, float(seconds))

    def do_close(self, seconds):
        began = time.monotonic()
        self.consumer.close()
        return "quick" if time.monotonic() - began < float(seconds) * 2 / 3 else "slow"


if __name__ == "__main__":
    remotes = {}
    for line in sys.stdin:
        name, command, *arguments = line.split()
        if command == "open":
            remotes[name] = Remote(arguments)
            print("weir" if Consumer.__module__.startswith("weir.") else "stock", flush=True)
        else:
            print(remotes[name].report(command, arguments), flush=True)
