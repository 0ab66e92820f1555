#!/usr/bin/env bats
# Rolling upgrades of the recorded clusters of versions 1 to 4. The latest release, which is in
# DISTDB_RELEASED_BIN, runs them at their old versions, and this tree raises them.

load ../bats/common
load rolling
load versions

# Runs a function on the unpacked data of each release before cluster version 5, with its cluster
# version in $version.
for_each_old_version() {
    local release version=0 node releases=$root/tests/compat/releases
    for release in $(head -n 4 "$releases/commits"); do
        echo "cluster version $((version += 1))"
        tar --extract --gzip --no-same-owner --file "$releases/$release/data.tar.gz"
        "$1"
        for node in "${!pids[@]}"; do kill_node "$node"; done
        rm -rf data-* enough confirmed-* "${DISTDB_RUNTIME_DIR:?}"/*
    done
    [ $version = 4 ]
}

# start_old MEMBERS: the two recorded members and new ones, with three voters, led by node1.
start_old() {
    local n
    bin=$released start_node node1 --moved "${FLAGS[@]}"
    bin=$released start_node node2 --moved --join "$(address node1)" "${FLAGS[@]}"
    wait_for node1 members=2
    ctl --node node1 member seats 3
    for ((n = 3; n <= $1; n++)); do
        bin=$released start_node "node$n" --join "$(invite node1)" "${FLAGS[@]}"
        wait_for "node$n" "members=$n"
        eventually has_voters node1 3
    done
    eventually ctl --node node1 member transfer node1
    set_modes
    is_at_version node1 "$version"
}

# Restarts a node with this tree's daemon, which will not be ready.
upgrade_without_waiting() {
    kill -TERM "${pids[$1]}"
    reap "$1"
    spawn_node "$1" "${FLAGS[@]}"
}

# waits_for NODE MEMBER
waits_for() {
    [[ $(of "$1" status reason) == *"at version $version"*"waits for $2"*'member transfer'* ]]
}

all_are_raised() {
    local node
    for node in "${!pids[@]}"; do eventually is_at_version "$node" "$OLDEST_SERVED"; done
}

nothing_is_lost() {
    stop_writers
    sort -n confirmed-raft-* | cmp - <(seq "$(ctl --node node1 get count)")
    eventually have_one_state "${!pids[@]}"
}

roll_under_released_leader() {
    start_old 3
    start_writers raft causal broadcast
    roll "$today" node2
    all_are_raised
    [ "$(leader node2)" = node1 ]
    roll "$today" node3 node1
    roll "$released" node1 node2 node3
    nothing_is_lost
    no_key_is_lost causal
    no_key_is_lost broadcast
}

@test "an upgraded member has the released leader raise an old version, and all can go back" {
    for_each_old_version roll_under_released_leader
}

# The client counts up at one node only, because the upgraded members refuse writes for a while.
start_writer_at() {
    touch "confirmed-raft-$1"
    background count_up "$1"
    writers=("$helper")
    writers_go_on
}

roll_with_voter_down() {
    start_old 3
    start_writer_at node1
    kill_node node3
    upgrade_without_waiting node2
    eventually waits_for node2 node3
    expect 69 ctl --node node2 put early v --timeout 300ms
    writers_go_on
    is_at_version node1 "$version"
    eventually ctl --node node2 member transfer node2
    all_are_raised
    writers_go_on
    bin=$released start_node node3 "${FLAGS[@]}"
    all_are_raised
    lacks node1 early
    nothing_is_lost
}

@test "with a voter down, an upgraded member says why it waits, and raises the version as the leader" {
    for_each_old_version roll_with_voter_down
}

# node4 to node6 are observers: one of the release, an upgraded one, and one that is down.
roll_through_failover() {
    start_old 6
    start_writer_at node4
    kill_node node6
    for node in node5 node2 node3; do
        upgrade_without_waiting $node
        eventually waits_for $node node6
        writers_go_on
    done
    eventually has_applied node5 "$(of node1 status commit_index)"
    kill_node node1
    all_are_raised
    writers_go_on
    bin=$released start_node node1 "${FLAGS[@]}"
    bin=$released start_node node6 "${FLAGS[@]}"
    all_are_raised
    nothing_is_lost
}

has_applied() {
    [ "$(of "$1" status applied_index)" -ge "$2" ]
}

@test "observers of both releases follow through the crash of the released leader, and the raise" {
    for_each_old_version roll_through_failover
}

roll_without_log() {
    local mode=broadcast
    bin=$released start_node lone --moved
    bin=$released start_node other --join "$(invite lone)"
    wait_for other members=2
    ctl --node lone put kept v
    eventually holds other kept v
    [[ $(of lone status reason) == *"at version $version until"* ]]
    kill_node other
    start_node other
    eventually holds other kept v
    # The released member has heard of the raise, and each can go back.
    eventually is_finalized lone
    kill_node other
    bin=$released start_node other
    eventually holds other kept v
    is_finalized other
}

is_finalized() {
    [[ $(of "$1" status reason) != *'at version '[1-4]* ]]
}

@test "an upgraded member raises a cluster in broadcast mode, which keeps its keys" {
    for_each_old_version roll_without_log
}
