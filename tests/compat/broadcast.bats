#!/usr/bin/env bats
# A node of the release in DISTDB_RELEASED_BIN and nodes of this tree repair their broadcast keys.

load ../bats/common

released=$DISTDB_RELEASED_BIN

@test "broadcast keys are repaired between a release and this tree, and no link is closed for it" {
    bin=$released start_node node1 --bootstrap --enable-faults
    for node in node2 node3; do start_node $node --join "$(invite node1)" --enable-faults; done
    for node in node1 node2 node3; do wait_for $node members=3; done
    fill node1 100
    for absent in node1 node2; do
        ctl --node $absent fault isolate
        for node in node1 node2 node3; do ctl --node $node put "$absent/$node" x; done
        ctl --node $absent fault heal
        for node in node1 node2 node3; do wait_for $node members=3; done
        eventually have_one_state node1 node2 node3
    done
    closed=$(cat node*.log | grep -c 'peer disconnected' || true)
    for node in node1 node2 node3; do ctl --node $node sync; done
    [ "$(cat node*.log | grep -c 'peer disconnected' || true)" = "$closed" ]
    [ "$(ctl --node node1 list --count)" = 106 ]
}
