#!/usr/bin/env bats
# queue push --once: a repeated push adds no second item.

load common
load locks
load jobs

@test "a repeat on any node names the same item, and adds nothing after it is done" {
    long=$(printf 'é%.0s' {1..128})
    for id in order-17 "$long"; do
        first=$(ctl --node node1 queue push jobs mail --once "$id" -o json)
        [ "$(ctl --node node2 queue push jobs mail --once "$id" -o json)" = "$first" ]
        expect 0 ctl queue take jobs --loop -n -- cat
        [ "$output" = mail ]
        [ "$(ctl --node node3 queue push jobs mail --once "$id" -o json)" = "$first" ]
        expect 1 ctl queue take jobs -n -- cat
    done
}

@test "concurrent pushes with one ID add one item, and other IDs add their own" {
    pushes=()
    for node in node1 node2 node3 node1 node2 node3; do
        ctl --node $node queue push jobs mail --once same &
        pushes+=($!)
    done
    for pid in "${pushes[@]}"; do wait "$pid"; done
    ctl queue push jobs mail --once other
    [ "$(ctl queue list jobs | wc -l)" = 2 ]
}

@test "an ID with another value or another queue is refused" {
    ctl queue push jobs mail --once order-17
    refute ctl queue push jobs letter --once order-17
    refute ctl queue push others mail --once order-17
    [ "$(ctl queue list jobs | cut -f 4)" = mail ]
    [ -z "$(ctl queue list others)" ]
}

@test "an empty stdin is pushed only if it is the item of queue take" {
    ctl queue push jobs.failed ''
    expect 65 ctl queue take jobs.failed -- sh -c 'false | "$0" queue push jobs' "$bin/distdbctl"
    ctl queue push other full
    expect 65 ctl queue take other -- sh -c 'cat; "$0" queue push jobs' "$bin/distdbctl"
    expect 65 ctl queue push jobs </dev/null
    [ -z "$(ctl queue list jobs)" ]
    ctl queue take jobs.failed --loop -n -- "$bin/distdbctl" queue push jobs
    [[ $(ctl queue list jobs -o json | jq .value) == '""' && -z $(ctl queue list jobs.failed) ]]
}

@test "a push that the quota refuses can be repeated, and reserves no id" {
    start_node small --bootstrap --quota 1M
    export DISTDB_NODE=small
    ctl queue push jobs first --once order-16
    head -c 950000 /dev/zero | ctl put large
    expect 75 ctl queue push jobs mail --once order-17
    refute ctl queue push jobs first --once order-16 2>refusal
    grep 'may already have added the item' refusal
    ctl delete large
    ctl queue push jobs second
    ctl queue push jobs mail --once order-17
    ctl queue push jobs first --once order-16
    [ "$(ctl queue list jobs | cut -f 4 | xargs)" = 'first second mail' ]
}

@test "a push waits for its node to restart" {
    listen=$(address node1)
    kill_node node1
    background "$bin/distdbctl" queue push jobs item 2>said
    eventually grep -q 'waiting for it' said
    start_node node1
    wait "$helper"
    [ "$(ctl queue list jobs | cut -f 4)" = item ]
}
