# shellcheck shell=bash
# Sourced, with `root` set: keeps the virtual environment of the process tests up to date.
source "${root:?}/tests/environment.sh"

venv=$WEIR_INTEROP_DIR/venv
mkdir -p "$WEIR_INTEROP_DIR"
(
  flock 9
  if ! cmp -s "$root/tests/requirements.txt" "$venv/requirements.txt"; then
    echo "installing the Python packages of the tests in $venv" >&2
    python3 -m venv "$venv"
    "$venv/bin/pip" -q --disable-pip-version-check install -r "$root/tests/requirements.txt"
    cp "$root/tests/requirements.txt" "$venv/"
  fi
) 9>"$venv.lock"

# A JVM prints a line for each of the first three, and weir takes properties from the last two.
unset JAVA_TOOL_OPTIONS _JAVA_OPTIONS JDK_JAVA_OPTIONS CLASSPATH CLUSTER_ID "${!KAFKA_@}"

# run_module MODULE ARGUMENT...: replaces the shell.
run_module() { PYTHONPATH=$root/tests exec "$venv/bin/python" -P -m "$@"; }
