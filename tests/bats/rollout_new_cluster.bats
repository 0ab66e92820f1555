#!/usr/bin/env bats
# exec --rollout when its cluster is created anew, imported or restored.

load common
load jobs
load rollout

mode=raft

prepare() {
    write_service
    export DISTDB_NODE=node1
    start_single
}

# Replaces node1 by a node without its data, which is started with these flags.
replace_node() {
    kill_node node1
    rm -r data-node1
    start_node node1 "$@"
    wait_for node1 leader
}

wait_rollout() {
    expect "$1" ctl wait rollout web --timeout "$((2 * WAIT_SECONDS_MAX))s"
}

good_value() {
    ctl get app/V --rev "$(ctl get rollout/web/good | scalar revision)"
}

# A new machine starts with this value, a bad change halts, and a good one reaches all machines.
rollouts_work_with() {
    local name
    start_machine new
    eventually grep -q '^new ' runs
    [ "$(grep '^new ' runs)" = "new $1" ]
    wait_rollout 0
    [ "$(good_value)" = "$1" ]
    ctl put app/V crash
    wait_rollout 7
    [ "$(good_value)" = "$1" ]
    ctl put app/V last
    wait_rollout 0
    for name in new "${@:2}"; do [[ $(values_of "$name") == *last ]]; done
}

@test "imported records with later revisions don't keep a service from starting" {
    fill node1 50
    start_machines a
    ctl put app/V crash
    wait_rollout 7
    stop_machine a
    ctl export app/ >settings
    ctl export rollout/ >records
    replace_node --bootstrap
    ctl import settings
    ctl import records
    ctl put app/V 2
    ctl put app/MORE 1
    [[ $(ctl explain) != *rollout* ]]
    expect 0 ctl rollout web
    [[ $output == *'no revision is good yet'* ]]
    rollouts_work_with 2
}

@test "imported records with earlier revisions don't start a service without variables" {
    start_machines a
    stop_machine a
    ctl export rollout/ >records
    replace_node --bootstrap
    fill node1 50
    ctl put app/V 2
    ctl import records
    rollouts_work_with 2
}

@test "an imported halt is none if the prefix had other keys at its revision" {
    ctl put app/OTHER 1
    revision=$(ctl put app/V 1 -v)
    ctl delete app/OTHER
    ctl put rollout/web/failed "{\"revision\":$revision,\"keys\":1,\"prefix\":\"app/\"}"
    [[ $(ctl explain) != *rollout* ]]
    rollouts_work_with 1
}

@test "a binary key below the prefix makes no record foreign, but keeps a new process from starting" {
    start_machines a
    ctl put --binary 'app/\xff' 1
    ctl put app/V 2
    eventually runs_with a '1 2'
    ctl wait rollout web
    expect 65 ctl exec app/ --restart --rollout web -- true
}

@test "running processes go on in a cluster that is created anew" {
    fill node1 50
    start_machines a b
    replace_node --bootstrap
    ctl put app/V 1
    ctl put app/MORE 1
    eventually runs_with a '1 1'
    eventually runs_with b '1 1'
    wait_rollout 0
    [ "$(ctl rollout web | grep -c current)" = 2 ]
    rollouts_work_with 1 a b
}

@test "a process does not keep the keys of a cluster whose revisions the new one repeats" {
    start_machines a
    kill -STOP "${machines[a]}"
    replace_node --bootstrap
    [ "$(ctl put app/V 2 -v)" = 2 ]
    fill node1 50
    kill -CONT "${machines[a]}"
    eventually runs_with a '1 2'
    rollouts_work_with 2 a
}

@test "after a restore, good names no lost revision" {
    start_machines a
    ctl backup monday
    ctl put app/V 2
    wait_rollout 0
    ctl put app/V 1
    wait_rollout 0
    lost=$(ctl get rollout/web/good | scalar revision)
    replace_node --restore monday
    eventually eval '! ctl rollout web | grep -qP "\t$lost\t"'
    wait_rollout 0
    [ "$(ctl get rollout/web/good | scalar revision)" != "$lost" ]
    rollouts_work_with 1 a
}

@test "a restore of earlier keys is rolled out" {
    start_machines a
    ctl backup monday
    ctl put app/V 2
    wait_rollout 0
    replace_node --restore monday
    eventually runs_with a '1 2 1'
    rollouts_work_with 1 a
}
