# shellcheck shell=bash
# Sourced, with `root` set: the same environment for the tests on every machine.
export no_proxy="127.0.0.1,localhost${no_proxy:+,$no_proxy}" LC_ALL=C.UTF-8 PYTHONUTF8=1
export NO_PROXY=$no_proxy
[ "$(ulimit -Hn)" -ge 20000 ] || ulimit -n 20000 2>/dev/null || true
ulimit -Sn "$(ulimit -Hn)"
# Tests kill processes on purpose.
ulimit -c 0
WEIR_INTEROP_DIR=$(realpath -m "${WEIR_INTEROP_DIR:-${root:?}/target/interop}")
# Without a choice, the tests take the newer of the two builds.
builds=${CARGO_TARGET_DIR:-$root/target}
if [ "$builds/quick/weir" -nt "$builds/checked/weir" ]; then : "${WEIR_PROFILE:=quick}"; else : "${WEIR_PROFILE:=checked}"; fi
WEIR_BIN=$(realpath -ms "${WEIR_BIN:-$builds/$WEIR_PROFILE/weir}")
# Each worker and each script would otherwise compile all test modules again.
unset PYTHONDONTWRITEBYTECODE
export WEIR_INTEROP_DIR WEIR_PROFILE WEIR_BIN PATH=$PATH:$WEIR_INTEROP_DIR/bin
