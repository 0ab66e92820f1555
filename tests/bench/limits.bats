#!/usr/bin/env bats
# Measures the times that distdb promises, and fails if one is exceeded. They hold for optimized
# binaries on an idle machine, so `make bench-limits` runs these one at a time. `make test` checks
# the outcomes of the same situations.

load ../bats/common
load ../bats/agents
load ../bats/jobs
load ../bats/causal
load ../bats/locks
load ../bats/etcd
load ../bats/large_changes

# Runs a command, prints its time, and fails if that is more than so many milliseconds.
within() {
    local limit=$1 began took
    shift
    began=$(now_ms)
    "$@"
    took=$(($(now_ms) - began))
    printf '# %5d of %5d ms: %s\n' "$took" "$limit" "$*" >&3
    [ "$took" -le "$limit" ]
}

terminate() {
    kill "-${2:-TERM}" "${pids[$1]}"
    reap "$1"
    [ "$status" = 0 ]
}

start_synced() {
    start_node "$1" "${join[@]}"
    wait_for "$1" synced
}

store_keys() {
    ctl bench --keep --op get --keys "$1" --value-size 256 --clients 64 --duration 1ms
}

@test "broadcast: a new node gets 100,000 keys while writes go on" {
    mode=broadcast
    start_cluster 3
    store_keys 100000
    background ctl --node node1,node2 bench --op put --clients 2 --duration 1m
    join=(--join "$(invite node1)")
    within 2000 start_synced node4
    [ "$(of node4 status keys)" -ge 100000 ]
}

@test "broadcast: a killed node is back with 10,000 keys" {
    mode=broadcast
    start_cluster 3
    store_keys 10000
    kill_node node2
    within 1000 start_synced node2
    [ "$(of node2 status keys)" -ge 10000 ]
}

@test "causal: a write ends at its deadline, and all nodes agree soon after a heal" {
    mode=causal
    start_cluster 3 --enable-faults
    cut_off node3
    within 2500 expect 74 ctl call put '{"key":"k","value":"v","acks":"all","timeout_ms":2000}'
    for node in node1 node2 node3; do fill $node 100; done
    refute have_one_state node1 node3
    heal node3
    within 2000 eventually have_one_state node1 node2 node3
}

@test "C12: commands end at their timeout when the daemon stalls" {
    start_single
    kill -STOP "${pids[node1]}"
    for command in 'put k v' 'get k' 'delete k' list status members nodes sync live ready health \
        'call hello' 'wait synced' watch; do
        # shellcheck disable=SC2086  # Words of a command line.
        within 800 refute ctl --timeout 300ms $command
    done
}

@test "requests end at their timeout without a majority" {
    start_cluster 3 --enable-faults
    cut_off node1
    for node in node1 node2; do
        within 1000 refute ctl --node $node call put '{"key":"k","value":"v","timeout_ms":500}'
        within 1000 refute ctl --node $node --timeout 500ms put k v
        within 1000 expect 69 ctl --node $node --timeout 500ms get k
        cut_off node2
    done
}

@test "O4: a leader under load stops, and the others serve" {
    start_cluster 3 --election-timeout 10s
    background ctl --node node1,node2,node3 bench --op put --clients 6 --duration 1m
    wait_for node1 'revision>=100'
    within 5000 terminate node1
    within 1000 ctl --node node2 put k v
    within 5000 terminate node2 INT
}

@test "O4: a daemon stops although its clients read nothing and ignore GOAWAY" {
    start_single
    start_gateway
    head -c 900000 /dev/zero | ctl put big
    mkfifo unread
    exec 5<>unread 6<>"/dev/tcp/127.0.0.1/$port"
    printf 'PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0' >&6
    seq -f '{"id":%.0f,"op":"get","key":"big"}' 200 >lines
    background socat 'OPEN:lines!!OPEN:unread' "UNIX-CONNECT:$(socket node1)"
    read -rn 1 <&5
    within 5000 terminate node1
}

@test "T1: a lease ends on time after a change of the leader" {
    start_cluster 3
    ctl put leased v --ttl 4s
    eventually has_passed "$(now_ms)" 2000
    kill_node node1
    ctl --node node2 put other v
    within 3000 eventually lacks node2 leased
}

@test "T8: the command of a killed lock ends at once" {
    start_single
    background "$bin/distdbctl" lock l --ttl 2s -- sh -c 'echo $$ >pid; exec tail -f /dev/null'
    eventually test -s pid
    kill -KILL "$helper"
    within 1000 eventually is_dead "$(<pid)"
}

@test "a lock at a silent node kills its command within the TTL" {
    start_single
    background "$bin/distdbctl" lock l --ttl 2s -- sh -c 'trap "" TERM; touch up; tail -f /dev/null'
    eventually test -e up
    kill -STOP "${pids[node1]}"
    within 2100 end_of "$helper"
    [ "$code" = 6 ]
}

@test "a change of 10,000 keys causes no election at the default timeout" {
    start_cluster 3
    change_many_keys
}
