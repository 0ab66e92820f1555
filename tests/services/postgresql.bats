#!/usr/bin/env bats
# After SIGINT, PostgreSQL ends its sessions and shuts down cleanly. After SIGTERM, it waits for
# every client to leave. If it is then killed, crash recovery empties its unlogged tables.

load ../bats/common
load service
load postgresql

prepare() {
    prepare_postgresql
    "${as_owner[@]}" postgres --single -D cluster postgres >/dev/null \
        <<<'CREATE UNLOGGED TABLE requests (number int)'
}

request() {
    sql --command "INSERT INTO requests VALUES ($1)"
}

# A session that is idle within a transaction.
slow_work() {
    {
        printf '%s\n' 'BEGIN;' 'SELECT count(*) FROM requests;' '\! touch began'
        until [ -e finish ]; do sleep 0.1; done
        echo 'COMMIT;'
    } | sql
}

# The idle session must not prolong the shutdown.
prolong_shutdown() {
    eventually has_ended "$server_pid"
    refute finish_slow_work
}

configure() {
    echo "work_mem = ${1}MB" >>"$data/cluster/postgresql.conf"
}

is_reloaded() {
    [ "$(sql --command 'SHOW work_mem')" = 2MB ]
}

check_stored_data() {
    start_directly
    sql --command 'SELECT number FROM requests ORDER BY number' | diff succeeded -
    refute grep 'automatic recovery' server.log
}

@test "PostgreSQL, run directly, loses nothing in a reload, a restart and a stop" {
    run_directly
    reload_during_work
    restart_during_work
    stop_during_work
    nothing_is_lost
}

@test "PostgreSQL loses nothing in a reload and a stop" {
    run_in_unit
    reload_during_work
    stop_during_work
    nothing_is_lost
}

@test "PostgreSQL loses nothing in a restart" {
    run_in_unit
    restart_during_work
    stop
    nothing_is_lost
}
