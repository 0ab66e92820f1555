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
    [ -z "$(ctl lease list)" ]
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
