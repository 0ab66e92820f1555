#!/usr/bin/env bats
# Continuous backups with real nodes: clocks, copies, compaction, damage, and broadcast mode.

load common

mode=raft

prepare() {
    export DISTDB_NODE=node1
}

follow() {
    background eval 'exec "$bin/distdbctl" backup --follow follow '"$*"' 2>>follow.log'
    eventually is_followed
}

stop_following() {
    kill -KILL "$helper" && { wait "$helper" || true; }
}

# Whether the directory has all that the node has.
is_followed() {
    local newest
    newest=$(ctl backup verify follow 2>/dev/null | grep -E '^(hash|revision)') &&
        [ "$newest" = "$(ctl backup --read stale | ctl backup show - | grep -E '^(hash|revision)')" ]
}

# Starts a node from the directory, and waits until it serves.
restore() {
    start_node "$1" --restore follow "${@:2}"
    eventually ctl --node "$1" ready
}

# Whether a node has logged a warning, other than the one that a busy disk can cause at any time.
has_warned() {
    grep WARN "$1.log" | grep -v 'WARN slow request'
}

now() {
    date -u +%FT%T.%3NZ
}

has_chains() {
    [ "$(compgen -G 'follow/*.backup' | wc -l)" -ge "$1" ]
}

@test "--at means the leader's time, whatever the clock of the followed node" {
    start_cluster 2 --enable-faults
    ctl mode set c/ causal >/dev/null
    ctl --node node2 fault clock -- -5s
    DISTDB_NODE=node2 follow
    ctl put k good
    ctl put c/k good --acks 2
    eventually is_followed
    before=$(now)
    ctl put c/k mistake --acks 2
    eventually is_followed
    ctl put k mistake
    eventually is_followed
    restore old --at "$before"
    [ "$(ctl get k --at "$before")" = good ]
    holds old k good
    holds old c/k good
    refute has_warned old
}

@test "leases and locks are exact, even if they came and went while the follower was away" {
    start_single
    follow
    stop_following
    ctl lock job -- "$bin/distdbctl" put k v --ttl 1d
    ctl lock other --ttl 1h -- "$bin/distdbctl" incr count
    ctl lock job --ttl 1h -- sh -c '"$0" incr count -o json >held; "$0" delete k' "$bin/distdbctl"
    follow
    restore old --at "$(jq .revision held)"
    [ "$(ctl --node old export k | jq -s '.[0].ttl_ms > 86000000')" = true ]
    expect 4 ctl --node old lock -n job -- true
    expect 0 ctl --node old lock -n other -- true
    refute has_warned old
}

@test "a connected follower loses no revision to a short history" {
    start_single --history-size 2M
    follow
    head -c 600000 /dev/zero | tr '\0' x >value
    for i in {1..12}; do ctl put "k$i" <value && ctl delete "k$i"; done
    eventually is_followed
    expect 10 ctl get k1 --rev 2
    [ "$(ctl backup show follow --spans | tail -n +2 | cut -f 3-)" = $'1\t25\texact' ]
    refute has_chains 2
}

@test "a node that lags is waited for, and the revision before a large delete is kept" {
    start_cluster 3 --enable-faults --election-timeout 10s --history-size 2M
    export DISTDB_NODE=node3
    follow --timeout $((1 * slowness))s
    ctl --node node1 fault rate node3 30K
    # These values don't compress, so the changes take many pieces.
    head -c 900000 /dev/urandom >value
    for i in {1..6}; do ctl --node node1 put "k/$i" <value; done
    before=$(ctl --node node1 call status | scalar revision)
    ctl --node node1 delete --prefix k/
    eventually grep -q 'has not caught up.*trying again' follow.log
    ctl --node node1 fault heal
    ctl put last v
    eventually holds node3 last v
    eventually is_followed
    refute grep 'full backup' follow.log
    restore old --at "$before"
    ctl --node old get k/6 -o raw | cmp - value
    ctl --node old backup whole
    ctl backup verify whole
}

@test "a node that is put back to an older copy gets a new full backup" {
    start_single
    ctl put k first
    kill_node node1
    cp -a data-node1 copy
    start_node node1
    follow
    ctl put lost v
    eventually is_followed
    stop_following
    kill_node node1
    data_dir=copy start_node node1 --moved
    ctl put k second
    ctl put k third
    follow
    grep -q 'older copy' follow.log
    restore new
    [ "$(ctl --node new list)" = $'k\tthird' ]
    expect 0 ctl backup show follow
    [[ $stderr == *gap:* ]]
}

@test "a node that stays below the backup's revision was rolled back" {
    start_single
    kill_node node1
    cp -a data-node1 copy
    start_node node1
    ctl put lost v
    follow
    kill_node node1
    data_dir=copy start_node node1 --moved
    eventually grep -q 'older copy' follow.log
    eventually is_followed
}

@test "a node that comes back without a log ends the backup, and is not waited for" {
    start_single
    ctl put lost v
    follow
    kill_node node1
    mode=broadcast data_dir=other start_single
    eventually grep -q "not part of this cluster's history" follow.log
    wait "$helper" || code=$?
    [ "$code" = 78 ]
}

@test "zeros at the end are no damage; a cut in older changes is, and hides no other chain" {
    start_single
    follow --keep 1h:1s
    grow() { ctl incr count >/dev/null && has_chains 3; }
    eventually grow
    stop_following
    changes=(follow/*.changes)
    head -c 4096 /dev/zero >>"${changes[-1]}"
    expect 0 ctl backup verify follow
    expect 0 ctl backup show follow
    rows=${#lines[@]}
    truncate -s -10 "${changes[0]}"
    expect 7 ctl backup verify follow
    [[ $stderr == *"${changes[0]}"* ]]
    expect 7 ctl backup show follow
    [ ${#lines[@]} = "$rows" ]
    restore new
}

@test "a cluster in broadcast mode has health, --at, and goes on in its directory after a restore" {
    mode=broadcast
    start_cluster 2
    expect 7 ctl health --backup-within 1h
    ctl put k good
    follow
    for node in node1 node2; do
        eventually ctl --node $node health --backup-within 1h
    done
    before=$(now)
    ctl put k mistake
    eventually is_followed
    stop_following
    expect 0 "$bin/distdbd" --node trial --listen 127.0.0.1:0 --data-dir trial --restore follow --restore-only
    [[ $stderr == *'only in memory'* ]]
    restore new --at "$before"
    holds new k good
    DISTDB_NODE=new follow
    start_node empty --bootstrap
    stop_following
    expect 78 ctl --node empty backup --follow follow
}

@test "the help of backup is that of the command, and not of show and verify" {
    [[ $(ctl backup --help | head -n 1) == *'Write a backup'* ]]
    ctl backup -h | grep -F 'distdbctl backup [FLAGS] [FILE]'
    ctl --help | grep -E '^ +backup +Write a backup'
}
