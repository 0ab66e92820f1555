#!/usr/bin/env bats
# Rolls three nodes to the next version and back, under load. `make upgrade` runs it. The next
# version is this tree with next-version.patch, built into DISTDB_NEXT.

load bats/common

mode=raft
next=$DISTDB_NEXT

# Restarts the nodes one after the other with the daemon in a directory.
roll() {
    local node
    for node in "${@:2}"; do
        kill -TERM "${pids[$node]}"
        reap "$node"
        [ "$status" = 0 ]
        spawn_from "$1" "$node"
        eventually answers "$node"
        wait_for "$node" members=3
    done
}

spawn_from() {
    bin=$1 spawn_node "$2"
}

write() {
    until [ -e enough ]; do
        ctl --node "$1" incr count >>counted || return
    done
}

@test "three nodes roll forward and back under load, and then forward for good" {
    start_cluster 3
    writers=()
    for node in node1 node2 node3; do
        background write $node
        writers+=("$helper")
    done
    background eval 'exec "$bin/distdbctl" --node node1,node2,node3 check linearizable --duration 20s'
    writers+=("$helper")
    roll "$next" node1 node2
    [ "$(of node1 status 'raft.held_back_by[]')" = node3 ]
    expect 3 ctl --node node1 upgrade finalize
    roll "$next" node3
    expect 76 ctl --node node1 call stamp
    roll "$bin" node3 node2 node1
    roll "$next" node1 node2 node3
    expect 0 ctl --node node2 upgrade finalize
    eventually ctl --node node3 call stamp
    touch enough
    for writer in "${writers[@]}"; do wait "$writer"; done
    # Each number was given out once.
    sort -n counted | cmp - <(seq "$(ctl --node node1 get count)")
    eventually have_one_state node1 node2 node3
    kill -TERM "${pids[node3]}"
    reap node3
    refused --node node3 --listen 127.0.0.1:0 --data-dir data-node3
    [[ $stderr == *'later version'*'newer distdbd'* ]]
}
