#!/usr/bin/env bats
# Settings that would create a cluster by mistake, or on the wrong node.

load common
load forming

# boot_named NAME [FLAG...]: the machine at $net.1, without --data-dir.
boot_named() {
    DISTDB_DATA_DIR=$dir/state "$bin/distdbd" --node "$1" --listen "$net.1:7101" --secret-file secret \
        --join "$seeds" "${@:2}" >>"$1.log" 2>&1 </dev/null 3>&- 4>&- &
    pids[$1]=$!
    eventually answers "$1"
}

leave_old_data() {
    seeds=$net.1
    boot_named node1
    ctl --node node1 init
    ctl --node node1 put name alice
    kill_node node1
}

@test "a renamed node names the data beside its directory, and init creates no empty cluster" {
    leave_old_data
    boot_named node2
    eventually says 2 "data of node1 in $dir/state/node1"
    grep "WARN.*$dir/state/node1" node2.log
    expect 3 ctl --node node2 init
    [[ $stderr == *"restart with --node node1 --data-dir $dir/state/node1"* ]]
    [ "$(of node2 status cluster)" = null ]
    mv state/node1 state/node1.old
    expect 0 ctl --node node2 init
    refute says 2 node1
}

@test "old data stops --initial-members, but not init --force" {
    leave_old_data
    boot_named node2 --initial-members node2
    expect 3 ctl --node node2 init
    [ "$(of node2 status cluster)" = null ]
    expect 0 ctl --node node2 init --force
}

@test "old data on any initial member stops the others" {
    leave_old_data
    seeds=$net.1,$net.2
    boot_named node3 --initial-members node2,node3
    boot 2 --initial-members node2,node3
    eventually says 2 'the machine of node3 has the data of another node'
    mv state/node1 state/node1.old
    await_members 2 3
}

@test "with --data-dir, old data makes init need --force" {
    leave_old_data
    data_dir=$dir/state/node2 listen=$net.1:7101 start_node node2 --secret-file secret --join "$net.1"
    eventually says 2 "data of node1 in $dir/state/node1"
    expect 3 ctl --node node2 init
    [[ $stderr == *"data of node1 in $dir/state/node1"*--force* ]]
    refute ctl --node node2 call init
    ctl --node node2 init --force
}

@test "a node without a secret names old data, too" {
    leave_old_data
    DISTDB_DATA_DIR=$dir/state refused --node node2 --listen 127.0.0.1:0
    [[ $stderr == *"data of node1 in $dir/state/node1"* ]]
}

@test "the data of a running node is no obstacle to init" {
    data_dir=$dir/state/node1 start_single
    seeds=$net.1 boot_named node2
    expect 0 ctl --node node2 init
    refute grep 'data of' node2.log
}

@test "explain warns while a member of a larger cluster runs with --bootstrap or --restore" {
    start_single
    refute says 1 --bootstrap
    start_node node2 --join "$(invite node1)"
    await_members 1 2
    ctl --node node1 explain | grep '!!.*--bootstrap.*remove it'
    ctl --node node1 backup saved
    kill_node node1
    rm data-node1/settings.json
    start_node node1 --restore saved
    eventually says 1 'runs with --restore'
    kill_node node1
    start_node node1
    refute says 1 'runs with'
}

@test "member remove says that the machine knows the secret, if the cluster has one" {
    form
    expect 0 ctl --node node1 member remove node3 --dry-run
    [ -z "$stderr" ]
    expect 0 ctl --node node3 member remove node3
    [[ $stderr == *'still knows'*'secret add'*'secret remove'* && $output != *secret* ]]
    ctl --node node1 secret remove secret
    expect 0 ctl --node node1 member remove node2
    [ -z "$stderr" ]
}

@test "an observer leaves it to the next initial member to create the cluster" {
    boot 1 --observer --initial-members node1,node2,node3
    for n in 2 3; do boot $n --initial-members node1,node2,node3; done
    await_members 1 2 3
    grep 'created a new cluster' node2.log
    has_role node2 node1 observer
}

@test "init creates no cluster on an observer" {
    seeds=$net.1,$net.2
    boot 1 --observer --initial-members node1
    boot 2
    eventually says 1 'all initial members run with --observer'
    for force in '' --force; do
        expect 3 ctl --node node1 init $force
        [[ $stderr == *--observer* ]]
    done
    ctl --node node2 init
    [[ $(ctl --node node1 init) == *'already exists' ]]
}
