#!/usr/bin/env bash
# Runs the tests for `make test`, which has built them and the programs:
#   tests/run.sh PATTERNS JOBS BATS FILE...
# It runs JOBS integration tests at a time, while the command BATS runs the files of shell tests.
# The files that end in .py are tests of the Python package.
# Unless PATTERNS is empty, it runs only the Rust tests and files whose names contain one of its words.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/.."
: "${4:?run it with make test}"
read -ra patterns <<<"$1"
jobs=$2
read -ra bats <<<"$3"
files=() python_files=()
for file in "${@:4}"; do
    if [[ $file == *.py ]]; then python_files+=("python/${file##*/}"); else files+=("$file"); fi
done

# These have time limits, so they run alone. The process trees also start a hundred sessions, each
# of which the scheduler gives as much time as all other tests together.
TIMED=(the_worst_clients_ _judged_in_time process_trees::)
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

# Takes names such as python/test_locks.py.
python_tests() {
    [ $# != 0 ] || return 0
    env --default-signal=INT,QUIT common/client/python/make.sh test "${@/#python/tests}" &
    wait $! || status=$?
}

short_tests() {
    cargo_test --tests --config "$WITHOUT_LONG"
    cargo_test --doc
    python_tests "${python_files[@]}"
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

run_all() {
    local short long
    short_tests >"$logs/short-tests.log" 2>&1 &
    short=$!
    # Otherwise the kernel writes the build's output half a minute later, and stalls the nodes' syncs.
    sync --file-system "$logs"
    long_tests >"$logs/long-tests.log" 2>&1 &
    long=$!
    "${bats[@]}" "${files[@]}" || status=$?
    follow $short "$logs/short-tests.log"
    follow $long "$logs/long-tests.log"
    "${TEST[@]}" --test all --benches -- --test-threads 1 "${TIMED[@]}" || status=$?
}

# Prints the names of all Rust tests of a kind: --tests or --doc.
list_rust_tests() {
    "${TEST[@]}" --quiet "$1" -- --list --format terse | sed -n 's/: test$//p'
}

# Prints the lines of stdin that contain one of the arguments.
containing() {
    grep -F "${@/#/--regexp=}" || true
}

# Sets rust_tests, doc_tests, shell_files and python_names to the names that match, one to a line. A
# misspelt pattern must not pass for a success, so each one has to match something.
select_tests() {
    local pattern
    # A shell completes the name of a file with its directory.
    patterns=("${patterns[@]##*tests/bats/}")
    shell_files=$(printf '%s\n' "${files[@]##*/}" | containing "${patterns[@]}")
    python_names=$(printf '%s\n' "${python_files[@]}" | containing "${patterns[@]}")
    rust_tests='' doc_tests=''
    if [[ $(printf '%s\n' "${patterns[@]}" | grep -cvE '\.(bats|py)$') != 0 ]]; then
        rust_tests=$(list_rust_tests --tests | containing "${patterns[@]}")
        doc_tests=$(list_rust_tests --doc | containing "${patterns[@]}")
    fi
    for pattern in "${patterns[@]}"; do
        [[ -z $pattern || "$rust_tests $doc_tests $shell_files $python_names" != *"$pattern"* ]] || continue
        echo "ONLY: no name of a Rust test or of a file in tests/bats contains '$pattern';" \
            'a pattern is plain text, such as raft::tests, lock.bats or python/test_locks.py' >&2
        exit 64
    done
}

run_selected() {
    local rust_tests doc_tests shell_files python_names timed selected
    select_tests
    mapfile -t timed < <(containing "${TIMED[@]}" <<<"$rust_tests")
    mapfile -t selected < <(printf %s "$shell_files")
    [ -z "$rust_tests" ] ||
        "${TEST[@]}" --tests -- --test-threads "$jobs" "${TIMED[@]/#/--skip=}" -- "${patterns[@]}" ||
        status=$?
    [ ${#timed[@]} = 0 ] ||
        "${TEST[@]}" --test all --benches -- --test-threads 1 --exact "${timed[@]}" || status=$?
    [ -z "$doc_tests" ] || "${TEST[@]}" --doc -- -- "${patterns[@]}" || status=$?
    [ -z "$shell_files" ] || "${bats[@]}" "${selected[@]/#/tests/bats/}" || status=$?
    mapfile -t selected < <(printf %s "$python_names")
    python_tests "${selected[@]}"
    echo "Only the tests that match ONLY='${patterns[*]}' have run, and the exit code is $status."
}

if [ ${#patterns[@]} = 0 ]; then run_all; else run_selected; fi
exit $status
