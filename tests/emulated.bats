#!/usr/bin/env bats
# The emulated programs in DISTDB_EMULATED work with this machine's. tests/emulated.sh runs this.

load bats/common

mode=raft
native=$bin
emulated=$DISTDB_EMULATED

# Stores keys in two modes through node1.
store() {
    fill node1 300
    head -c 100000 /dev/urandom >value
    ctl --node node1 put binary <value
    ctl --node node1 mode set cart/ causal
    ctl --node node1 put cart/a 1
}

has_stored() {
    eventually holds node1 key00300 value00300
    ctl --node node1 get binary -o raw | cmp - value
    holds node1 cart/a 1
}

has_applied() {
    (($(of "$1" status applied_index) >= $2))
}

@test "one emulated and two native members stay linearizable when the leader is killed, and agree" {
    start_single
    start_node node2 --join "$(invite node1)"
    bin=$emulated start_node node3 --join "$(invite node1)"
    eventually has_voters node1 3
    store
    for victim in node3 node1; do
        eventually ctl --node node2 health
        [ "$(leader node2)" = $victim ] || ctl --node node2 member transfer $victim
        before=$(of node2 status applied_index)
        background ctl check linearizable --duration $((3 * slowness))s >verdict
        check=$helper
        eventually has_applied node2 $((before + 20))
        kill_node $victim
        # The other two can only commit this together.
        ctl --node node2 put survived $victim
        if [ $victim = node3 ]; then bin=$emulated start_node node3; else start_node node1; fi
        wait "$check"
        grep ^PASS verdict
        eventually have_one_state node1 node2 node3
    done
}

# hand_over WRITER READER: each is a directory of programs.
hand_over() {
    bin=$1
    start_single --snapshot-every 200
    store
    eventually compgen -G 'data-node1/snapshot-*'
    ctl backup saved
    hash=$(state_hash node1)
    kill_node node1
    bin=$2
    start_node node1
    has_stored
    [ "$(state_hash node1)" = "$hash" ]
    kill_node node1
    ctl backup verify saved
    data_dir=$dir/restored start_node node1 --restore saved
    has_stored
}

@test "the emulated programs open a native data directory and backup" {
    hand_over "$native" "$emulated"
}

@test "the native programs open an emulated data directory and backup" {
    hand_over "$emulated" "$native"
}
