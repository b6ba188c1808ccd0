"""A Quix Streams application that counts the records of each key exactly once, with its state in a changelog topic."""

import sys

from quixstreams import Application

bootstrap, source, sink, state_directory, records = sys.argv[1:]
app = Application(bootstrap, consumer_group=source, auto_offset_reset="earliest", processing_guarantee="exactly-once",
                  state_dir=state_directory, commit_every=7, loglevel="WARNING",
                  # The stock consumer refuses this property.
                  consumer_extra_config={"buffer.memory": "4MiB"})


def count(_, state):
    state.set("count", state.get("count", 0) + 1)
    return state.get("count")


app.dataframe(app.topic(source, value_deserializer="bytes")).apply(count, stateful=True).to_topic(app.topic(sink))
app.run(count=int(records))
