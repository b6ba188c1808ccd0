# Sourced: runs the steps of a check one after the other, each under a limit of its own, and says what each took.
steps=() failures=() endings= running= without= lane= keep_going= journal=

# selected NAME...: true if `without` lacks one of these steps or suites.
selected() {
  local name
  for name; do [[ ",$without," == *",$name,"* ]] || return 0; done
  return 1
}

# step NAME LIMIT COMMAND...: runs a command for at most LIMIT seconds; the check ends with the step that fails.
# The limits are several times what a step takes on two cores: they give a hang its name. The steps named by `without`,
# with commas between them, are left out. With `keep_going` set, a failure is only recorded, for `summary`.
step() {
  local name=$1 limit=$2 began=$SECONDS code=0 log
  selected "$name" || return 0
  shift 2
  printf '\n==> %s\n' "$name"
  log=$(mktemp)
  # In a process group of its own (-m), and waited for, so that a signal to the check ends the step at once and whole.
  set -m
  timeout --kill-after=20 "$limit" "$@" > >(tee "$log") 2>&1 &
  running=$!
  set +m
  wait "$running" || code=$?
  running=
  steps+=("$(printf '%5d s  %s' $((SECONDS - began)) "$name")")
  case $code in
    0) rm "$log"; return 0 ;;
    124 | 137) printf '\n<== %s: no end within %d s\n' "$name" "$limit" >&2 ;;
    *) printf '\n<== %s: failed with %d\n' "$name" "$code" >&2 ;;
  esac
  failures+=("$name")
  sleep 1 # for tee
  [ -z "$keep_going" ] || endings+=$(printf '\n==> the end of %s\n' "$name"; tail -n 150 "$log" | cut -c -400)
  rm "$log"
  [ -n "$keep_going" ] || summary >&2
}

# resumable NAME LIMIT COMMAND...: a step that appends `OUTCOME SECONDS NAME` to the file `journal`, if that is set, and that is
# left out once it has passed there.
resumable() {
  local began=$SECONDS failed_before=${#failures[@]} outcome=passed
  selected "$1" || return 0
  if [ -n "$journal" ] && grep -qsx "passed [0-9]* $1" "$journal"; then
    steps+=("earlier  $1")
    return
  fi
  keep_going=1 step "$@"
  [ ${#failures[@]} -eq "$failed_before" ] || outcome=failed
  [ -z "$journal" ] || echo "$outcome $((SECONDS - began)) $1" >>"$journal"
  [ "$outcome" = passed ] || [ -n "$keep_going" ] || summary
}

# stop PID: ends a step or a lane, if there is one.
stop() { [ -z "$1" ] || { kill "$1" 2>/dev/null; wait "$1"; } || true; }
stop_on_signal() { trap 'stop "$running"; exit 130' INT TERM; }
stop_on_signal

# in_parallel FIRST SECOND: runs two functions of steps at once, because most steps wait more than they compute. The output
# of the second follows that of the first. The check ends if either fails, unless `keep_going` is set.
in_parallel() {
  local code=0
  lane_log=$(mktemp)
  trap 'stop "$lane"; rm -f "$lane_log"' EXIT
  (steps=() failures=() endings=; stop_on_signal; "$2"; summary) >"$lane_log" 2>&1 &
  lane=$!
  "$1"
  wait "$lane" || code=$?
  lane=
  cat "$lane_log"
  [ "$code" = 0 ] || [ -z "$keep_going" ] || endings+=$(printf '\n'; tail -n 150 "$lane_log")
  rm "$lane_log"
  [ "$code" = 0 ] && return
  failures+=("a step of $2, named above")
  [ -n "$keep_going" ] || summary
}

# Prints what each step took and, because CI shows only the last lines, how the failed ones ended; and ends the check if any has failed.
summary() {
  printf '\n'
  printf '%s\n' "${steps[@]}"
  [ ${#failures[@]} -gt 0 ] || return 0
  printf '%s\n' "$endings"
  printf 'FAILED: %s\n' "${failures[@]}"
  exit 1
}
