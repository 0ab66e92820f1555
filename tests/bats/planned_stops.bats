#!/usr/bin/env bats
# `health` allows only a safe step, a clean stop keeps the majority, and votes avoid members that
# flap. tests/tests/operator.rs tries the same in random orders.

load common
load voters

mode=raft

# restart NAME FLAGS...
restart() {
    stop "$1"
    start_node "$@"
    wait_for "$1" synced
}

@test "health fails on every member until the votes are back in a rebooted zone" {
    start_zones {a,b,c}1 {a,b,c}2
    for step in c:a1 a:b2 b:c1; do
        zone=${step%:*} DISTDB_NODE=${step#*:}
        eventually is_healthy "$DISTDB_NODE"
        voters_are "$DISTDB_NODE" 'a? b? c?'
        stop "$zone"{1,2}
        ctl incr count
        eventually voters_are "$DISTDB_NODE" "[^$zone]? [^$zone]? [^$zone]?"
        for node in "$zone"{1,2}; do start_node "$node" --zone "$zone"; done
        for node in {a,b,c}{1,2}; do
            eventually fails_health_with "$node" "a vote is still to move to $zone"
        done
        ctl metrics | grep -x 'distdb_vote_pending 1'
    done
    eventually is_healthy a1
    [[ $(ctl --node a1 metrics) != *distdb_vote_pending* ]]
    holds a1 count 3
}

@test "a cluster that is as good as its members allow is healthy" {
    start_zones a1
    eventually is_healthy a1
    for node in a2 b1 b2; do
        join "$node" --zone "${node:0:1}"
        eventually is_healthy "$node"
    done
    eventually ctl member swap b1 b2
    for node in a1 a2 b1 b2; do eventually is_healthy "$node"; done
    voters_are a1 'a1 a2 b2'
}

@test "two voters that stop at once first give their votes to observers" {
    export DISTDB_SEAT_AFTER=10m
    start_members 5
    stop node2 node3
    ctl put after followers
    start_node node2
    start_node node3
    eventually is_healthy node1
    mapfile -t voters < <(ctl members | awk '$4 ~ /leader|follower/ { print $4, $1 }' | sort | cut -d' ' -f2)
    # The last one leads.
    stop "${voters[@]:1}"
    ctl --node "${voters[0]}" put after leader
}

@test "all voters stop at once, and the observers go on" {
    start_members 5
    stop node{1..3}
    ctl --node node4 put after all
    grep 'votes have moved during this stop; the cluster needs a majority of .*node4, node5' node1.log
}

@test "a voter that stops while another is down keeps the majority alive" {
    start_members 4
    kill_node node3
    stop node2
    ctl put after both
}

@test "a stop that leaves a majority moves no vote, and one that must end it exits anyway" {
    export DISTDB_SEAT_AFTER=10m
    start_members 4
    restart node3
    eventually is_healthy node1
    voters_are node1 'node1 node2 node3'
    # The observer looks fit, but will not store its promotion.
    restart node4 --enable-faults
    eventually is_healthy node1
    ctl --node node4 fault disk 60s
    stop node2 node3
    [ "$status" = 0 ]
}

@test "a member with --observer never gets a vote, until the flag is removed" {
    export DISTDB_NODE=node1
    refused --node x --listen 127.0.0.1:0 --data-dir x --bootstrap --observer
    (umask 077 && ctl secret >secret.txt)
    start_node node1 --bootstrap --secret-file secret.txt
    wait_for node1 synced
    by_secret=(--secret-file secret.txt --join "$(address node1)")
    start_node node2 "${by_secret[@]}" --observer
    start_node node3 "${by_secret[@]}"
    eventually has_members 3
    eventually is_healthy node1
    voters_are node1 'node1 node3'
    restart node2 "${by_secret[@]}"
    eventually voters_are node1 'node1 node2 node3'
}

@test "an invitation's --observer outlasts the flag" {
    export DISTDB_NODE=node1
    start_cluster 2
    start_node node3 --join "$(invite node1 --observer)" --observer --zone first
    eventually explains node1 ' in first'
    restart node3 --zone second
    eventually explains node1 ' in second'
    eventually is_healthy node1
    voters_are node1 'node1 node2'
}

@test "a voter with --observer hands over its vote, but an operator can give it one" {
    start_members 3
    restart node3 --observer
    eventually explains node1 'node3 runs with --observer, but votes'
    eventually is_healthy node1
    join node4
    eventually voters_are node1 'node1 node2 node4'
    eventually ctl member swap node4 node3
    eventually is_healthy node1
    voters_are node1 'node1 node2 node3'
}

@test "a voter in a crash loop loses its vote, and health fails meanwhile" {
    start_members 4
    crash node3
    eventually fails_health_with node4 'node3 has failed recently'
    eventually fails_health_with node3 'node3 has failed recently'
    crashes_and_is_replaced() {
        crash node3
        voters_are node1 'node1 node2 node4'
    }
    eventually crashes_and_is_replaced
    eventually is_healthy node1
}

@test "health fails beside a crash loop that no observer can end" {
    start_members 3
    crash_until_flapping node3 3
    fails_health_with node1 'node3 keeps failing'
    explains node2 'node3 keeps failing'
}

@test "--seat-after runs on while a voter crashes in a loop" {
    export DISTDB_SEAT_AFTER=$((4 * slowness))s
    start_members 4
    crashes_and_is_replaced() {
        crash node3
        voters_are node1 'node1 node2 node4'
    }
    eventually crashes_and_is_replaced
}

@test "explain warns if it depends on the leader who is removed or replaced" {
    start_members 3
    join node4 --forget-after 1h
    eventually explains node2 '--forget-after differs (never on node1, node2, node3; 1h on node4)'
    for node in node{1..3}; do restart "$node" --forget-after never; done
    eventually refute explains node2 differs
    restart node4 --forget-after 1h --seat-after 1m
    eventually explains node2 '--seat-after differs'
}

@test "a member with --forget-after never outlasts the leader's setting" {
    export DISTDB_FORGET_AFTER=$((2 * slowness))s
    start_members 3
    join node4 --forget-after never
    join node5
    eventually is_healthy node1
    stop node4
    stop node5
    eventually has_members 4
    [ "$(ctl member prune --down-for 0 --dry-run)" = node4 ]
}
