#!/usr/bin/env bats
# Commands that are issued while their daemons start or restart.

load common

mode=raft

@test "wait, and a write, that come before the daemon are served by it" {
    background eval 'exec "$bin/distdbctl" wait leader >waited 2>said'
    waiter=$helper
    background eval 'exec "$bin/distdbctl" --node node1 put key early'
    writer=$helper
    # It has waited for long enough to say so.
    eventually grep -q 'waiting for it' said
    spawn_node node1 --bootstrap
    wait "$waiter" "$writer"
    [ -s waited ]
    [ "$(ctl get key)" = early ]
}

@test "wait waits for any name, and says for whom; a check answers at once" {
    start_single
    background eval 'exec "$bin/distdbctl" --node node2 wait synced 2>said'
    eventually grep -q 'node2.*waiting for it' said
    start_node node2 --bootstrap
    wait "$helper"
    kill_node node2
    expect 68 ctl --node node2 live
    expect 68 ctl --node node2 status
}

@test "while all three are restarted, one after the other, no put fails" {
    start_cluster 3
    put_all() {
        while [ ! -e enough ]; do
            for node in node1 node2 node3; do
                "$bin/distdbctl" --node $node put "k/$node" x 2>>errors || echo "$node: $?" >>failed
                echo >>puts
            done
        done
    }
    touch puts
    background put_all
    for node in node1 node2 node3; do
        kill -TERM "${pids[$node]}"
        reap $node
        [ "$status" = 0 ]
        before=$(wc -l <puts)
        start_node $node
        wait_for $node members=3
        has_gone_on() { [ "$(wc -l <puts)" -gt $((before + 10)) ]; }
        eventually has_gone_on
    done
    touch enough
    wait "$helper"
    [ ! -e failed ] || { cat failed errors; false; }
}
