#!/usr/bin/env bats
# A backup script whose gzip, in a process substitution, is still writing when the script ends.

load ../bats/common
load service
load postgresql

DUMPS=20

prepare() {
    prepare_postgresql
    start_directly
    # gzip -9 is slow on a text of random bits, so it ends about a tenth of a second after pg_dump.
    sql --command 'CREATE TABLE bits AS SELECT hashint4(n)::bit(32) FROM generate_series(1, 2000) n'
    echo 'pg_dump | tee >(gzip -9 >dump.gz) >dump.sql' >backup.sh
}

# all_dumps_are_complete COMMAND...: each run of the command must leave a complete dump.
all_dumps_are_complete() {
    local run truncated=0
    for ((run = 1; run <= DUMPS; run++)); do
        rm -f dump.gz dump.sql
        "$@"
        grep -q 'database dump complete' dump.sql
        zcat dump.gz | cmp --silent - dump.sql || truncated=$((truncated + 1))
    done
    echo "$truncated of $DUMPS dumps are truncated"
    [ $truncated = 0 ]
}

# gzip inherits the lock of flock(1), so the next holder finds a complete dump.
dump_under_flock() {
    flock backup.lock bash backup.sh
    flock backup.lock true
}

dump_once() {
    ctl once "backup$run" --per 1d -- bash backup.sh
    expect 4 ctl once "backup$run" --per 1d -- false
}

@test "a dump under flock(1) is complete when the lock is free" {
    all_dumps_are_complete dump_under_flock
}

@test "a dump under lock is complete when the lock is free" {
    start_single
    all_dumps_are_complete ctl lock backup -- bash backup.sh
}

@test "a dump under once is complete when its period is recorded" {
    start_single
    all_dumps_are_complete dump_once
}

# xz starts to compress only when it has a whole block, so it does nearly all its work after the script.
@test "a dump through xz, which works for seconds after the script, is complete under lock and once" {
    start_single
    sql --command 'CREATE TABLE hashes AS SELECT md5(n::text) FROM generate_series(1, 300000) n'
    echo 'pg_dump | tee >(xz -T2 >dump.xz) >dump.sql' >backup.sh
    for wrapper in 'lock backup' 'once backup --per 1d'; do
        rm -f dump.xz dump.sql
        # shellcheck disable=SC2086  # These are words.
        ctl $wrapper -- bash backup.sh
        grep -q 'database dump complete' dump.sql
        xzcat dump.xz | cmp - dump.sql
    done
}
