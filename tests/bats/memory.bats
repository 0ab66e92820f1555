#!/usr/bin/env bats
# The default limits follow the smallest member's memory, in every mode.

load common
load machine

mode=raft

prepare() {
    can_mount
    export DISTDB_NODE=node1
}

# on_machine MEBIBYTES COMMAND...: the daemons that COMMAND starts see this much memory.
on_machine() {
    in_groups '0::/unit'
    limit unit/memory.max $(($1 << 20))
    "${@:2}"
    bin=$real
}

join() {
    start_node "$1" --join "$(invite node1)" "${@:2}"
    wait_for "$1" synced
}

has_quota() {
    [ "$(of "$1" status raft.quota_bytes)" = $(($2 << 20)) ]
}

# store PREFIX COUNT [FLAG...]: puts values of almost 1 MiB, and fails at the first refusal.
store() {
    [ -e value ] || head -c 1000000 /dev/zero | tr '\0' v >value
    for ((number = 0; number < $2; number++)); do
        ctl put "$1$number" "${@:3}" <value >/dev/null || return
    done
}

@test "the smallest member sets the quota, whoever leads, and also while it is down" {
    start_cluster 2
    on_machine 64 join small
    for name in node1 node2 small; do eventually has_quota $name 16; done
    [ "$(of node1 status usage.quota_set_by)" = small ]
    eventually grep 'quota is now 16 MiB.*memory of small' node1.log
    eventually ctl member transfer small
    eventually ctl member transfer node2
    for name in node1 node2 small; do has_quota $name 16; done
    for name in small node1 node2; do kill_node $name; done
    start_node node1
    start_node node2
    eventually ctl ready
    has_quota node1 16
    join node3
    eventually has_quota node3 16
    eventually ctl member remove small
    for name in node1 node2 node3; do eventually eval "! has_quota $name 16"; done
}

@test "one quota covers all modes, but raft mode has half, and coordination a reserve" {
    start_single
    on_machine 64 join small
    ctl mode set c/ causal
    ctl mode set b/ broadcast
    lease=$(ctl lease grant 1m)
    store r/ 5
    store c/ 5
    refute store b/ 8 2>refusal
    grep 'quota exceeded' refusal
    store r/more 4
    for key in r/x c/x b/x; do eventually eval "ctl put $key v 2>&1 | grep 'quota exceeded'"; done
    eventually eval 'ctl --node small health 2>&1 | grep "causal mode: 4.8 MiB.*memory of small"'
    expect 7 ctl explain c/x
    ctl explain services/web/1
    ctl lease keep-alive "$lease" --once
    ctl once job --per 1d -- "$bin/distdbctl" put services/web/1 up
    ctl delete --prefix r/
    for key in r/x c/x b/x; do eventually ctl put $key v; done
    eventually ctl --node small health
}

@test "a cluster without a log has the quota too" {
    mode=broadcast
    start_single
    on_machine 64 join small
    refute store k/ 20 2>refusal
    grep 'quota exceeded' refusal
    expect 7 ctl health
    [[ $output$stderr == *'quota is used up'* ]]
    ctl delete k/0
    ctl put k/0 v
}

@test "a node without a majority takes only its part of the memory" {
    mode=causal
    start_cluster 2
    on_machine 96 join small
    eventually has_quota node1 24
    kill_node small
    kill_node node2
    refute store k/ 20 2>refusal
    grep '1 of 3 members alone' refusal
    eventually grep -q '"base_bytes":[0-9]' data-node1/limits.json
    kill_node node1
    start_node node1
    eventually eval 'store more 1 2>&1 | grep "1 of 3 members alone"'
    start_node node2
    eventually store l/ 2
}

@test "a member whose causal writes outrun their replication takes only its part of the memory" {
    mode=causal
    on_machine 96 start_cluster 3 --enable-faults --election-timeout 20s
    for peer in node2 node3; do ctl fault rate $peer 20K; done
    # The client repeats a refused put until its timeout, which a slow put can reach, too.
    eventually eval 'store k/ 20 --timeout $((2 * slowness))s 2>&1 | grep "yet to receive"'
    [ "$(ctl list k/ --count)" -le 18 ]
    ctl fault heal
    eventually store l/ 2
}

@test "a new member is refused if it would stop writes or cut the history, unless flags say so" {
    start_single
    store k/ 18
    on_machine 64 spawn_node small --join "$(invite node1)"
    reap small || true
    grep 'would stop writes.*--quota and --history-size' small.log
    ctl delete --prefix k/
    on_machine 64 spawn_node small --join "$(invite node1)"
    reap small || true
    grep 'would cut the history' small.log
    [ "$(of node1 status raft.floor)" -lt 2 ]
    on_machine 64 join small --history-size 100M
    has_quota node1 16
    [ "$(of node1 status raft.floor)" -lt 2 ]
}

@test "a restart or a replacement on a small machine succeeds, and health fails" {
    start_cluster 3
    store k/ 18
    kill_node node3
    on_machine 64 start_node node3
    wait_for node3 synced
    eventually eval 'ctl health 2>&1 | grep "quota.*used up"'
    kill_node node3
    eventually ctl member remove node3
    eventually ctl put k v
    rm -r data-node3
    on_machine 64 join node3
    eventually eval 'ctl health 2>&1 | grep "quota.*used up"'
}

@test "a member that returns smaller deletes no history, also as the leader, and health fails" {
    start_cluster 3
    for _ in {1..10}; do store k/ 2; done
    kill_node node3
    on_machine 64 start_node node3
    eventually has_quota node1 16
    eventually ctl member transfer node3
    eventually eval 'ctl health 2>&1 | grep "history.*too much for node3.*compact"'
    kill_node node2
    start_node node2
    eventually ctl member transfer node2
    ctl put k v
    [ "$(of node2 status raft.floor)" -lt 2 ]
    ctl compact "$(ctl put k v -v)"
    eventually ctl health
    for _ in {1..10}; do store k/ 2; done
    eventually eval '[ "$(of node1 status raft.history_bytes)" -lt 9000000 ]'
    eventually ctl health
}

@test "a single node that returns smaller deletes no history" {
    start_single
    for _ in {1..10}; do store k/ 2; done
    kill_node node1
    on_machine 64 start_node node1
    eventually eval 'ctl health 2>&1 | grep "history.*too much for node1"'
    ctl put k v
    [ "$(of node1 status raft.floor)" -lt 2 ]
    ctl mode set c/ causal
    refute store c/ 15 2>refusal
    grep 'quota exceeded.*distdbctl compact' refusal
}

@test "the history is cut as before once the member has its memory back" {
    on_machine 128 start_cluster 3
    store k 1
    kill_node node3
    on_machine 64 start_node node3
    eventually has_quota node1 16
    kill_node node3
    on_machine 128 start_node node3
    eventually has_quota node1 32
    for _ in {1..40}; do store k 1; done
    eventually eval '[ "$(of node1 status raft.history_bytes)" -lt 17000000 ]'
    eventually ctl health
}

@test "a restored cluster does not refuse a small member" {
    start_single
    store k/ 18
    ctl backup saved
    kill_node node1
    rm -r data-node1
    start_node node1 --restore saved
    wait_for node1 leader
    on_machine 64 join small
    eventually eval 'ctl health 2>&1 | grep "quota.*used up"'
}

@test "deleting broadcast keys frees the quota while a member is down" {
    mode=broadcast
    start_single
    on_machine 16 join small
    kill_node small
    refute fill node1 20000 2>/dev/null
    ctl put one more 2>&1 | grep 'quota exceeded'
    ctl delete --prefix key
    store k/ 1
}

@test "short-lived clients can't fill the memory with their sessions" {
    on_machine 16 start_single
    ctl mode set causal/ causal
    for key in raft/k causal/k; do
        seq 6000 | jq -c --arg key $key \
            '{id: ., op: "put", key: $key, value: "v", request: {client: "\(. + 1e9)0000000000000000000000", seq: 1}}' >requests
        socat -t 20 - "UNIX-CONNECT:$(socket node1)" <requests >answers
        grep -q 'too many clients' answers
        ctl delete $key
    done
    ctl lock job -- true
}

teardown() {
    stop_nodes
    [ ! -d "${group:-}" ] || rmdir "$group"
}

@test "a member in a control group with a real limit outlives a flood in each mode" {
    start_cluster 2
    limit_really 256
    join small
    bin=$real
    ctl mode set causal/ causal
    ctl mode set broadcast/ broadcast
    for prefix in raft/ causal/ broadcast/; do
        refute store $prefix 300 2>refusal
        grep 'quota exceeded' refusal
        eventually holds small ${prefix}50 "$(<value)"
        ctl delete --prefix $prefix
    done
    wait_for small synced
    eventually ctl health
}
