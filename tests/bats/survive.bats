#!/usr/bin/env bats
# Voters and observers, recovery without a majority, and bug reports.

load common

mode=raft

recover() {
    "$bin/distdbd" recover --node "$1" --data-dir "$dir/data-$1" "${@:2}"
}

# Adds members without waiting for votes.
add_nodes() {
    local node
    for node in "${@:2}"; do
        # shellcheck disable=SC2086  # No flag, or one.
        start_node "$node" --join "$(invite node1 $1)"
        wait_for "$node" synced
    done
}

@test "members beyond the seats are observers, and serve like all others" {
    start_cluster 3
    add_nodes '' node4 node5
    wait_for node1 members=5
    has_role node1 node4 observer
    [ "$(ctl --node node5 member seats)" = 3 ]
    expect 3 ctl --node node1 member promote node4
    background eval 'exec "$bin/distdbctl" --node node5 watch name --from 1 --count 20 >events'
    for value in {1..20}; do
        ctl --node node4 put name "$value"
        holds node5 name "$value"
    done
    wait "$helper"
    expect 0 ctl --node node5 health
    # The observers don't count, and one of them loses its feeder.
    kill_node node2
    ctl --node node1 put name later
    holds node4 name later
    holds node5 name later
    kill_node node4
    kill_node node5
    ctl --node node3 put name last
}

@test "the voters follow the seats under load, and --observer takes none" {
    start_cluster 3
    add_nodes '' node4 node5
    add_nodes --observer node6
    write() { until [ -e enough ]; do ctl --node node4 incr count >>counted || return; done; }
    background write
    for seats in 5 1 7 3; do
        expect 0 ctl --node node6 member seats $seats
        eventually has_voters node6 $((seats > 5 ? 5 : seats))
        has_role node6 node6 observer
    done
    touch enough
    wait "$helper"
    holds node6 count "$(wc -l <counted)"
    eventually have_one_state node{1..6}
}

@test "an observer takes the seat of a voter that stays away" {
    export DISTDB_SEAT_AFTER=$((2 * slowness))s
    start_cluster 3
    add_nodes '' node4
    away=$(other_than node1 "$(leader node1)")
    kill_node "$away"
    eventually has_role node4 "$away" observer
    has_voters node4 3
    kill_node node1
    ctl --node node4 put name alice
    start_node "$away"
    eventually holds "$away" name alice
}

@test "recover names the survivor, keeps its writes, and stops the old majority" {
    start_cluster 5
    ctl --node node1 put early v
    kill_node node4
    ctl --node node1 put late v
    eventually have_one_state node1 node2 node3 node5
    refused recover --plan --node node5 --data-dir data-node5
    kill_node node5
    expect 7 recover node5 --apply
    [[ $stderr == *'waiting is better'* ]]
    ctl --node node1 put lost v
    revision=$(of node1 status revision)
    kill -STOP "${pids[node1]}" "${pids[node2]}" "${pids[node3]}"
    before=$(cksum data-node5/*)
    word4=$(recover node4 --plan)
    word5=$(recover node5 --plan)
    [[ $word5 == node5:* && $word5 != *' '* ]]
    expect 0 recover node4 --plan "$word5"
    [[ $output == 'survivor: node5'*'may be lost: later writes'*'left behind: node1, node2, node3, node4'* ]]
    expect 7 recover node4 --apply "$word5"
    [ "$(cksum data-node5/*)" = "$before" ]
    expect 0 recover node5 --apply "$word4"
    [[ $stderr == *'frozen'*'node'?', node'?', node'?*'causal writes lost: none'* ]]
    start_node node5
    holds node5 late v
    ctl --node node5 put new v
    [ "$(of node5 status revision)" -gt $((revision + 2 ** 30)) ]
    expect 10 ctl --node node5 watch lost --from "$revision"
    kill -CONT "${pids[node1]}" "${pids[node2]}" "${pids[node3]}"
    for node in node1 node2 node3; do
        eventually grep -q 'no longer a member' $node.log
        reap $node
    done
    expect 1 ctl --node node5 get lost
    data_dir=$dir/again start_node node1 --join "$(invite node5)"
    eventually has_voters node5 2
    kill_node node5
    start_node node5
    holds node1 new v
}

@test "recover waits for the word of a voter that runs, and has one survivor among equals" {
    start_cluster 4
    eventually have_one_state node{1..4}
    for node in node1 node3 node4; do kill_node $node; done
    word1=$("$bin/distdbd" --node node1 --data-dir data-node1 recover --plan)
    expect 7 recover node1 --apply
    [[ $stderr == *'still running'*node2* ]]
    kill_node node2
    expect 7 recover node1 --apply "node0:${word1#*:}"
    [[ $stderr == *'the survivor is node0'* ]]
}

@test "explain names recover when the majority is gone" {
    start_cluster 3
    kill_node node2
    kill_node node3
    says() { [[ $(ctl --node node1 explain) == *"$1"* ]]; }
    eventually says 'waiting is better than distdbd recover'
    kill_node node1
    start_node node1
    eventually says 'distdbd recover --plan'
}

@test "a bundle has all reachable nodes, but no key, value or token" {
    start_cluster 3
    export DISTDB_NODE=node1
    ctl mode set secret-c/ causal >/dev/null
    ctl mode set secret-b/ broadcast >/dev/null
    for key in secret-r/k secret-c/k secret-b/k; do ctl put $key secret-value; done
    ctl delete --prefix secret-r/ >/dev/null
    kill -STOP "${pids[node3]}"
    expect 0 ctl debug bundle bundle
    jq -e '.nodes | (.node2 | .status.node == "node2" and (.log, .settings, .trace.events) != [])
        and .node1.explain.verdict and .node3.error' bundle
    refute grep -E 'secret|distdb1_' bundle
    expect 73 ctl debug bundle bundle
    ctl debug bundle - --keys 2>/dev/null >with-keys
    grep -q secret-c/k with-keys
    refute grep secret-value with-keys
}

@test "a new cluster in broadcast mode has the newest version, and so has a node that joins it" {
    mode=broadcast
    start_cluster 2
    for node in node1 node2; do
        [ "$(ctl --node $node upgrade finalize)" = 'the cluster is already at version 7' ]
    done
}

@test "finalize changes nothing while all run the cluster's version" {
    start_cluster 2
    expect 0 ctl --node node2 upgrade finalize
    [[ $output == *already* ]]
    # `make upgrade` needs this patch.
    (cd "$root" && git apply --check tests/next-version.patch)
}
