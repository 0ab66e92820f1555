#!/usr/bin/env bats
# A stopped job leaves PostgreSQL, and its data, as it does under `flock -o`.

load ../bats/common
load service
load postgresql
load jobs

prepare() {
    prepare_postgresql
    start_single
    export PATH=$bin:$PATH
}

@test "job: a stopped copy of a database commits no row" {
    start_directly
    sql --command 'CREATE TABLE numbers AS SELECT generate_series(1, 2000000)' --command 'CREATE DATABASE copy'
    # The filter passes on a part of the rows, and then waits, as a slow link does.
    echo 'pg_dump | { head -n 150000; touch began; exec sleep 600; } | psql -X -q -1 copy' >job
    observe() {
        sql --command "SELECT count(*) FROM pg_stat_activity WHERE datname = 'copy'"
        sql --dbname copy --command "SELECT count(*) FROM pg_tables WHERE tablename = 'numbers'"
    }
    stops_alike '0 0'
}

@test "job: PostgreSQL outlives a deployment that is stopped after its restart" {
    start_directly
    echo "${as_owner[*]} pg_ctl restart -D cluster -l log; touch began; sleep 600" >job
    observe() { sql --command "SELECT 'up'"; count_in_session sleep; }
    stops_alike 'up 0'
}
