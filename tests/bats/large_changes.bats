#!/usr/bin/env bats
# One revision that changes 10,000 keys and more, through every layer that carries it.

load common
load agents
load jobs

mode=raft

# Prints YAML with 10,000 keys whose names begin with $1, and whose values have $2 bytes.
settings() {
    seq -f "$1%05g: $(printf "%0$2d" 1)" 10000
}

@test "apply and revert change 10,000 keys of nearly 4 MiB at once, without an election" {
    start_cluster 3
    export DISTDB_NODE=node2
    term=$(of node1 status term)
    ((term > 0))
    ctl access allow role:deploy read,write app/
    start_agent agent --join "$(invite node1 --agent deploy)"
    before=$(ctl put app/first 1 -v)
    background "$bin/distdbctl" --node agent watch app/ --prefix --from $((before + 1)) -o json >events
    job backup --follow folder
    eventually ctl backup show folder

    settings a 330 >a.yaml
    ctl --node agent apply a.yaml app/ >changes
    has_lines changes 10000
    eventually has_lines events 10000
    [ "$(jq .revision events | uniq)" = $((before + 1)) ]
    ctl export app/ >wanted

    ctl delete app/first
    settings b 1 | ctl apply - app/ --from yaml --prune >changes
    has_lines changes 20000
    ctl put app/first 1
    ctl revert --prefix app/ $((before + 1)) >changes
    has_lines changes 20000
    ctl export app/ | cmp - wanted
    eventually have_one_state node1 node2 node3
    [ "$(of node1 status term)" = "$term" ]

    is_backed_up() { ctl backup export folder --at $((before + 5)) | cmp -s - wanted; }
    eventually is_backed_up
    address=$(address node3)
    kill_node node3
    listen=$address start_node node3
    eventually have_one_state node1 node3
}

@test "a transaction of more than 512 steps may only write" {
    start_single
    export DISTDB_NODE=node1
    transact() { jq -nc "{op: \"transact\", then: [range($1) | {op: \"put\", key: \"k\\(.)\"} + $2]}" | ctl txn; }
    expect 65 transact 513 '{value: "v", previous: true}'
    expect 65 transact 513 '{keep_value: true}'
    expect 65 transact 20001 '{value: "v"}'
    [ "$(ctl list --count)" = 0 ]
    transact 513 '{value: "v"}'
    [ "$(ctl list --count)" = 513 ]
}
