#!/usr/bin/env bash
# Runs the tests for `make test`, which has built them and the programs:
#   tests/run.sh JOBS BATS...     JOBS integration tests at a time, beside the command BATS
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/.."
jobs=${1:?run it with make test}
shift

# These have time limits, so they run alone.
TIMED=(the_worst_clients_ _judged_in_time)
# In the background, a shell would make it ignore Ctrl-C.
TEST=(env '--default-signal=INT,QUIT' cargo test --locked --workspace --no-fail-fast)
# A runner that skips the two long test binaries. With --exclude, cargo would compile the
# dependencies again, with other features.
# shellcheck disable=SC2016  # The variables are the inner shell's.
WITHOUT_LONG='target."cfg(unix)".runner = ["sh", "-c",
    "case ${0##*/} in all-* | common-*) ;; *) exec \"$0\" \"$@\" ;; esac"]'

# shellcheck disable=SC2317  # The traps call it.
stop_jobs() {
    jobs -pr | xargs -r kill 2>/dev/null || true
}

# Only LC_CTYPE needs C.UTF-8. Each short command then loads one locale file instead of twelve.
[ "${LANG:-}" != C.UTF-8 ] || export LC_CTYPE=${LC_CTYPE:-C.UTF-8} LANG=C
TEST_SLOWNESS=${TEST_SLOWNESS:-$(tests/slowness.sh)}
export TEST_SLOWNESS
echo "The time limits of the tests are multiplied by TEST_SLOWNESS=$TEST_SLOWNESS."

logs=${CARGO_TARGET_DIR:-target}
status=0
trap stop_jobs EXIT
# bats catches Ctrl-C and exits normally.
trap 'exit 130' INT

# The shell runs a trap during `wait`, but not during a command in the foreground.
cargo_test() {
    trap stop_jobs EXIT
    "${TEST[@]}" "$@" &
    wait $! || status=$?
}

short_tests() {
    cargo_test --tests --config "$WITHOUT_LONG"
    cargo_test --doc
    return $status
}

# --benches selects the unit tests of `common`. They never wait, so they come last, and keep the
# cores busy while the shell tests end.
long_tests() {
    cargo_test --test all -- --test-threads "$jobs" "${TIMED[@]/#/--skip=}"
    cargo_test --benches -- --test-threads "$jobs" "${TIMED[@]/#/--skip=}"
    return $status
}

# Prints a job's log as it grows, until the job ends.
follow() {
    tail -n +1 -f -s 0.1 --pid="$1" "$2"
    wait "$1" || status=$?
}

short_tests >"$logs/short-tests.log" 2>&1 &
short=$!
# Otherwise the kernel writes the build's output half a minute later, and stalls the nodes' syncs.
sync --file-system "$logs"
long_tests >"$logs/long-tests.log" 2>&1 &
long=$!
"$@" || status=$?
follow $short "$logs/short-tests.log"
follow $long "$logs/long-tests.log"
"${TEST[@]}" --test all --benches -- "${TIMED[@]}" || status=$?
exit $status
