#!/usr/bin/env bats
# A cluster that is busy while something else happens: a member returns, or the disks stall.

load common
load agents

mode=raft

# No election disturbs these tests on a busy machine.
CALM=(--enable-faults --election-timeout 10s)

prepare() {
    export DISTDB_NODE=node1
}

field() {
    ctl call status | scalar "$1"
}

put_bytes() {
    puts=$((${puts:-0} + 1))
    head -c "$1" /dev/zero | tr '\0' v | ctl put "key/$1/$((puts % 48))"
}

# Writes so many values of 1 MB, and then more until the leader has a snapshot of them.
write_past_snapshot() {
    local n last
    for ((n = 0; n < $1; n++)); do put_bytes 1000000; done
    last=$(field last_index)
    while (($(field snapshot_index) < last)); do put_bytes 1000000; done
}

# Writes faster than the thin link to node3, and asks a node about that.
is_outpaced() {
    put_bytes 100000
    ctl --node "$1" explain >explained || true
    grep -E 'node3 receives 0\.0[0-9] MB/s, but the cluster writes [0-9.]+ MB/s' explained
}

@test "a voter needs one snapshot, although the leader takes another while that is sent" {
    flags=("${CALM[@]}" --fsync never --snapshot-every 2 --history-size 2M)
    start_cluster 3 "${flags[@]}"
    kill_node node3
    write_past_snapshot 48
    ctl fault rate node3 10K
    start_node node3 "${flags[@]}"
    eventually is_outpaced node1
    # That is more than the 32 MiB which are always kept.
    write_past_snapshot 36
    ctl fault heal
    eventually have_one_state node1 node3
    [ "$(grep -c 'installed a snapshot' node3.log)" = 1 ]
    has_cut_log() { (($(field log_bytes) < 34000000)); }
    eventually has_cut_log
}

@test "explain on any member names one that the writes outpace, until it has caught up" {
    start_cluster 3 "${CALM[@]}" --fsync never
    kill_node node3
    for _ in {1..10}; do put_bytes 20000; done
    ctl fault rate node3 20K
    start_node node3 "${CALM[@]}" --fsync never
    for node in node1 node2 node3; do eventually is_outpaced $node; done
    ctl fault heal
    wait_for node3 synced
    is_well() { ctl explain >explained && ! grep outpaced explained; }
    eventually is_well
}

@test "no lease and no agent expires while all voters' disks hang" {
    start_cluster 3 --enable-faults
    # An observer lacks the entries that wait, so its own clock does not stop.
    start_node node4 --join "$(invite node1 --observer)"
    wait_for node4 synced
    for n in 1 4; do
        start_agent "web$n" --join "$(invite "node$n" --agent web)" --forget-after $((5 * slowness))s
    done
    ctl call lease_grant_unlogged "{\"lease\":\"7\",\"ttl_ms\":$((12000 * slowness))}"
    ctl put unlogged v --lease 7
    ctl put logged v --ttl $((12 * slowness))s
    for n in 1 2 3; do ctl --node "node$n" fault disk $((slowness < 4 ? 15 * slowness : 60))s; done
    background ctl put waits v
    for n in 1 2 3; do eventually refute ctl --node "node$n" ready; done
    for n in 1 2 3; do ctl --node "node$n" fault heal; done
    ctl put after v
    holds node1 logged v
    holds node1 unlogged v
    for n in 1 4; do eventually ctl --node "web$n" wait synced; done
    [ "$(ctl member agents -o json | jq -s length)" = 2 ]
    refute grep expired web1.log web4.log
}

@test "an agent that has expired since the last entry is refused" {
    start_single
    start_agent web1 --join "$(invite node1 --agent web)" --forget-after $((1 * slowness))s
    kill_node web1
    has_no_agents() { [ "$(ctl member agents -o json | jq -s length)" = 0 ]; }
    eventually has_no_agents
    spawn_agent web1
    eventually grep -q expired web1.log
    expect 77 ctl --node web1 get k
}

@test "a renewal enters the log although the leader's backlog is full" {
    start_single --enable-faults
    lease=$(ctl lease grant 1h)
    ctl fault disk 60s
    background ctl bench --clients 24 --value-size 1M --duration 1h
    is_full() { (($(field log_bytes) > 16 << 20)); }
    eventually is_full
    full=$(field last_index)
    # One more entry may be a tick.
    for _ in 1 2; do background ctl lease renew "$lease"; done
    has_both() { (($(field last_index) >= full + 2)); }
    eventually has_both
}

@test "under unending full load, a renewed lease lasts and that of a dead holder ends" {
    start_single --enable-faults --history-size 2M
    lease=$(ctl lease grant $((8 * slowness))s)
    ctl put live v --lease "$lease"
    ctl put dead v --ttl $((12 * slowness))s
    ctl fault disk 1s
    background ctl bench --clients 40 --keys 2 --value-size 1M --duration 1h
    outlives() { ctl lease renew "$lease" && lacks node1 dead; }
    eventually outlives
    holds node1 live v
}
