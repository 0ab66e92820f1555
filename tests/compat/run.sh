#!/usr/bin/env bash
# Checks this tree against the latest release, and the data of all. README.md describes the steps.
#   tests/compat/run.sh [quick | STEP...]
# DISTDB_BIN names a directory with this tree's programs; without it, they are built.
set -euo pipefail

# shellcheck source=tests/compat/history.bash
source "$(dirname "${BASH_SOURCE[0]}")/history.bash"
# shellcheck source=tests/compat/versions.bash
source "$compat/versions.bash"
cd "$root"

STEPS=(recorded client rolling jobs manual old-client new-client format2)
QUICK=(client rolling)
# The last commit that wrote data format 2.
FORMAT2=df4fc9d
# The released tests that run with a client and a daemon of different versions.
MIXED=(raft_cli causal_cli data)
# These too, unless the client is from a release that can't read the backups of a new cluster.
READING_BACKUPS=(manual backup)
# Tests at a time. They mostly wait, but each runs a cluster, and some add a load.
JOBS_MAX=3

step_recorded() {
    build_today
    bats --jobs $JOBS_MAX tests/bats/released.bats
}

step_client() {
    build_today
    "$compat/client.sh" check
}

step_rolling() {
    beside_release rolling.bats binary.bats addresses.bats broadcast.bats services.bats old_version.bats
}

step_jobs() {
    beside_release jobs.bats fences.bats
    .ci/tools cargo cc
    DISTDB_SCRIPT_BIN=$cache/$latest/bin RUSTC_WRAPPER=${RUSTC_WRAPPER:-$root/tests/rustc.sh} \
        cargo test --quiet --locked --workspace --test all client_jobs::a_program_and_a_script
}

step_manual() {
    build_today
    "$compat/released-tests.sh" manual tutorial
}

step_old-client() {
    local version
    version=$(tar --extract --gzip --to-stdout --file "$recording/data.tar.gz" ./cluster.version)
    is_release_older || MIXED+=("${READING_BACKUPS[@]}")
    mixed distdbctl distdb-etcd distdb-dns
}

step_new-client() {
    MIXED+=("${READING_BACKUPS[@]}")
    mixed distdbd
}

step_format2() {
    build_today
    build_commit $FORMAT2
    DISTDB_FORMAT2_BIN=$cache/$FORMAT2/bin bats "$compat/format2.bats"
}

beside_release() {
    build_today
    build_commit "$latest"
    DISTDB_RELEASED_BIN=$cache/$latest/bin bats --jobs $JOBS_MAX --no-parallelize-within-files \
        "${@/#/$compat/}"
}

# Takes the named programs from the release, and the others from this tree.
mixed() {
    local program from
    build_today
    build_commit "$latest"
    for program in distdbd distdbctl distdb-etcd distdb-dns; do
        from=$cache/$latest/bin
        [[ " $* " == *" $program "* ]] || from=$DISTDB_BIN
        install -Dt "$cache/mixed" "$from/$program"
    done
    DISTDB_BIN=$cache/mixed "$compat/released-tests.sh" "${MIXED[@]}"
}

build_today() {
    .ci/tools bats parallel socat jq script man curl openssl git age rclone dig
    [ -z "$is_built" ] || return 0
    .ci/tools cargo cc
    # As `make test` builds them: with the example, the dependencies get the features of the tests.
    RUSTC_WRAPPER=${RUSTC_WRAPPER:-$root/tests/rustc.sh} cargo build --quiet --locked --workspace \
        --example counter --bin distdbd --bin distdbctl --bin distdb-etcd --bin distdb-dns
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
