#!/usr/bin/env bash
# Checks this tree against the released commits. README.md beside this file describes the steps.
#   tests/compat/run.sh [quick | STEP...]
# DISTDB_BIN names a directory with this tree's programs; without it, they are built.
set -euo pipefail

# shellcheck source=tests/compat/history.bash
source "$(dirname "${BASH_SOURCE[0]}")/history.bash"
cd "$root"

STEPS=(recorded program rolling jobs api old-client new-client shell format2)
# These need neither cargo-semver-checks nor the commit of format 2, and take seconds once built.
QUICK=(program rolling)
# The last commit that wrote data format 2.
FORMAT2=df4fc9d
# The released tests that run with a client and a daemon of different versions.
MIXED=(manual raft_cli causal_cli data backup)

mapfile -t releases <"$compat/releases/commits"
latest=${releases[-1]}

step_recorded() {
    build_today
    bats tests/bats/released.bats
}

step_program() {
    "$compat/library.sh" program
}

step_api() {
    "$compat/library.sh" api "${releases[@]}"
}

# Only neighbouring versions run side by side.
step_rolling() {
    build_today
    build_commit "$latest"
    DISTDB_RELEASED_BIN=$cache/$latest/bin bats "$compat/rolling.bats"
}

step_jobs() {
    build_today
    build_commit "$latest"
    DISTDB_RELEASED_BIN=$cache/$latest/bin bats "$compat/jobs.bats"
}

step_old-client() {
    mixed "$cache/$latest/bin/distdbctl" "$DISTDB_BIN/distdbd"
}

step_new-client() {
    mixed "$DISTDB_BIN/distdbctl" "$cache/$latest/bin/distdbd"
}

step_shell() {
    local commit status=0
    build_today
    for commit in "${releases[@]}"; do
        "$compat/released-tests.sh" "$commit" || status=1
    done
    return $status
}

step_format2() {
    build_today
    build_commit $FORMAT2
    DISTDB_FORMAT2_BIN=$cache/$FORMAT2/bin bats "$compat/format2.bats"
}

mixed() {
    build_today
    build_commit "$latest"
    rm -rf "$cache/mixed"
    install -Dt "$cache/mixed" "$@"
    DISTDB_BIN=$cache/mixed "$compat/released-tests.sh" "$latest" "${MIXED[@]}"
}

build_today() {
    .ci/tools bats parallel socat jq script man
    [ -z "$is_built" ] || return 0
    .ci/tools cargo cc
    # As `make test` builds them: with other features, cargo would compile everything again.
    cargo build --quiet --locked --workspace --bins --test all
}

# Runs a step in a subshell, so that a failure ends only that step.
run_step() {
    local start=$SECONDS status verdict=passed
    echo "=== $1"
    # In a condition, bash would ignore `set -e` within the step.
    set +e
    (
        set -e
        "step_$1"
    ) </dev/null
    status=$?
    set -e
    [ $status = 0 ] || verdict=FAILED failed=$((failed + 1))
    summary+=("$(printf '%-12s %s %5d s' "$1" $verdict $((SECONDS - start)))")
    echo "=== $1: $verdict after $((SECONDS - start)) s"
}

steps=()
for word in "${@:-all}"; do
    if [ "$word" = all ]; then
        steps+=("${STEPS[@]}")
    elif [ "$word" = quick ]; then
        steps+=("${QUICK[@]}")
    elif declare -F "step_$word" >/dev/null; then
        steps+=("$word")
    else
        echo "there is no step $word; choose from: all quick ${STEPS[*]}" >&2
        exit 2
    fi
done

is_built=${DISTDB_BIN:+true}
DISTDB_BIN=$(realpath -m "${DISTDB_BIN:-$built/debug}")
export DISTDB_BIN
summary=()
failed=0
for step in "${steps[@]}"; do
    run_step "$step"
done
printf '%s\n' '=== summary' "${summary[@]}" "$((${#steps[@]} - failed)) passed, $failed failed"
[ $failed = 0 ]
