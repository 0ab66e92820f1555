#!/usr/bin/env bats
# Votes beside slow disks, missing links, old failures and stops at the worst moment.
# tests/tests/operator.rs tries the same in random combinations.

load common
load voters

mode=raft

prepare() {
    export DISTDB_ENABLE_FAULTS=true
}

keep_writing() {
    while true; do ctl --node "$1" incr count >/dev/null 2>&1 || true; done
}

proposals() {
    grep -c 'membership change proposed' node1.log
}

has_proposed() {
    [ "$(proposals)" -gt "$1" ]
}

# Stops node3 of four members, and returns while its demotion waits for the disk of node2.
begin_demotion() {
    export DISTDB_SEAT_AFTER=$((2 * slowness))s
    start_members 4
    ctl --node node2 fault disk 900ms
    local before
    before=$(proposals)
    stop node3
    eventually has_proposed "$before"
}

@test "an observer with a slow disk does not keep a dead voter's seat from a sound one" {
    export DISTDB_SEAT_AFTER=$((2 * slowness))s
    start_zones a1 b1 c1 c2 a2
    eventually is_healthy a1
    ctl --node c2 fault disk $((1200 * slowness))ms
    background keep_writing a1
    kill_node c1
    eventually voters_are a1 'a1 a2 b1'
    kill_node b1
    ctl put after both
}

@test "the only observer replaces a dead voter, although its disk is slow" {
    export DISTDB_SEAT_AFTER=$((2 * slowness))s
    start_members 4
    ctl --node node4 fault disk 1200ms
    background keep_writing node1
    kill_node node3
    eventually voters_are node1 'node1 node2 node4'
}

@test "the only observer replaces a dead voter, although it is on probation" {
    export DISTDB_SEAT_AFTER=$((2 * slowness))s
    start_members 4
    # Its probation is then longer than any wait here.
    for _ in {1..5}; do crash node4; done
    kill_node node3
    eventually voters_are node1 'node1 node2 node4'
    kill_node node2
    ctl put after both
}

@test "an observer that returns from a partition brings no old failures back" {
    export DISTDB_ELECTION_TIMEOUT=$((700 * slowness))ms
    start_members 3
    join node4 --observer
    crash_until_flapping node3 4
    eventually explains node4 'node3 keeps failing'
    ctl --node node4 fault isolate
    eventually refute explains node1 'keeps failing'
    ctl --node node4 fault heal
    for node in node{1..4}; do
        wait_for "$node" members=4
        refute explains "$node" 'keeps failing'
    done
}

@test "a successor that dies at its promotion leaves the majority that there was" {
    export DISTDB_SEAT_AFTER=$((2 * slowness))s
    start_members 4
    ctl --node node4 fault delay node1 $((400 * slowness))ms --out
    kill_node node3
    eventually voters_are node1 '*node4'
    kill_node node4
    ctl put after both
}

@test "a successor that is stopped at its promotion passes the only vote on" {
    export DISTDB_NODE=node1
    start_node node1 --bootstrap --seats 1
    join node2
    join node3
    eventually is_healthy node1
    # Then node2 is the first choice.
    for _ in 1 2; do crash node3; done
    ctl fault delay node2 250ms --out
    before=$(proposals)
    kill -TERM "${pids[node1]}"
    eventually has_proposed "$before"
    stop node2
    reap node1
    ctl --node node3 put after both
}

@test "a successor that is stopped during the demotion leaves no seat empty" {
    begin_demotion
    stop node4
    eventually voters_are node1 'node1 node2 node4'
}

@test "after a shutdown during a demotion, any one member may stay off" {
    begin_demotion
    stop node4 node2 node1
    for node in node{2..4}; do start_node "$node"; done
    eventually ctl --node node2 put without leader
}

@test "a reboot gives an observer with a slow disk no vote" {
    start_members 4
    # The removal of node5 shows that the 5 s of a stopped voter have passed.
    join node5 --observer --forget-after 9s
    ctl --node node4 fault disk 1200ms
    background keep_writing node1
    stop node3 node5
    eventually has_members 4
    voters_are node1 'node1 node2 node3'
}

@test "health fails on the leader while its followers have no link to each other" {
    start_members 3
    ctl --node node2 fault partition node3
    eventually fails_health_with node1 'has no link to'
    explains node1 'has no link to'
    ctl --node node2 fault heal
    eventually is_healthy node1
}

@test "a voter whose link to another follower flaps loses its vote" {
    start_members 4
    loses_link_and_vote() {
        ctl --node node2 fault partition node3
        eventually sees_down node2 node3
        ctl --node node2 fault heal
        wait_for node2 members=4
        voters_are node1 '*node4'
    }
    eventually loses_link_and_vote
}

@test "no vote moves to a zone whose member lacks a link to a voter" {
    start_zones a1 a2 b1
    join c1 --zone c
    ctl --node c1 fault partition b1
    eventually sees_down b1 c1
    eventually is_healthy a1
    voters_are a1 'a1 a2 b1'
    ctl --node c1 fault heal
    eventually voters_are a1 'a? b1 c1'
}

@test "all voters stop at once, although an election timeout outlasts their stop" {
    export DISTDB_HEARTBEAT_INTERVAL=1s DISTDB_ELECTION_TIMEOUT=10s
    start_members 5
    stop node{1..3}
    ctl --node node4 put after all
}

@test "a stopping leader replaces a dead voter before it forgets that one" {
    export DISTDB_FORGET_AFTER=$((2 * slowness))s DISTDB_SEAT_AFTER=10m
    start_cluster 3
    join_at node1 node4 --forget-after never
    eventually is_healthy node1
    kill_node node3
    eventually sees_down node1 node3
    # Its removal shows that the leader's clocks have run.
    join_at node1 node5 --observer
    kill_node node5
    DISTDB_NODE=node1 eventually has_members 4
    stop node1
    ctl --node node2 put after both
}

@test "a voter with a slow disk keeps its vote when another zone gets one" {
    start_zones a1 a2 b1
    ctl --node b1 fault disk 1200ms
    background keep_writing a1
    join c1 --zone c
    eventually voters_are a1 'a? b1 c1'
}

@test "explain names the slow disk that keeps a zone without a vote" {
    export DISTDB_SEAT_AFTER=$((2 * slowness))s
    start_zones a1 b1 c1 c2 a2
    eventually is_healthy a1
    ctl --node c2 fault disk $((1200 * slowness))ms
    background keep_writing a1
    kill_node c1
    eventually voters_are a1 'a1 a2 b1'
    ctl member remove c1
    eventually explains a1 'check the disk and the links of c2'
}

@test "a stop does not wait for a frozen observer that the zones prefer" {
    export DISTDB_HEARTBEAT_INTERVAL=500ms DISTDB_ELECTION_TIMEOUT=5s DISTDB_SEAT_AFTER=10m
    start_zones a1 b1 c1 c2 a2
    eventually is_healthy a1
    kill_node c1
    eventually sees_down a1 c1
    kill -STOP "${pids[c2]}"
    stop b1
    kill_node c2
    ctl --node a2 put after both
}
