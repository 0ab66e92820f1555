#!/usr/bin/env bash
# Checks this tree against the released commits. README.md beside this file describes the steps.
#   tests/compat/run.sh [quick | STEP...]
# DISTDB_BIN names a directory with this tree's programs; without it, they are built.
set -euo pipefail

# shellcheck source=tests/compat/history.bash
source "$(dirname "${BASH_SOURCE[0]}")/history.bash"
cd "$root"

STEPS=(recorded program rolling jobs api old-client new-client shell format2)
# These need neither cargo-semver-checks nor the commit of format 2.
QUICK=(program rolling)
# The last commit that wrote data format 2.
FORMAT2=df4fc9d
# The released tests that run with a client and a daemon of different versions.
MIXED=(manual raft_cli causal_cli data backup)

mapfile -t releases <"$compat/releases/commits"

step_recorded() {
    build_today
    bats tests/bats/released.bats
}

step_program() {
    build_today
    "$compat/library.sh" program
}

step_api() {
    "$compat/library.sh" api "${releases[@]}"
}

step_rolling() {
    for_each_release beside rolling.bats binary.bats secret.bats addresses.bats broadcast.bats
}

step_jobs() {
    for_each_release beside jobs.bats
}

step_old-client() {
    for_each_release mixed distdbctl distdb-etcd distdb-dns
}

step_new-client() {
    for_each_release mixed distdbd
}

step_shell() {
    for_each_release released_tests
}

step_format2() {
    build_today
    build_commit $FORMAT2
    DISTDB_FORMAT2_BIN=$cache/$FORMAT2/bin bats "$compat/format2.bats"
}

# Runs a command with each release in $commit, also after it has failed for one.
for_each_release() {
    local commit status=0
    build_today
    for commit in "${releases[@]}"; do build_commit "$commit"; done
    for commit in "${releases[@]}"; do
        echo "--- $commit"
        "$@" || status=1
    done
    return $status
}

beside() {
    DISTDB_RELEASED_BIN=$cache/$commit/bin DISTDB_OLDEST_BIN=$cache/${releases[0]}/bin \
        bats "${@/#/$compat/}"
}

released_tests() {
    "$compat/released-tests.sh" "$commit" "$@"
}

# Takes the named programs from the release, if it has them, and the others from this tree.
mixed() {
    local program from
    for program in distdbd distdbctl distdb-etcd distdb-dns; do
        from=$cache/$commit/bin
        [[ " $* " == *" $program "* && -e $from/$program ]] || from=$DISTDB_BIN
        install -Dt "$cache/mixed" "$from/$program" || return
    done
    DISTDB_BIN=$cache/mixed released_tests "${MIXED[@]}"
}

build_today() {
    .ci/tools bats parallel socat jq script man curl openssl git age rclone dig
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
