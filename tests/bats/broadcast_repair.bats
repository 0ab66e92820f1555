#!/usr/bin/env bats
# Broadcast mode repairs its copies by itself, and frees deleted keys.

load common
load causal

all_are_healthy() {
    local node
    for node in "${!pids[@]}"; do
        ctl --node "$node" health >/dev/null || return
    done
}

has_tombstones() {
    [ "$(of "$1" status tombstones)" = "$2" ]
}

merges() {
    cat node*.log | grep -c 'ended a merge' || true
}

# Keeps 20 keys of this node, each of which is soon deleted, until the file `stop` exists.
churn() {
    local first=0
    until [ -e stop ]; do
        seq "$first" $((first + 99)) |
            awk -v node="$1" '{ print "put cache/" node "-" $1, "x"; if ($1 >= 20) print "delete cache/" node "-" $1 - 20 }' |
            ctl --node "$1" batch >/dev/null
        first=$((first + 100))
        echo $first >"written-$1.new" && mv "written-$1.new" "written-$1"
    done
}

# Whether a node has forgotten at least half of 1,000 or more deletions of node1.
has_freed_most() {
    local written
    written=$(cat written-node1 2>/dev/null) && ((written >= 1000)) &&
        (($(of "$1" status tombstones) < written / 2))
}

# bats test_tags=traced:broadcast
@test "a rolling restart after a lost link brings no deleted key back" {
    start_cluster 3 --enable-faults
    ctl --node node1 put doomed x
    wait_for node3 key doomed
    cut_off node3
    ctl --node node1 delete doomed
    ctl --node node3 put far x
    heal node3
    eventually holds node1 far x
    for node in node1 node2 node3; do
        eventually ctl --node $node health
        kill_node $node
        start_node $node
        wait_for $node synced
    done
    for node in node1 node2 node3; do
        lacks $node doomed
        holds $node far x
    done
}

# bats test_tags=traced:broadcast
@test "the last write of a writer that restarts reaches the member that it missed" {
    start_cluster 3 --enable-faults
    ctl --node node1 fault partition node3
    ctl --node node2 fault partition node3
    ctl --node node1 put last x
    wait_for node2 key last
    kill_node node1
    start_node node1
    wait_for node1 synced
    heal node2
    eventually holds node3 last x
    eventually all_are_healthy
    refute grep -q 'missed writes' node3.log
}

@test "a member that has missed both a put and its delete fetches the tombstone" {
    start_cluster 3 --enable-faults
    cut_off node2
    ctl --node node1 put doomed x
    wait_for node3 key doomed
    cut_off node3
    ctl --node node1 delete doomed
    eventually sees_down node1 node2
    heal node2
    eventually has_tombstones node2 1
    kill_node node1
    start_node node1
    wait_for node1 synced
    heal node3
    eventually all_are_healthy
    lacks node3 doomed
}

@test "health fails on all members until a repair has ended" {
    start_cluster 3 --enable-faults
    ctl --node node1 put before x
    wait_for node3 key before
    cut_off node3
    eventually sees_down node1 node3
    eventually sees_down node2 node3
    head -c 1000000 /dev/urandom | ctl --node node1 put missed
    ctl --node node1 fault rate node3 50K
    ctl --node node2 fault rate node3 50K
    heal node3
    wait_for node3 members=3
    for node in node1 node2 node3; do
        wait_for $node members=3
        expect 7 ctl --node $node health
        [[ $output$stderr == *'broadcast keys'* ]]
    done
    ctl --node node3 explain | grep 'broadcast keys'
    heal node1
    heal node2
    eventually all_are_healthy
    have_one_state node1 node2 node3
}

@test "a cache of constant size does not grow while all members write, and starts no repair" {
    start_cluster 3
    for node in node1 node2 node3; do
        background churn $node
    done
    for node in node1 node2 node3; do
        eventually has_freed_most $node
    done
    touch stop
    wait "${helpers[@]}"
    for node in node1 node2 node3; do
        eventually has_tombstones $node 0
        [ "$(ctl --node $node list --count)" = 60 ]
    done
    expect 0 ctl status --all
    # Only a link that a busy machine has lost would be a reason.
    grep -q 'peer disconnected' node*.log || [ "$(merges)" = 0 ]
}

# bats test_tags=traced:broadcast
@test "tombstones stay while a member is absent, and go once it has them" {
    start_cluster 3 --enable-faults
    ctl --node node1 put doomed x
    wait_for node3 key doomed
    cut_off node3
    ctl --node node1 delete doomed
    # Rounds of comparison go on between the two others.
    ctl --node node1 fault partition node2
    ctl --node node1 put missed x
    heal node1
    eventually holds node2 missed x
    eventually has_tombstones node2 1
    has_tombstones node1 1
    heal node3
    for node in node1 node2 node3; do
        eventually has_tombstones $node 0
        lacks $node doomed
    done
}

@test "a continuous backup stays incremental when tombstones go, and restores no deleted key" {
    mode=raft start_cluster 2
    set_mode cache/ broadcast
    seq 2000 | awk '{ print "put cache/" $1, rand() rand() rand() }' | ctl --node node1 batch >/dev/null
    background eval 'exec "$bin/distdbctl" --node node1 backup --follow follow 2>>follow.log'
    is_followed() {
        [ "$(ctl backup verify follow 2>/dev/null | grep ^hash)" = \
            "$(ctl --node node1 backup | ctl backup show - | grep ^hash)" ]
    }
    eventually is_followed
    full=$(cat follow/* | wc -c)
    ctl --node node1 delete cache/1
    eventually is_followed
    eventually has_tombstones node1 0
    eventually is_followed
    # The next section has a key that went without a trace.
    kill -STOP "$helper"
    ctl --node node1 delete cache/2
    eventually has_tombstones node1 0
    kill -CONT "$helper"
    eventually is_followed
    (($(cat follow/* | wc -c) < full * 3 / 2))
    kill_node node1
    kill_node node2
    start_node restored --restore follow
    wait_for restored key cache/3
    [ "$(ctl --node restored list cache/ --count)" = 1998 ]
}

# Restarts node3 while the two other members refuse its links.
restart_cut_off() {
    local node
    for node in node1 node2; do ctl --node $node fault partition node3; done
    kill_node node3
    start_node node3 --enable-faults \
        --heartbeat-interval $((100 * slowness))ms --election-timeout $((500 * slowness))ms
}

# bats test_tags=traced:broadcast
@test "a member that restarts without links replaces and deletes what it wrote before" {
    start_cluster 3 --enable-faults
    fill node3 5
    ctl --node node3 put replaced old
    ctl --node node3 put deleted old
    for node in node1 node2; do wait_for $node key deleted; done
    restart_cut_off
    wait_for node3 synced
    ctl --node node3 put replaced new
    ctl --node node3 call delete '{"key":"deleted"}'
    heal node1
    heal node2
    eventually holds node3 key00005 value00005
    eventually have_one_state node1 node2 node3
    holds node1 replaced new
    lacks node1 deleted
}

# bats test_tags=traced:broadcast
@test "a member that restarts without links deletes its earlier keys by their prefix" {
    start_cluster 3 --enable-faults
    ctl --node node3 put cache/again old
    ctl --node node3 put other old
    ctl --node node3 put cache/stale old
    for node in node1 node2; do wait_for $node key cache/stale; done
    restart_cut_off
    wait_for node3 synced
    ctl --node node3 call delete '{"prefix":"cache/"}'
    ctl --node node3 put cache/again new
    ctl --node node1 put cache/later theirs
    heal node1
    heal node2
    eventually holds node3 cache/later theirs
    eventually lacks node1 cache/stale
    eventually have_one_state node1 node2 node3
    holds node1 cache/again new
    holds node1 cache/later theirs
    holds node1 other old
}

@test "a member that restarts without links in 1970 warns, and raises its clock once it is set" {
    start_cluster 3 --enable-faults
    fill node3 5
    ctl --node node3 put replaced old
    for node in node1 node2; do wait_for $node key replaced; done
    restart_cut_off
    ctl --node node3 call fault "{\"set\":\"clock\",\"amount\":-$((EPOCHSECONDS - 100))000}"
    # The node looks for a ready member for 5 s, and reads the clock each second meanwhile.
    wait_for node3 synced
    ctl --node node3 put replaced early
    ctl --node node3 put replaced early
    eventually grep -q 'the wall clock is wrong' node3.log
    ctl --node node3 fault clock 0s
    eventually eval 'ctl --node node3 -o json put replaced new | grep -qE "\"revision\":[0-9]{14}"'
    [ "$(grep -c 'the wall clock is wrong' node3.log)" = 1 ]
    heal node1
    heal node2
    eventually holds node1 replaced new
}
