#!/usr/bin/env bats
# Causal writes that only one member has are never lost in silence.

load common
load causal

mode=raft

# Leaves node3, and any further nodes, cut off, with 200 causal writes of 10 KB that only they have.
write_offline() {
    set_mode site/ causal
    eventually ctl --node node3 put site/shared x --acks all
    ctl --node node1 fault partition node3 "$@"
    ctl --node node2 fault partition node3 "$@"
    eventually sees_down node1 node3
    head -c 1500000 /dev/urandom | base64 -w 10000 | awk '{ print "put site/" NR, $0 }' |
        ctl --node node3 batch >/dev/null
}

return_on_thin_link() {
    ctl --node node3 fault rate node1 20K
    ctl --node node3 fault rate node2 20K
    heal node1
    heal node2
}

fails_for_unsent_writes() {
    local report
    ! report=$(ctl --node "$1" health 2>&1) && [[ $report == *'node3 has '*' unsent causal writes'* ]]
}

@test "health fails and a removal is refused while a member has a backlog" {
    start_cluster 3 --enable-faults
    write_offline
    return_on_thin_link
    for node in node1 node2 node3; do
        eventually fails_for_unsent_writes $node
    done
    for node in node1 node3; do
        expect 3 ctl --node $node member remove node3 --dry-run
        expect 3 ctl --node $node member remove node3
        [[ $stderr == *'unsent causal writes'*--force* ]]
    done
    heal node3
    for node in node1 node2 node3; do
        eventually ctl --node $node health
    done
    has_acknowledged_all() { [ "$(peer_field node3 "$1" unacked)" = 0 ]; }
    eventually has_acknowledged_all node1
    eventually has_acknowledged_all node2
    expect 0 ctl --node node1 member remove node3
    [ "$(ctl --node node1 list site/ --count)" = 201 ]
    reap node3
    refute grep -q unsent node3.log
}

@test "the others see a backlog that arises on a thin link, although it delays the heartbeats" {
    start_cluster 3 --enable-faults
    set_mode site/ causal
    eventually ctl --node node3 put site/shared x --acks all
    ctl --node node3 fault rate '*' 4K
    # Less than a link may have under way, so that no heartbeat ever shows more than has arrived.
    head -c 600000 /dev/urandom | base64 -w 1000 | awk '{ print "put site/" NR, $0 }' |
        ctl --node node3 batch >/dev/null
    for node in node1 node2; do
        eventually fails_for_unsent_writes $node
        expect 3 ctl --node $node member remove node3
    done
}

@test "a forced removal discards the backlog, and the removed member says so" {
    start_cluster 3 --enable-faults
    write_offline
    return_on_thin_link
    eventually fails_for_unsent_writes node1
    eventually ctl --node node1 member remove node3 --force
    reap node3
    [ "$status" = 0 ]
    grep -E 'up to [0-9]+ unsent causal writes' node3.log
    eventually ctl --node node1 health
}

@test "a removed member that never wrote does not call another member's writes its own" {
    start_cluster 3 --enable-faults
    start_node node4 --join "$(invite node1)" --observer --enable-faults
    wait_for node4 members=4
    write_offline node4
    eventually ctl --node node4 get site/200
    ctl --node node1 member remove node4 --force
    ctl --node node3 fault isolate
    heal node1
    reap node4
    grep -E 'up to 20[01] causal writes of other members' node4.log
    refute grep 'unsent causal writes' node4.log
}

@test "an offline member explains what works, and counts its writes when it stops" {
    start_cluster 3 --enable-faults
    write_offline
    eventually sees_down node3 node1
    eventually sees_down node3 node2
    expect 7 ctl --node node3 explain
    [[ $output == *'in raft mode'*"don't work"*'causal mode work'* ]]
    [[ $output == *'node3 has 200 unsent causal writes'* ]]
    ctl --node node3 metrics | grep -x 'distdb_unsent_causal_writes 200'
    ctl --node node1 metrics | grep -x 'distdb_unsent_causal_writes 0'
    kill "${pids[node3]}"
    reap node3
    grep 'holds up to 200 unsent causal writes' node3.log
    expect 3 ctl --node node1 member remove node3
    eventually ctl --node node1 member remove node3 --force --dry-run
    expect 0 ctl --node node1 member remove node3 --force
    [[ $stderr == *'unsent causal writes'*node3* ]]
}

@test "a member that was forgotten names a way to export its writes, which works" {
    start_cluster 2 --enable-faults
    start_node node3 --join "$(invite node1)" --observer --enable-faults --forget-after $((3 * slowness))s
    wait_for node3 members=3
    write_offline
    is_forgotten() { ! ctl --node node1 member list | grep -q node3; }
    eventually is_forgotten
    ctl --node node1 put site/1 central
    heal node1
    reap node3
    [ "$status" = 0 ]
    grep 'holds up to 200 unsent causal writes.*recover --apply --force.*export' node3.log
    cp -a data-node3 copy
    expect 0 "$bin/distdbd" recover --apply --force --moved --node node3 --data-dir copy
    [[ $output == *'--listen 127.0.0.2:0 and no --join'* ]]
    listen=127.0.0.2:0 data_dir=$dir/copy start_node node3
    eventually ctl --node node3 ready
    ctl --node node3 export site/ >unsent
    ctl --node node3 list site/ >site.txt
    ctl --node node1 import unsent --on-conflict skip
    expect 1 diff <(ctl --node node1 list site/) site.txt
    [ "$(grep '^[<>]' <<<"$output")" = $'< site/1\tcentral\n> '"$(grep -P '^site/1\t' site.txt)" ]
    [ "$(ctl --node node1 list site/ --count)" = 201 ]
    eventually ctl --node node2 health
}

@test "the copy of a member that is down does not allow a removal" {
    start_cluster 2 --enable-faults
    for node in node3 node4; do
        start_node $node --join "$(invite node1)" --observer --enable-faults
        wait_for $node synced
    done
    wait_for node3 members=4
    wait_for node1 members=4
    wait_for node2 members=4
    write_offline node4
    eventually holds node4 site/200 "$(ctl --node node3 get site/200)"
    kill_node node4
    return_on_thin_link
    is_refused() { [[ $(ctl --node "$1" member remove node3 --dry-run 2>&1) == *'refused: node3 has'* ]]; }
    eventually is_refused node1
    eventually is_refused node3
}

@test "a cluster of one has no unsent writes" {
    mode=causal start_single
    ctl --node node1 put k v
    ctl --node node1 metrics | grep -x 'distdb_unsent_causal_writes 0'
    expect 0 ctl --node node1 health
    kill "${pids[node1]}"
    reap node1
    refute grep -q unsent node1.log
}

@test "a queue in a causal cluster advises raft mode, and then works" {
    mode=causal start_single
    run --separate-stderr ctl --node node1 queue push jobs x
    [[ $status != 0 && $stderr == *'mode set queue/ raft'* && $stderr != *resolver* ]]
    ctl --node node1 mode set queue/ raft
    expect 0 ctl --node node1 queue push jobs x
}

@test "a member that is down needs --force, unless its clean stop has reported all writes as sent" {
    mode=raft start_cluster 4
    ctl --node node1 mode set causal/ causal
    for node in node3 node4; do
        wait_for $node "revision>=$(of node1 status revision)"
        ctl --node $node put causal/$node v --acks all
    done
    kill -TERM "${pids[node3]}"
    reap node3
    eventually sees_down node1 node3
    eventually ctl --node node1 member remove node3
    kill_node node4
    eventually sees_down node1 node4
    expect 3 ctl --node node1 member remove node4
    [[ $stderr == *'node4 is down'*--force* ]]
    eventually ctl --node node1 member remove node4 --force
}

@test "a bare prune keeps a member that has been down for a short time" {
    mode=raft start_single
    start_node node2 --observer --join "$(invite node1)"
    wait_for node2 synced
    kill_node node2
    is_due() { [ "$(ctl --node node1 member prune --down-for 0 --dry-run)" = node2 ]; }
    eventually is_due
    [ -z "$(ctl --node node1 member prune)" ]
    [ "$(ctl --node node1 call member_prune | jq -c .result.members)" = '[]' ]
}

@test "a donor serves more transfers in a row than it can serve at once" {
    mode=causal start_single --seats 1
    ctl --node node1 put k v
    for n in {2..11}; do
        start_node "node$n" --join "$(invite node1)"
        wait_for "node$n" synced
    done
    for n in {2..11}; do ctl --node "node$n" sync; done
    refute grep 'not ready to send' node*.log
}

@test "a member that has just been cut off needs --force, too" {
    mode=causal
    start_cluster 3 --enable-faults
    ctl --node node3 fault isolate
    ctl --node node3 put k precious
    expect 3 ctl --node node1 member remove node3
    [[ $stderr == *--force* ]]
}
