#!/usr/bin/env bats
# A cluster of the release in DISTDB_RELEASED_BIN changes to one configuration for all machines.

load ../bats/common
load ../bats/forming
load versions

released=$DISTDB_RELEASED_BIN

@test "a released seed prevents a second cluster, and secret and zones apply from version 3 on" {
    seeds=$net.1
    read_released_version
    bin=$released listen=$net.1:7101 start_single
    ctl --node node1 put k v
    boot 2 --zone b --initial-members node2
    expect 3 ctl --node node2 init --force
    [[ $stderr == *"the cluster at $net.1:7101"* ]]
    # Without this flag, it creates no cluster while its only seed restarts.
    kill_node node2
    boot 2 --zone b
    kill_node node1
    boot 1 --zone a
    if [ "$version" -lt 3 ]; then
        eventually says 1 '); upgrade all members, then run distdbctl upgrade finalize'
        expect 76 ctl --node node1 secret add secret
        is_empty 2
        ctl --node node1 upgrade finalize
    fi
    await_members 1 2
    holds node2 k v
    eventually says 2 '1 in a, 1 in b'
}
