#!/usr/bin/env bats
# Today's programs against real daemons of data format 2, and the migration from them.
# Their programs are in $DISTDB_FORMAT2_BIN, today's in $DISTDB_BIN.
# shellcheck disable=SC2154  # common.bash and bats set them.

load ../bats/common

old=$(cd "${DISTDB_FORMAT2_BIN:?name the directory with the programs of format 2}" && pwd)
# shellcheck disable=SC2034  # common.bash reads it.
mode=raft

start_old() {
    bin=$old start_node "$@" --enable-faults --segment-size 1M
}

start_old_cluster() {
    local node
    start_old node1 --bootstrap
    for node in node2 node3; do
        start_old "$node" --join "$(address node1)"
    done
    for node in node1 node2 node3; do
        wait_for "$node" members=3
        eventually has_voters "$node" 3
    done
}

# Starts the node `new` from the file `backup`.
restore() {
    start_node new --restore backup
    wait_for new synced
}

one() {
    ctl --node node1 "$@"
}

# The result of an operation.
result() {
    ctl --node "$1" call "$2" "${3:-"{}"}" | jq -cS .result
}

# One of each kind of data. $token is that of the lock `job`.
fill_all_modes() {
    one mode set b/ broadcast
    one mode set c/ causal
    one mode set max/ causal --resolver max
    one mode set n/ causal --resolver counter
    one mode set s/ causal --resolver set
    one put name alice
    one put name bob
    one txn 'if exists name then put z 1; incr count; put a 1 end'
    one delete z
    head -c 1048576 /dev/urandom >large.bin
    one put large <large.bin
    one put empty ''
    result node1 lease_grant '{"lease":"1a","ttl_ms":600000}'
    one put leased old --lease 1a
    one put leased new --lease 1a
    one put ttl v --ttl 10m
    one put brief v --ttl 100ms
    eventually lacks node1 brief
    token=$(result node1 lock '{"name":"job","lease":"1a","value":"me"}' | jq .token)
    result node1 lock '{"name":"readers","lease":"1a","shared":true}'
    one put b/k 1
    one put b/k 2
    printf '\377\0' | one put c/k
    one put max/k 7
    one incr n/k 5
    one add s/k x $'two\nlines'
}

# All that a node shows of that data, without what depends on the node or the time.
contents() {
    local node=$1 key
    ctl --node "$node" list -o json
    ctl --node "$node" mode list
    for key in name z count large leased brief; do
        ctl --node "$node" history "$key" -o json | jq -c 'del(.uid, .user, .node)'
    done
    for key in c/k c/two s/k; do
        result "$node" get "{\"key\":\"$key\"}" | jq -c 'del(.context)'
    done
    result "$node" lease_list | jq -c '.leases[] | del(.remaining_ms)'
    result "$node" leader '{"name":"job"}'
    result "$node" get "{\"key\":\"leased\",\"revision\":$(revision_of "$node" leased)}"
}

# The revision of the first version of a key.
revision_of() {
    ctl --node "$1" history "$2" -o json | jq -s '.[0].revision'
}

has_conflict() {
    [ "$(result "$1" get '{"key":"c/two"}' | jq .conflict)" = true ]
}

@test "one node: the restored node shows the same, and goes on" {
    start_old node1 --bootstrap
    fill_all_modes
    fill node1 12000
    contents node1 >before
    expect 0 one backup backup
    [[ $stderr == *'a resolver hides in "max/k"'*'lease of a --ttl key'* ]]
    [ "${#stderr_lines[@]}" = 2 ]
    ctl backup verify backup
    kill_node node1
    restore
    contents new | diff before -
    ctl --node new get large --output raw | cmp - large.bin
    [ "$(ctl --node new incr n/k)" = 6 ]
    ctl --node new put fenced v --fence "$token"
    result new lease_grant '{"lease":"2b","ttl_ms":600000}'
    expect 4 ctl --node new call lock '{"name":"job","lease":"2b","no_wait":true}'
    ctl --node new call lock '{"name":"readers","lease":"2b","shared":true,"no_wait":true}'
    ctl --node new lease revoke 1a
    lacks new leased
    [ "$(result new lock '{"name":"job","lease":"2b"}' | jq .token)" -gt "$token" ]
}

@test "three nodes: a follower's backup has siblings and counters, and new nodes join" {
    start_old_cluster
    fill_all_modes
    ctl --node node3 incr n/k 10 --acks all
    one fault isolate
    one put c/two left
    ctl --node node2 put c/two right
    one fault heal
    eventually have_one_state node1 node2 node3
    local follower
    follower=$(other_than "$(leader node2)")
    eventually has_conflict "$follower"
    contents "$follower" >before
    ctl --node "$follower" backup - >piped
    mv piped backup
    for node in node1 node2 node3; do
        kill_node "$node"
    done
    restore
    for node in new2 new3; do
        start_node "$node" --join "$(invite new)"
    done
    wait_for new3 members=3
    eventually have_one_state new new2 new3
    contents new3 | diff before -
    [ "$(ctl --node new2 incr n/k)" = 16 ]
}

# Changes the first and the last key together, without end.
transfer() {
    while one txn 'if exists a then incr a; incr z end' >/dev/null; do :; done
}

has_counted() {
    [ "$(one get a)" -gt 3 ]
}

@test "a backup is of one revision while clients write and history is compacted" {
    start_old node1 --bootstrap --history-events 2000
    one mode set key03 causal
    fill node1 15000
    one put a 0
    one put z 0
    background transfer
    eventually has_counted
    one backup backup
    restore
    [ "$(ctl --node new get a)" -gt 3 ]
    [ "$(ctl --node new get a)" = "$(ctl --node new get z)" ]
    [ "$(ctl --node new list key --keys | wc -l)" = 15000 ]
}

@test "clusters in broadcast and in causal mode keep their mode and their keys" {
    for mode in broadcast causal; do
        data_dir=$dir/$mode-old start_old node1 --bootstrap
        one put k 1
        one put k 2
        one list -o json >before
        one backup backup
        kill_node node1
        data_dir=$dir/$mode-new restore
        ctl --node new list -o json | diff before -
        [ "$(of new status 'modes[0].mode')" = "$mode" ]
        kill_node new
    done
}

has_waiter() {
    [ "$(result node1 leader '{"name":"job"}' | jq .waiting)" = 1 ]
}

has_snapshot() {
    [ "$(of node1 status snapshot_index)" -gt 1000 ]
}

@test "a lock that only a snapshot names is kept, and what is not kept is named" {
    bin=$old start_node node1 --bootstrap --snapshot-every 100 --segment-size 64K
    result node1 lease_grant '{"lease":"1a","ttl_ms":600000}'
    result node1 lease_grant '{"lease":"2b","ttl_ms":600000}'
    result node1 lock '{"name":"job","lease":"1a","value":"me"}'
    background one call lock '{"name":"job","lease":"2b"}'
    eventually has_waiter
    one incr runs --once monday
    fill node1 8000
    eventually has_snapshot
    expect 0 one backup backup --no-history
    [[ $stderr == *'waiters and additional holders'*'"job"'*'1 idempotency keys of --once'* ]]
    restore
    [ "$(ctl --node new leader job)" = me ]
    [ "$(ctl --node new history runs)" = '' ]
}

is_down() {
    [ "$(of "$1" status "peers[] | select(.name == \"$2\") | .state")" = down ]
}

@test "a member that is down is named if it may have the only copy of a write" {
    start_old_cluster
    kill_node node3
    eventually is_down node1 node3
    expect 0 one backup backup
    [ "$stderr" = '' ]
    one mode set c/ causal
    expect 0 one backup backup
    [[ $stderr == *'only on node3 (down); start all members, run distdbctl sync'* ]]
}

@test "a lock that its holder has also requested as shared stays exclusive" {
    start_old node1 --bootstrap
    result node1 lease_grant '{"lease":"1a","ttl_ms":600000}'
    result node1 lease_grant '{"lease":"2b","ttl_ms":600000}'
    result node1 lock '{"name":"x","lease":"1a"}'
    result node1 lock '{"name":"x","lease":"1a","shared":true}'
    expect 0 one backup backup --lock typo
    [[ $stderr == *'kept as exclusive'*'"x"'*'are not held'*'"typo"'* ]]
    restore
    expect 4 ctl --node new call lock '{"name":"x","lease":"2b","shared":true,"no_wait":true}'
}

@test "--read stale copies a node without a majority, and names the leases that it can't list" {
    start_old_cluster
    fill_all_modes
    one backup backup --read stale
    restore
    [ "$(ctl --node new leader job)" = me ]
    kill_node new
    kill_node node2
    kill_node node3
    expect 0 one backup backup --read stale --timeout 2s
    [[ $stderr == *'no majority'*'2 leases and 2 lock holders'*'never expire: "leased", "ttl"'* ]]
    data_dir=$dir/stale restore
    [ "$(ctl --node new get leased)" = new ]
    [ "$(ctl --node new history name -o json | wc -l)" = 2 ]
    [ "$(ctl --node new get n/k)" = 5 ]
}

@test "released locks and previous values at the compaction revision are named only if they exist" {
    start_old node1 --bootstrap
    result node1 lease_grant '{"lease":"1a","ttl_ms":600000}'
    result node1 lock '{"name":"x","lease":"1a"}'
    one put p before
    one put p after
    expect 0 one backup backup
    [ "$stderr" = '' ]
    result node1 unlock '{"name":"x","lease":"1a"}'
    expect 0 one backup backup
    [[ $stderr == *'tokens of released locks'* ]]
    result node1 compact '{"revision":3}'
    expect 0 one backup backup
    [[ $stderr == *'--previous shows at revision 3 for "p"'* ]]
}

@test "the history of a prefix that has left raft mode in a causal cluster is named" {
    mode=causal start_old node1 --bootstrap
    one mode set r/ raft
    one put r/k 1
    one delete r/k
    expect 0 one backup backup
    [ "$stderr" = '' ]
    one mode set r/ causal
    expect 0 one backup backup
    [[ $stderr == *'have left raft mode, up to 2 changes'* ]]
}

@test "today's daemon refuses the directory with the steps, and the old one still opens it" {
    start_old node1 --bootstrap
    one put name alice
    one backup backup
    kill_node node1
    cp -a data-node1 copy
    for flags in '' --bootstrap '--restore backup' --check-config; do
        # shellcheck disable=SC2086  # They are several words.
        refused --node node1 --listen 127.0.0.1:0 --data-dir data-node1 $flags
        [[ $stderr == *'format 2'*'all other nodes'*'distdbctl sync'*'distdbctl backup FILE'* ]]
        [[ $stderr == *'--restore FILE'*'member invite'* ]]
    done
    diff -r data-node1 copy
    start_old node1
    eventually holds node1 name alice
}
