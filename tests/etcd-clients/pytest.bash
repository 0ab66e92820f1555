# Runs the test suites of the Python libraries.
# shellcheck shell=bash disable=SC2154  # scenario.sh shares its variables.

# Only one test is stopped by this, and the report shows where it hung.
TEST_SECONDS_MAX=40

PYTEST=("$programs/python" -m pytest --quiet --tb=short -rfEs --maxfail 5 -p no:cacheprovider
    -c /dev/null --disable-warnings --timeout "$TEST_SECONDS_MAX")

# start_tests NAME ARGUMENT...
start_tests() {
    background "$1" "${PYTEST[@]}" "${@:2}"
}

# A suite skips its tests when it can't reach the server, so a skip is a failure.
await_tests() {
    local log=$dir/$1.log summary passed='^[0-9]+ passed(, [0-9]+ (deselected|warnings?|rerun))* in '
    tail --pid="${pids[$1]}" --sleep-interval 0.1 --follow /dev/null
    summary=$(tail -n 1 "$log")
    echo "        $1: $summary"
    if [[ $summary =~ $passed || (-n $PYTEST_ADDOPTS && $summary =~ ^[0-9]+\ deselected) ]]; then
        rm "$log"
    else
        mv "$log" "$dir/$1.report"
        fail "$(tail -n 150 "$dir/$1.report")"
    fi
}
