#!/usr/bin/env bats
# Machines with one configuration come and go, with the default times of --seat-after and
# --replace-after.

load common
load forming
load voters

@test "a fleet that was shut down one machine after the other restarts, oldest data first" {
    form
    for n in 4 5; do boot $n; done
    await_members 1 2 3 4 5
    for n in 1 2; do
        stop node$n
        eventually voters_are node5 "node$((n + 1)) node? node?"
    done
    says 5 'member prune'
    ctl --node node5 put k v
    stop node3
    stop node4
    stop node5
    for n in 1 2 3 4 5; do boot $n; done
    await_members 1 2 3 4 5
    holds node1 k v
}

@test "votes return to a zone that was shut down, so that another zone can fail" {
    form --zone z0
    for n in {4..9}; do boot "$n" --zone z$(((n - 1) / 3)); done
    spread='node[1-3] node[4-6] node[7-9]'
    eventually voters_are node9 "$spread"
    stop node{1..3}
    eventually voters_are node9 'node[4-6] node[4-9] node[7-9]'
    for n in 1 2 3; do boot $n --zone z0; done
    eventually voters_are node9 "$spread"
    ctl --node node9 incr count
    for n in 4 5 6; do kill_node node$n; done
    [ "$(ctl --node node1 incr count)" = 2 ]
}

@test "a member is forgotten although the leader keeps changing, and can join again when empty" {
    form --forget-after $((8 * slowness))s
    boot 4
    await_members 1 2 3 4
    kill_node node4
    export DISTDB_NODE=node1
    is_gone_after_transfer() {
        ctl member transfer && ! ctl wait key never --timeout $((2 * slowness))s && has_members 3
    }
    eventually is_gone_after_transfer
    spawn_node node4
    reap node4
    grep -q -- '--forget-after.*to join again' node4.log
    rm -r data-node4
    boot 4
    await_members 1 2 3 4
}

@test "a reinstalled machine is back within a minute, and an invited observer takes no vote" {
    form
    start_node node4 --join "$(invite node1 --observer)"
    await_members 1 2 3 4
    stop node1
    rm -r data-node1
    boot 1
    wait_for node1 members=4 --timeout $((60 * slowness))s
    eventually voters_are node4 'node1 node2 node3'
}

@test "a removed member that knows none of today's members is not advised to recover" {
    boot 1 --seats 1
    ctl init --force
    boot 4
    await_members 1 4
    stop node4
    boot 2
    export DISTDB_NODE=node2
    wait_for node2 synced
    ctl member swap node1 node2
    stop node1
    ctl member remove node1
    ctl member remove node4
    boot 4
    eventually says 4 "continue at $net.2:7101"
    refute says 4 'distdbd recover'
    # An empty node at that address is no sign of a cluster.
    wipe 2
    seeds=$net.2 boot 2
    eventually says 4 'distdbd recover'
}

@test "a cluster forms over IPv6" {
    hash ip || skip "it needs ip"
    unshare --net ip address add fd00::1 dev lo 2>/dev/null || skip "it needs root and IPv6"
    export DISTDB_SECRET_FILE=secret DISTDB_JOIN='[fd00::1],[fd00::1]:7102'
    background unshare --net sh -ec "ip link set lo up; ip address add fd00::1 dev lo nodad
        '$bin/distdbd' --node node1 --data-dir one &
        '$bin/distdbd' --node node2 --data-dir two --listen '[::]:7102'" 2>machine.log
    for n in 1 2; do eventually answers node$n; done
    ctl --node node1 init
    await_members 1 2
    [ "$(of node1 members 'members[].address' | xargs)" = '[fd00::1]:7101 [fd00::1]:7102' ]
}
