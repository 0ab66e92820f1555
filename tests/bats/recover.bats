#!/usr/bin/env bats
# Nodes that have missed changes of the members: what `recover` and `explain` do there.

load common

mode=raft

recover() {
    "$bin/distdbd" recover --node "$1" --data-dir "$dir/data-$1" "${@:2}"
}

add_nodes() {
    local node
    for node in "$@"; do
        start_node "$node" --join "$(invite node1)"
        wait_for "$node" synced
    done
}

# Whether the advice of a node has this text. It is left in $next.
advises() {
    # This is polled, so jq starts only when the text is there.
    [[ $(ctl --node "$1" call explain) == *"$2"* ]] || return
    next=$(of "$1" explain 'next // ""')
    [[ $next == *"$2"* ]]
}

# Leaves node4 and node5 running, as two of five voters that node3 has never heard of.
miss_two_joins() {
    start_cluster 3
    ctl --node node1 member seats 5
    kill_node node3
    add_nodes node4 node5
    for node in node4 node5; do eventually has_voters $node 5; done
    kill_node node1
    kill_node node2
}

@test "a stale voter does not shut out the observers that have become voters" {
    export DISTDB_SEAT_AFTER=$((1 * slowness))s
    start_cluster 3
    add_nodes node4 node5
    wait_for node3 members=5
    ctl --node node1 put k old
    kill_node node3
    eventually has_role node1 node3 observer
    kill_node node2
    eventually has_role node1 node2 observer
    kill_node node1
    ctl --node node4 put k new
    expect 7 recover node3 --apply
    [[ $stderr == *'a majority is left (node4, node5)'* ]]

    expect 0 recover node3 --apply --force
    start_node node3
    for node in node4 node5; do
        eventually grep -q 'data is kept.*undo a recovery.*fencing tokens' $node.log
        reap $node
    done
    kill_node node3
    for node in node4 node5; do start_node $node; done
    holds node4 k new
}

@test "a running observer is asked for its log and its causal writes" {
    start_cluster 3
    add_nodes node4
    ctl --node node1 mode set c/ causal
    eventually have_one_state node{1..4}
    kill_node node3
    ctl --node node1 put k new
    holds node4 k new
    kill_node node1
    kill_node node2
    ctl --node node4 put c/k only-here
    expect 7 recover node3 --apply
    [[ $stderr == *'the survivor is node4'* ]]
    start_node node3
    eventually holds node3 c/k only-here
    kill_node node4
    ctl --node node3 put c/k later
    expect 0 recover node4 --plan
    [[ $stderr == *'survivor: node4'*'causal writes lost: 1 on node3;'* ]]
}

@test "a node that has missed a member's join and removal does not let it in" {
    mode=broadcast
    start_cluster 2
    kill_node node2
    add_nodes node3
    kill_node node3
    ctl --node node1 member remove node3
    kill_node node1
    start_node node2
    start_node node3
    eventually advises node2 'node3 is trying to connect'
    [ "$(of node2 members 'members | length')" = 2 ]
}

@test "on a voter that has missed joins, recover refuses, and explain prints the introduction" {
    miss_two_joins
    expect 7 recover node3 --apply
    [[ $stderr == *'are trying to connect: node4, node5'* ]]
    start_node node3
    eventually advises node4 'node3 is running'
    [[ $next == *" --join $(of node4 status id)."* ]]
    eventually advises node3 ' --join '
    [[ $next != *'distdbd recover'* && $(of node3 members 'members | length') = 3 ]]
    kill_node node3
    background eval "exec ${next#*run: } >>node3.log 2>&1"
    ctl --node node3 put k v
}

@test "a stopped voter that has missed a change of the voters claims no majority" {
    start_cluster 3
    ctl --node node1 member seats 5
    kill_node node3
    add_nodes node4 node5
    eventually has_voters node2 5
    for node in node1 node2 node4 node5; do kill_node $node; done
    summaries=("$(recover node2 --plan)" "$(recover node3 --plan)")
    expect 7 recover node3 --plan "${summaries[@]}"
    [[ $stderr == *'on the machine of node2'* && $output$stderr != *'majority is left'* ]]
    expect 7 recover node3 --apply "${summaries[@]}"
    expect 0 recover node2 --apply "${summaries[@]}"
}

@test "two stopped voters are a majority only if they know each other" {
    start_cluster 3
    kill_node node3
    ctl --node node1 member seats 4
    add_nodes node4
    eventually has_voters node4 4
    ctl --node node1 member remove node2
    eventually has_voters node4 3
    for node in node1 node4; do kill_node $node; done
    reap node2
    expect 7 recover node4 --plan "$(recover node3 --plan)"
    [[ $stderr == *'node3 may have missed'*explain* && $output$stderr != *'majority is left'* ]]
    expect 7 recover node1 --plan "$(recover node3 --plan)"
    [[ $stderr == *'a majority is left (node1, node3)'* ]]
    for node in node3 node4; do start_node $node; done
    eventually advises node3 ' --join '
    kill_node node3
    start_node node3 --join "${next##* }"
    ctl --node node3 put k v
}

@test "a survivor and the members that it never heard of are not introduced" {
    start_cluster 3
    kill_node node3
    add_nodes node4
    introduction=$(of node4 members 'members[] | select(.name == "node4")
        | "\(.id).\(.key)@\(.address)"')
    kill_node node1
    kill_node node2
    expect 0 recover node3 --apply --force
    start_node node3 --join "$introduction"
    for node in node3 node4; do
        eventually advises $node 'a recovery has split the cluster'
        [[ $next == *'undo the recovery'* && $next != *--join* ]]
    done
    start_node node5 --join "$(invite node3)"
    eventually has_voters node3 2
    kill_node node5
    eventually advises node3 'start node5'
    [[ $next != *--join* ]]
    # It asks at the addresses of --join while a member is missing.
    eventually grep -q 'Seed.*a recovery has split the cluster' node3.log
    [ "$(of node3 members 'members | length')" = 2 ]
}

@test "recover refuses if a daemon is only slow to answer" {
    start_cluster 2
    kill_node node2
    kill -STOP "${pids[node1]}"
    background eval 'recover node2 --apply 2>recover.log || echo $? >recover.status'
    eventually grep -qs 'waiting up to' recover.log
    kill -CONT "${pids[node1]}"
    eventually grep -qsx 7 recover.status
    grep -q 'not answering: node1' recover.log
}

@test "explain keeps its timeout while an earlier one waits for a paused member" {
    start_cluster 2
    kill -STOP "${pids[node2]}"
    eventually advises node1 'not answering: node2'
    # Only the first request has the time to find out that node2 accepts connections.
    requests=('{"id":1,"op":"explain"}' '{"id":2,"op":"explain","timeout_ms":2}')
    printf '%s\n' "${requests[@]}" | say node1 >answers
    grep -q '"id":1,.*not answering: node2' answers
    grep -q '"id":2,.*start node2' answers
}

@test "explain names recover in a causal cluster without a majority" {
    mode=causal
    start_cluster 2
    eventually has_voters node1 2
    kill_node node2
    eventually advises node1 'need a majority: start node2'
    [[ $next == *'distdbd recover'* ]]
}

@test "recover refuses if the node's port is taken, but not if its address is another machine's" {
    start_cluster 2
    taken=$(address node1)
    kill_node node2
    kill_node node1
    listen=$taken start_node other --bootstrap
    expect 7 recover node1 --apply
    [[ $stderr == *"can't listen on $taken"*--force* ]]
    expect 0 recover node1 --apply --listen 192.0.2.1:7101
}

@test "a voter whose disk is replaced stays a voter although an observer waits" {
    start_cluster 3
    add_nodes node4
    kill_node node3
    rm -r data-node3
    start_node node3 --join "$(invite node1 --name node3)"
    eventually has_voters node3 3
    has_role node3 node4 observer
}
