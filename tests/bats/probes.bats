#!/usr/bin/env bats
# Failure detection by probes, which clusters of more than three members use.

load common

mode=raft

# Whether a node lists a member in this state: `lists node1 node2 down`.
lists() {
    ctl --node "$1" members | grep -q "^$2"$'\t.*\t'"$3\$"
}

@test "L14: all members give up a hung one, and a one-way link between idle members is named" {
    start_cluster 4 --enable-faults
    kill -STOP "${pids[node4]}"
    for node in node1 node2 node3; do
        eventually lists $node node4 down
    done
    kill -CONT "${pids[node4]}"
    for node in node1 node2 node3 node4; do
        wait_for $node members=4
    done
    ctl --node node2 fault partition node3 --out >/dev/null
    eventually lists node2 node3 $'down\tone-way'
    run ctl --node node2 explain
    [[ $output == *node3*'one-way link'* ]]
    run ctl --node node1 top
    [[ $output == *'! one-way link: node3 does not hear node2'* ]]
    ctl --node node2 fault heal >/dev/null
    eventually lists node2 node3 up
}
