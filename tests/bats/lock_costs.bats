#!/usr/bin/env bats
# lock and once: how many requests and log entries the common cases cost.

load common
load locks
load jobs
load traffic

start_nodes() {
    start_single
    export DISTDB_NODE=node1
}

# costs ENTRIES COMMAND...: whether the command adds so many entries to the log. The leader may add
# one of its own meanwhile, so call this with `eventually`.
costs() {
    local before
    before=$(of node1 status commit_index)
    "${@:2}" || return
    [ $(($(of node1 status commit_index) - before)) = "$1" ]
}

@test "a free lock costs three log entries" {
    eventually costs 3 ctl lock l --ttl 1h -- true
    eventually costs 3 ctl elect e v --ttl 1h -- true
    expect 1 ctl leader l
    [ "$(of node1 lease_list 'leases | length')" = 0 ]
}

@test "the keys on a lock's lease are gone when the next holder starts" {
    job lock l -- sh -c '"$0" put mine 1 --lease "$DISTDB_LEASE" && exec ./work first' "$bin/distdbctl"
    eventually holds_lock first
    job lock l -- sh -c '"$0" list mine --count >seen' "$bin/distdbctl"
    eventually wait_behind l 1
    touch go-first
    wait "$helper"
    [ "$(cat seen)" = 0 ]
}

@test "a once that skips costs one read, and no log entry" {
    ctl once n --per 1d -- true
    eventually costs 0 ctl once n --per 1d -E 0 -- false
    start_relay node1
    expect 4 ctl --socket relay.sock once n --per 1d -v -- false
    [[ $stderr == *'n has already run in this period'* ]]
    eventually has_requests 1 get
    has_lines sent 1
}

@test "a once whose job is done skips beside a forced run, but not once its record is deleted" {
    ctl once n --per 1d -- true
    job once n --force -- ./work first
    eventually holds_lock first
    expect 4 ctl once n --per 1d -- false
    [ -z "$stderr" ]
    ctl delete once/n
    job once n --per 1d -- touch ran
    eventually wait_behind once/n 1
    touch go-first
    wait "$helper"
    [ -e ran ]
}

@test "once -w waits out an outage that its first read meets" {
    kill_node node1
    expect 68 ctl once n --per 1d --timeout 100ms -- true
    job once n --per 1d --timeout 1s -w 1h -- touch ran
    eventually has_passed "$(now_ms)" 2000
    start_node node1
    wait "$helper"
    [ -e ran ]
}
