"""`python -m weir`: runs a script or a module with weir's consumer in place of confluent-kafka's."""

import argparse
import os
import runpy
import sys

from weir import install


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m weir",
        usage="%(prog)s [--memory SIZE] [--buffer-memory SIZE] (SCRIPT | -m MODULE) [ARGUMENT ...]",
        description="Runs a Python program with weir's consumer in place of confluent_kafka.Consumer.",
        allow_abbrev=False,
    )
    parser.add_argument("--memory", metavar="SIZE", help="the limit for all consumers of the process together, such as 32MiB")
    parser.add_argument("--buffer-memory", metavar="SIZE", help="buffer.memory of each consumer that does not set it, such as 16MiB")
    parser.add_argument("-m", dest="module", nargs=argparse.REMAINDER, help="run a module instead of a script")
    parser.add_argument("script", nargs=argparse.REMAINDER, metavar="SCRIPT", help="the program, followed by its arguments")
    options = parser.parse_args()
    # argparse ends the module's arguments at "--", and gives the rest to the script.
    command = (options.module or []) + options.script
    if not command:
        parser.error("name a script, or a module with -m")
    if not options.module and not os.path.exists(command[0]):
        parser.error(f"there is no file {command[0]!r}")
    # As `python SCRIPT` does, put the script's directory in place of the working directory.
    if not (options.module or sys.flags.isolated or getattr(sys.flags, "safe_path", False)):
        sys.path[0] = os.path.dirname(os.path.realpath(command[0]))
    try:
        install(buffer_memory=options.buffer_memory, memory=options.memory)
    except ValueError as error:
        parser.error(str(error))
    sys.argv = command
    if options.module:
        runpy.run_module(command[0], run_name="__main__", alter_sys=True)
        return
    runpy.run_path(command[0], run_name="__main__")


if __name__ == "__main__":
    main()
