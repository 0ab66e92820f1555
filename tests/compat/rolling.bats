#!/usr/bin/env bats
# Nodes of the latest release, in DISTDB_RELEASED_BIN, and of this tree, in one cluster.

load ../bats/common
load gateway
load rolling
load versions

# All nodes have this cluster version, and serve.
serves_version() {
    local node
    for node in node1 node2 node3; do
        ctl --node $node txn 'if number(count) > 0 then'
        eventually is_at_version $node "$1"
    done
}

@test "three nodes roll forward, back and forward under load, finalize, and lose no write" {
    bin=$released start_cluster 3 "${FLAGS[@]}"
    version=$(of node1 status raft.cluster_version)
    set_modes
    start_writers raft causal broadcast
    roll "$today" node1 node2 node3
    roll "$released" node3 node2 node1
    roll "$today" node2 node3
    for leader in node1 node2; do
        ctl --node node1 member transfer $leader
        serves_version "$version"
        finalize_changes_nothing node3 node1
    done
    roll "$today" node1
    serves_version "$version"
    ctl --node node1 put saved before
    ctl --node node1 backup before.backup
    expect 0 ctl --node node2 upgrade finalize
    serves_version "$NEWEST"
    roll "$today" node1
    stop_writers
    # Each number was given out once.
    sort -n confirmed-raft-* | cmp - <(seq "$(ctl --node node1 get count)")
    no_key_is_lost causal
    no_key_is_lost broadcast
    eventually have_one_state node1 node2 node3
    ctl --node node1 backup after.backup
    # Version 7 has not changed the format of backups.
    bin=$released start_node after --restore after.backup
    eventually holds after count "$(ctl --node node1 get count)"
    # A backup is the way back.
    bin=$released start_node back --restore before.backup
    eventually holds back saved before
    release_returns_only_at_its_version
}

@test "three nodes roll forward, back and forward under jobs with locks, which lose no update" {
    bin=$released start_cluster 3 "${FLAGS[@]}"
    ctl --node node1 put locked 0
    start_writers locked
    roll "$today" node1 node2 node3
    roll "$released" node3 node2 node1
    roll "$today" node1 node2 node3
    expect 0 ctl --node node2 upgrade finalize
    roll "$today" node1
    stop_writers
    runs=$(ctl --node node1 get locked-runs)
    holds node1 locked "$runs"
    sort -n confirmed-locked-* | cmp - <(seq "$runs")
    eventually have_one_state node1 node2 node3
}

# The clients of `bench` still write: they bring back a key of theirs.
crowd_goes_on() {
    ctl --node node1 del bench/000001 >/dev/null || [ $? = 1 ]
    wait_for node1 key bench/000001
}

# The puts that are checked share their log entries with those of the crowd.
@test "three nodes roll forward and finalize under 1,000 writers, and lose no write" {
    FLAGS=()
    bin=$released start_cluster 3
    start_writers raft plain
    background ctl --node node1,node2,node3 bench --clients 1000 --keys 100 --duration 1h
    crowd=$helper
    crowd_goes_on
    # A client moves on when its node stops. In this order, both versions serve a part of the crowd.
    roll "$today" node1 node3
    for leader in node2 node1; do
        ctl --node node1 member transfer $leader
        crowd_goes_on
    done
    roll "$today" node2
    expect 0 ctl --node node2 upgrade finalize
    serves_version "$NEWEST"
    for node in node1 node2 node3; do
        roll "$today" $node
        crowd_goes_on
    done
    kill -- "-$crowd"
    stop_writers
    sort -n confirmed-raft-* | cmp - <(seq "$(ctl --node node1 get count)")
    no_key_is_lost plain
    eventually have_one_state node1 node2 node3
}

@test "three nodes in broadcast mode roll forward, back and forward under load, finalize, and lose no write" {
    mode=broadcast
    read_released_version
    bin=$released start_cluster 3
    start_writers broadcast
    roll "$today" node1 node2 node3
    roll "$released" node3 node2 node1
    roll "$today" node2 node3
    finalize_changes_nothing node2 node1
    roll "$today" node1
    wait_for node2 members=3
    [ "$("$released/distdbctl" --node node2 upgrade finalize)" = "$(finalized_message)" ]
    roll "$today" node1
    stop_writers
    no_key_is_lost broadcast
    release_returns_only_at_its_version
}

# Each gateway at these URLs becomes ready, and stores a key with the lease 7. Their hashes agree.
gateways_write() {
    local url value body hashes=()
    for url; do
        value=$url/$(of node1 status revision)
        eventually fetch /readyz --fail
        fetch /v3/kv/put --fail-with-body \
            --data "$(jq -n --arg it "$value" '{key: "aw==", value: ($it | @base64), lease: 7}')"
        holds node1 k "$value"
    done
    body="{\"revision\":$(ctl --node node1 put k last -v)}"
    for url; do
        eventually fetch /v3/maintenance/hashkv --fail --data "$body"
        hashes+=("$(fetch /v3/maintenance/hashkv --data "$body" | jq -e .hash)")
    done
    [ "${hashes[0]}" = "${hashes[-1]}" ]
}

@test "the gateways of both versions serve beside the daemons of both, before and after finalizing" {
    bin=$released start_cluster 3
    start_gateway node1
    urls=("$url")
    bin=$released start_gateway node2
    urls+=("$url")
    fetch /v3/lease/grant --fail-with-body --data '{"ID":7,"TTL":3600}'
    gateways_write "${urls[@]}"
    start_writers raft
    for node in node1 node2 node3; do
        roll "$today" $node
        gateways_write "${urls[@]}"
    done
    ctl --node node1 upgrade finalize
    gateways_write "${urls[@]}"
    stop_writers
}

# Writes at one node, and reads that at all.
all_read() {
    local node
    ctl --node "$1" put latest "$2"
    for node in "${!pids[@]}"; do holds "$node" latest "$2"; done
}

@test "ten members with two seats roll forward under load, finalize, and lose no write" {
    # One follower is left to feed the observers, and at times none.
    bin=$released start_node node1 --bootstrap --seats 2 "${FLAGS[@]}"
    for n in {2..10}; do
        bin=$released start_node "node$n" --join "$(invite node1)" "${FLAGS[@]}"
        wait_for "node$n" "members=$n"
    done
    set_modes
    start_writers raft causal broadcast
    # Each version leads, feeds and observes beside the other.
    for n in 4 5 1 6 7 3 8 9 2 10; do
        roll "$today" "node$n"
        all_read "node$n" "rolled $n"
    done
    expect 0 ctl --node node10 upgrade finalize
    for node in "${!pids[@]}"; do eventually is_at_version "$node" "$NEWEST"; done
    roll "$today" node2 node7
    all_read node9 finalized
    stop_writers
    sort -n confirmed-raft-* | cmp - <(seq "$(ctl --node node1 get count)")
    no_key_is_lost causal
    no_key_is_lost broadcast
    eventually have_one_state "${!pids[@]}"
}

@test "nodes of each version join with an invitation of the other, and get the data" {
    bin=$released start_single "${FLAGS[@]}"
    ctl --node node1 mode set causal/ causal
    ctl --node node1 put causal/key value
    fill node1 200
    start_node node2 --join "$(invite node1)"
    wait_for node2 members=2
    bin=$released start_node node3 --join "$(invite node2)"
    wait_for node3 members=3
    for node in node2 node3; do
        holds $node key00200 value00200
        eventually holds $node causal/key value
    done
    eventually have_one_state node1 node2 node3
}

# These values arrive in fragments.
@test "long values pass between the versions in all modes, and no link breaks" {
    bin=$released start_single
    start_node node2 --join "$(invite node1)"
    start_node node3 --join "$(invite node1)"
    for node in node1 node2 node3; do wait_for $node members=3; done
    set_modes
    seq 50000 | tr '\n' , >value
    for key in {raft,causal,broadcast}/node{1,2,3}; do
        ctl --node "${key#*/}" put "$key" <value
        for node in node1 node2 node3; do eventually holds $node "$key" "$(<value)"; done
    done
    run ! grep 'invalid message' "$dir"/node?.log
    [ "$status" = 1 ]
}

@test "the clone of a released node stays out, and the release respects the mark in its directory" {
    export DISTDB_ELECTION_TIMEOUT=4s
    bin=$released start_cluster 3
    kill_node node1
    kill_node node3
    cp -a data-node3 image
    start_node node1
    bin=$released start_node node3
    for node in node1 node2; do wait_for $node members=3; done
    clone=(--node node3 --listen 127.0.0.1:0 --data-dir image --runtime-dir "$dir/other")
    background "$today/distdbd" "${clone[@]}" --moved 2>clone.log
    eventually grep -q 'this node has a twin' clone.log
    ctl --node node3 put k v
    kill "$helper"
    wait "$helper"
    # Without its twin, only the mark can keep it out.
    kill_node node3
    background "$released/distdbd" "${clone[@]}" 2>released.log
    eventually grep -q 'has a twin' released.log
    eventually test -S other/node3/control.sock
    run ! ctl --runtime-dir "$dir/other" --node node3 put k v
    [[ $output == *twin* ]]
}
