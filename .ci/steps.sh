# shellcheck shell=bash
# The step runner behind .ci/run and .ci/soak, which source it at the top of the checkout.
#
# A cargo test counts as itself. A script that ends with `N passed, N failed, N skipped` counts as it says. A line
# `SKIPPED: reason` counts as one skipped, and so does exit code 77. Any other step counts as one; a step that fails without
# naming a failure counts as one failure. A step that skips anything fails too. An ignored test counts as skipped, unless
# `may_ignore` names the step. Logs: target/ci/STEP.log.
exec </dev/null
export CARGO_TERM_COLOR=never CI=true
# The clients and their tools run for seconds, so optimising them costs more than it saves.
export MAVEN_OPTS=${MAVEN_OPTS:--XX:TieredStopAtLevel=1 -XX:+UseSerialGC} GOFLAGS="${GOFLAGS:+$GOFLAGS }-gcflags=all=-l"
# A stall of this machine's disk is no reason for a failover. The Rust harnesses set this themselves; the scripts do not.
export CAPSTAN_DISK_PATIENCE=0
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
# The steps must find their binaries in that directory, whatever the caller's environment says.
export CARGO_TARGET_DIR=$target
unset CARGO_BUILD_TARGET CAPSTAN_BINS
[ -z "${CAPSTAN_BIN:-}" ] || echo "CAPSTAN_BIN is set, so steps may test $CAPSTAN_BIN and not a build of this checkout" >&2
# `.ci/setup` puts the tools of a language there if the system's are too old.
PATH=$target/newer/bin:$PATH
logs=$target/ci
mkdir -p "$logs"
# STEP.pid while a step runs, STEP.result when it has ended.
state=$(mktemp -d)
scratch=
steps=() lanes=() may_ignore=()
declare -A limit_of needs_of description_of command_of

stop_steps() {
  local file
  ((${#lanes[@]})) && kill "${lanes[@]}" 2>/dev/null
  for file in "$state"/*.pid; do [ -e "$file" ] && kill "$(<"$file")" 2>/dev/null; done
  rm -rf "$state" ${scratch:+"$scratch"}
}
trap stop_steps EXIT
trap 'exit 130' INT TERM

# define NAME SECONDS NEEDS DESCRIPTION COMMAND...: a step, its time limit, the steps that build what it uses, and a line for `list`.
define() {
  steps+=("$1")
  limit_of[$1]=$2 needs_of[$1]=$3 description_of[$1]=$4 command_of[$1]=$(printf '%q ' "${@:5}")
}

# describe NAME [LABEL]: prints a step's line of `list`.
describe() { printf '%-18s %-5s %s\n' "$1" "${2:-}" "${description_of[$1]}"; }

# Puts temporary files into memory if there is room and programs may run there, so that a build which writes gigabytes does
# not delay the fsync of a server under test. A TMPDIR that is set stays.
use_memory_for_temporary_files() {
  [ -z "${TMPDIR:-}" ] && (($(df --output=avail -k /dev/shm 2>/dev/null | tail -n 1) + 0 > 4000000)) || return 0
  scratch=$(mktemp -d -p /dev/shm) || return 0
  cp /bin/true "$scratch/true" && "$scratch/true" 2>/dev/null && export TMPDIR=$scratch
}

# count LOG: adds up what a log says; prints "passed failed skipped".
count() {
  awk '
    /^test result: / { for (i = 1; i < NF; i++) { if ($(i+1) == "passed;") p += $i; if ($(i+1) == "failed;") f += $i; if ($(i+1) == "ignored;") s += $i } }
    /[0-9]+ passed, [0-9]+ failed, [0-9]+ skipped$/ { p += $(NF-5); f += $(NF-3); s += $(NF-1) }
    /^SKIPPED: / { s++ }
    END { print p + 0, f + 0, s + 0 }' "$1"
}

# failures LOG: the lines that say what failed, and behind each panic its reason, which stands on the lines after it.
failures() {
  awk '
    /^thread .* panicked/ { print; reason = 6; next }
    /^(stack backtrace:|note: )/ { reason = 0 }
    reason > 0 { print; reason--; next }
    /^(test .* FAILED|FAIL|SKIP|skipped|error|warning: |---- )/' "$1"
}

# slowest_tests LOG: the ten tests that took longest, if the log has their times.
slowest_tests() {
  sed -nE 's/^test (\S+) .*<([0-9.]+)s>$/\2 \1/p' "$1" | sort -rn | awk 'NR <= 10 { printf "%22.1f s  %s\n", $1, $2 }'
}

# run_command NAME NICENESS: runs the command of a step, and prints its exit code and its seconds of processor time. Call this
# in a subshell, because the time covers all children of the shell.
run_command() {
  local code stat
  # A shell starts background commands with SIGINT ignored, and tests stop servers with it.
  env --default-signal=INT,QUIT nice -n "$2" timeout --kill-after=20 "${limit_of[$1]}" bash -c "exec ${command_of[$1]}" >"$logs/$1.log" 2>&1 &
  echo $! >"$state/$1.pid"
  wait $!
  code=$?
  read -ra stat <"/proc/$BASHPID/stat"
  echo "$code $(((stat[15] + stat[16]) / 100))"
}

# failed_need NAME: prints the first step that NAME needs and that has not passed. Fails if there is none.
failed_need() {
  local needed failures
  for needed in ${needs_of[$1]}; do
    [ -e "$state/$needed.result" ] && read -r _ failures _ <"$state/$needed.result" && ((failures == 0)) && continue
    echo "$needed"
    return 0
  done
  return 1
}

# step NAME [NICENESS]: runs a step with its time limit, prints its result and records it. It fails at once if a step that it
# needs has failed, because it would use what an earlier run has left.
step() {
  local name=$1 limit=${limit_of[$1]} log=$logs/$1.log start=$SECONDS code=1 cpu_seconds=0 needed p f s report
  if needed=$(failed_need "$name"); then
    echo "FAIL: step $name has not run, because step $needed has not passed" >"$log"
  else
    read -r code cpu_seconds < <(run_command "$name" "${2:-0}")
  fi
  rm -f "$state/$name.pid"
  read -r p f s < <(count "$log")
  [[ " ${may_ignore[*]} " == *" $name "* ]] && s=0
  if ((code == 0 && p == 0)) && grep -q '^test result: ' "$log"; then
    f=1
    echo "FAIL: step $name has run no test; check its filter" >>"$log"
  fi
  case $code in
    0) ((p + f + s == 0)) && p=1 ;;
    77) ((s == 0)) && s=1 ;;
    *) ((f == 0)) && f=1 ;;
  esac
  if ((s > 0 && f == 0)); then
    f=1
    echo "FAIL: step $name skipped $s, and CI must skip nothing" >>"$log"
  fi
  # Printed in one piece: another step may end at the same moment.
  report=$(
    printf '== %-17s %4d s, CPU %4d s, done at %2d:%02d  %d passed, %d failed, %d skipped' \
      "$name" $((SECONDS - start)) "$cpu_seconds" $((SECONDS / 60)) $((SECONDS % 60)) "$p" "$f" "$s"
    ((code == 124 || code == 137)) && printf '  (cut off after %d s)' "$limit"
    echo
    slowest_tests "$log"
    if ((f > 0)); then
      { failures "$log" | head -30; tail -n 25 "$log"; echo "all of it: $log"; } | sed 's/^/     | /'
    fi
  )
  echo "$report"
  echo "$p $f $s $((SECONDS - start))" >"$state/$name.new" && mv "$state/$name.new" "$state/$name.result"
}

# await NAME...: waits for steps that run in the background.
await() {
  local name end
  for name; do
    end=$((SECONDS + limit_of[$name] + 60))
    until [ -e "$state/$name.result" ] || ((SECONDS > end)); do sleep 0.2; done
  done
}

# in_background NICENESS NAME...: runs steps one after the other, each once the steps it needs have ended, and returns at once.
in_background() {
  local name needed
  for name in "${@:2}"; do
    for needed in ${needs_of[$name]}; do await "$needed"; done
    step "$name" "$1"
  done &
  lanes+=($!)
}

# Waits until all steps in the background have ended.
await_background() {
  wait
  lanes=()
}

# in_turn NAME...: runs steps one after the other, each after the steps it needs. No step runs twice.
in_turn() {
  local name needed
  for name; do
    [[ -n $name && -n ${command_of[$name]:-} ]] || { echo "no such step: $name. \`$0 list\` describes the steps" >&2; exit 2; }
  done
  for name; do
    for needed in ${needs_of[$name]}; do in_turn "$needed"; done
    [ -e "$state/$name.result" ] || step "$name"
  done
}

# summary [NAME...]: names the slow and the failed steps, prints the last line, and fails if anything failed. A step that is
# named and has not run is a failure.
summary() {
  local name file passed=0 failed=0 skipped=0 p f s seconds slow_steps='' failed_steps=''
  for name; do
    [ -e "$state/$name.result" ] || { echo "FAIL: step $name has not run"; failed=$((failed + 1)); }
  done
  for file in "$state"/*.result; do
    read -r p f s seconds <"$file"
    passed=$((passed + p)) failed=$((failed + f)) skipped=$((skipped + s))
    name=$(basename "$file" .result)
    ((seconds >= 60)) && slow_steps+=", $name $seconds s"
    ((f > 0)) && failed_steps+=" $name"
  done
  [ -z "$slow_steps" ] || echo "slow steps:${slow_steps#,}"
  [ -z "$failed_steps" ] || echo "failed steps:$failed_steps"
  echo "took $((SECONDS / 60)) min $((SECONDS % 60)) s"
  echo "$passed passed, $failed failed, $skipped skipped"
  [ "$failed" = 0 ]
}
