#!/usr/bin/env bats
# Two processes that run as the same member, and restarts that only look like that.

load common

mode=raft

prepare() {
    # A busy machine must not end the original's links, or the clone would take its place.
    export DISTDB_ELECTION_TIMEOUT=$((4 * slowness))s
}

teardown() {
    stop_nodes
    umount "$dir/small" 2>/dev/null || true
}

# Copies a running node as a disk image does: the lock file does not give the copy away.
take_image() {
    original=$1 image=${2:-$dir/image}
    kill -STOP "${pids[$original]}"
    cp -a "data-$original" "$image"
    kill -CONT "${pids[$original]}"
    rm "$image/LOCK"
}

# Starts the image beside its original.
start_clone() {
    "$bin/distdbd" --node "$original" --listen 127.0.0.1:0 --data-dir "$image" \
        --runtime-dir "$dir/other" "$@" >>clone.log 2>&1 </dev/null 3>&- 4>&- &
    pids[clone]=$!
    DISTDB_RUNTIME_DIR=$dir/other eventually answers "$original"
}

clone() {
    DISTDB_RUNTIME_DIR=$dir/other ctl --node "$original" "$@"
}

is_out() {
    local said
    ! said=$("$@" health 2>&1) && [[ $said == *'has a twin'*'replace the node'*--moved* ]]
}

# Leaves a clone of this node running, and out.
reject_clone() {
    take_image "$1"
    start_clone "${@:2}"
    eventually is_out clone
}

discard_clone() {
    kill_node clone
    rm -r "$image"
}

@test "a rejected clone makes no second majority, not even after a restart" {
    start_cluster 3 --enable-faults
    reject_clone node3
    ctl --node node1 fault partition node2
    ctl --node node3 fault partition node2
    eventually ctl --node node1 put k first
    kill_node clone
    start_clone
    is_out clone
    expect 69 clone put k second --if-absent
    refute ctl --node node2 put k second --if-absent --timeout $((10 * slowness))s
    for command in ready status explain; do expect 7 clone $command; done
    ctl --node node3 put k third
    grep -q 'two processes run as one member' node1.log node2.log
}

@test "the members report a clone until it stops, or the node is replaced" {
    reports() { [[ $(ctl --node node1 "$1") == *'node3 has a twin'*'replace the node'* ]]; }
    start_cluster 3
    reject_clone node3
    eventually reports health
    kill_node clone
    eventually ctl --node node1 health
    start_clone
    eventually reports explain
    expect 7 ctl --node node1 health
    ctl --node node1 metrics | grep -x 'distdb_twin 1'
    kill_node node3
    data_dir=new start_node node3 --join "$(invite node1 --name node3)"
    eventually ctl --node node1 health
}

@test "the clone of any member stays out: leader, follower or observer, whoever dials" {
    start_cluster 3
    start_node node4 --join "$(invite node1 --observer)"
    for node in node{1..4}; do wait_for "$node" members=4; done
    for node in node{1..4}; do
        reject_clone "$node"
        ctl --node "$node" put k v
        discard_clone
    done
}

@test "a clone refuses writes in causal and broadcast mode" {
    for mode in causal broadcast; do
        start_node "$mode-1" --bootstrap
        start_node "$mode-2" --join "$(invite "$mode-1")"
        for node in "$mode"-{1,2}; do wait_for "$node" members=2; done
        reject_clone "$mode-2"
        expect 69 clone put k v
        kill_node clone
        start_clone
        expect 69 clone put k v
        discard_clone
    done
}

@test "a clone of the only voter serves only stale reads" {
    start_single
    start_node node2 --join "$(invite node1 --observer)"
    ctl --node node2 put k v
    reject_clone node1
    expect 69 clone get k
    kill_node clone
    start_clone
    expect 69 clone get k
    [ "$(clone get k --read stale)" = v ]
    clone backup --read stale saved
}

@test "a clone that advertises its original's address stays out" {
    start_cluster 2
    for node in node1 node2; do
        reject_clone $node --advertise "$(address $node)"
        discard_clone
    done
}

@test "a clone that finds a member only through --join stays out" {
    mode=broadcast
    start_cluster 2
    take_image node2
    kill_node node1
    listen=127.0.0.2:0 start_node node1
    wait_for node1 members=2
    start_clone --join "$(address node1)"
    eventually is_out clone
}

@test "the proof may take longer than one call" {
    mode=broadcast
    start_cluster 2 --heartbeat-interval 3s --election-timeout 30s
    reject_clone node2
}

@test "a node is no clone while its old connection lingers, and still delivers data" {
    mode=broadcast
    start_cluster 2 --enable-faults --election-timeout $((8 * slowness))s
    take_image node2
    ctl --node node1 fault delay node2 $((2 * slowness))s
    ctl --node node2 put k buffered
    kill -STOP "${pids[node2]}"
    start_clone
    eventually grep -q 'is its data directory a copy' clone.log
    ctl --node node1 fault heal
    clone wait members=2
    eventually clone health
    eventually ctl --node node1 health
    # The original was only paused after all.
    kill -CONT "${pids[node2]}"
    eventually is_out ctl --node node2
    clone put k v
}

@test "a marked node refuses its peers until it is started with --moved" {
    start_cluster 2
    ctl --node node1 backup saved
    reject_clone node2
    at=$(address node2)
    for node in clone node2; do kill_node $node; done
    expect 0 "$bin/distdbd" --node node2 --listen "$at" --data-dir image --check-config
    [[ $stderr == *'has a twin'* ]]
    rm image/LOCK image/settings.json
    listen=$at data_dir=image start_node node2 --restore saved
    is_out ctl --node node2
    eventually grep -q 'the dialled node has a twin' node1.log
    kill_node node2
    data_dir=image start_node node2 --moved
    kill_node node2
    data_dir=image start_node node2
    ctl --node node2 put k v
}

@test "recover takes a marked directory only with --moved, and a plan leaves the mark" {
    start_cluster 2
    reject_clone node2
    for node in clone node1 node2; do kill_node $node; done
    flags=(--node node2 --data-dir image)
    expect 0 "$bin/distdbd" recover --plan --moved "${flags[@]}"
    refused recover --apply --force "${flags[@]}"
    [[ $stderr == *'has a twin'*--moved* ]]
    expect 0 "$bin/distdbd" recover --apply --moved "${flags[@]}"
    start_clone
    clone put k v
}

@test "a clone is marked on a disk without free blocks or inodes" {
    mkdir small
    mount -t tmpfs -o size=16m,nr_inodes=32 tmpfs small 2>/dev/null || skip 'mounting takes root'
    export DISTDB_SEGMENT_SIZE=64K DISTDB_ELECTION_TIMEOUT=30s
    start_cluster 2
    take_image node2 "$dir/small/image"
    kill -STOP "${pids[node1]}"
    start_clone
    refute cp /dev/zero small/blocks
    refute touch small/inode{1..32}
    kill -CONT "${pids[node1]}"
    eventually is_out clone
    kill_node clone
    kill_node node1
    start_clone
    is_out clone
}
