#!/usr/bin/env bats
# One revision that changes 10,000 keys and more, through every layer that carries it.

load common
load agents
load jobs
load large_changes

mode=raft

@test "apply and revert change 10,000 keys of nearly 4 MiB at once, without an election" {
    # One step of a test binary can take seconds here. `make bench-limits` uses the default timeout.
    export DISTDB_ELECTION_TIMEOUT=$((10 * slowness))s
    start_cluster 3
    change_many_keys

    is_backed_up() { ctl backup export folder --at $((before + 5)) | cmp -s - wanted; }
    eventually is_backed_up
    address=$(address node3)
    kill_node node3
    listen=$address start_node node3
    eventually have_one_state node1 node3
}

@test "a transaction of more than 512 steps may only write" {
    start_single
    export DISTDB_NODE=node1
    transact() { jq -nc "{op: \"transact\", then: [range($1) | {op: \"put\", key: \"k\\(.)\"} + $2]}" | ctl txn; }
    expect 65 transact 513 '{value: "v", previous: true}'
    expect 65 transact 513 '{keep_value: true}'
    expect 65 transact 20001 '{value: "v"}'
    [ "$(ctl list --count)" = 0 ]
    transact 513 '{value: "v"}'
    [ "$(ctl list --count)" = 513 ]
}
