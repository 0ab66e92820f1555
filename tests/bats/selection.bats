#!/usr/bin/env bats
# Which tests `make test ONLY=PATTERN` runs. Stand-ins play cargo and bats, and note what they run.

load common

prepare() {
    mkdir -p copy/{.ci,tests/bats} stand-ins
    cp "$root/Makefile" copy
    cp "$root/tests/run.sh" copy/tests
    cp "$root"/.ci/{run,requirements.bash} copy/.ci
    touch copy/tests/bats/{lock,lock_lost,queue}.bats
    stand_in copy/.ci/tools ''
    stand_in stand-ins/sync ''
    stand_in stand-ins/bats 'echo "$*" >>"$dir/shell"; [ "$failing" != bats ]'
    stand_in stand-ins/cargo 'case $* in
        build*) echo "$*" >>"$dir/built" ;;
        *--doc*--list*) echo "src/lib.rs - Client (line 3): test" ;;
        *--list*) printf "%s: test\n" kv::lock_is_fair raft::votes check::is_judged_in_time ;;
        *) echo "$*" >>"$dir/rust"; [ "$failing" != cargo ] ;;
    esac'
    touch built rust shell
    export dir failing='' TEST_SLOWNESS=$slowness CARGO_TARGET_DIR=$dir
    unset ONLY MAKEFLAGS
}

stand_in() {
    printf '#!/bin/sh\n%s\n' "$2" >"$1"
    chmod +x "$1"
}

run_make() {
    PATH=$dir/stand-ins:$PATH make -s -C copy "$@"
}

# The names of the shell files that have run.
shell_files() {
    grep -oP 'tests/bats/\K\w+' shell | sort | xargs
}

everything_has_run() {
    [[ $(shell_files) == *'lock lock_lost'*queue* ]]
    grep -e '--doc$' rust
}

@test "a pattern selects both the Rust tests and the shell files that contain it" {
    expect 0 run_make test ONLY=lock
    [ "$(shell_files)" = 'lock lock_lost' ]
    [[ $(<rust) == *'--tests '*' -- lock' ]]
    [[ ${lines[-1]} == "Only the tests that match ONLY='lock' have run"* ]]
}

@test "names of shell files need no Rust test to be built, with or without their directory" {
    run_make test ONLY=lock.bats,tests/bats/queue.bats
    [ "$(shell_files)" = 'lock queue' ]
    [ ! -s rust ]
    refute grep -E -e '--test|--benches' built
}

@test "a documentation test can be selected, and a test with a time limit still runs alone" {
    run_make test ONLY=Client,check::is
    grep -e '--doc -- -- Client' rust
    grep -e '--skip=_judged_in_time .*-- Client check::is$' rust
    grep -e '--exact check::is_judged_in_time$' rust
    [ ! -s shell ]
}

@test "a pattern that matches nothing fails before any test runs, also beside one that matches" {
    for pattern in lokc 'lock*' "it's" --list tests missing.bats; do
        expect 2 run_make test ONLY="lock,$pattern"
        [[ $stderr == *"no name of a Rust test or of a file in tests/bats contains '$pattern'"* ]]
    done
    [[ ! -s rust && ! -s shell ]]
}

@test "a selected test that fails makes the run fail, and the others still run" {
    failing=cargo expect 2 run_make test ONLY=lock
    [ -s shell ]
    failing=bats expect 2 run_make test ONLY=lock
}

@test "ONLY in the environment narrows nothing, and a warning says so" {
    ONLY=raft expect 0 run_make test
    [[ $stderr == *'ONLY in the environment is ignored'* ]]
    everything_has_run
}

@test "make check-all runs all tests, whatever ONLY says" {
    # The copy has none of the other checks.
    echo 'can_run() { [ "$1" = test ]; }' >copy/.ci/requirements.bash
    run --separate-stderr run_make check-all ONLY=raft
    [[ $stderr == *'ONLY is ignored'* ]]
    everything_has_run
}
