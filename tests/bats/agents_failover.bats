#!/usr/bin/env bats
# An agent's clients outlast its member.

load common
load locks
load jobs
load agents

start_nodes() {
    start_cluster 3 --enable-faults --fsync never
    ctl --node node1 access allow role:web read,write,lock
    start_agent web1 --join "$(invite node1 --agent web)"
    export DISTDB_NODE=web1
    used=$(member_of web1)
    other=$(other_than "$used")
}

start_clients() {
    ctl put k 1
    lock holder l --ttl $((20 * slowness))s
    eventually holds_lock holder
    lock waiter l --ttl $((20 * slowness))s
    eventually wait_behind l 1
    job register web a --ttl $((20 * slowness))s -- sh -c "'$bin/distdbctl' wait key last"
    eventually holds web1 services/web/web1 a
    job wait key last
    job watch k --from 1 --count 3 >seen
    eventually test -s seen
}

# They have missed nothing, not even a write at this member.
clients_go_on() {
    eventually ctl --node "$1" put k 2 --once second
    ctl put k 3
    [ "$(ctl history services/web/web1 | wc -l)" = 1 ]
    ctl put last v
    refute holds_lock waiter
    touch go-holder go-waiter
    for pid in "${helpers[@]}"; do
        wait "$pid" || { cat said && false; }
    done
    [ "$(cut -f 3 seen | xargs)" = '1 2 3' ]
    nobody_met
}

stop_node() {
    kill "${pids[$1]}"
    reap "$1"
}

outlast() {
    start_clients
    "$@"
    clients_go_on "$other"
    [ "$(member_of web1)" != "$used" ]
}

@test "locks, registrations, waits and watches outlast a member that is killed" { outlast kill_node "$used"; }
@test "one that stops" { outlast stop_node "$used"; }
@test "one that hangs" { outlast kill -STOP "${pids[$used]}"; }
@test "one that is cut off from the others" { outlast ctl --node "$used" fault isolate; }

@test "it follows when all members are replaced, and finds the new one after a restart" {
    start_clients
    start_node node4 --join "$(invite node1)"
    wait_for node4 members=4
    for node in node1 node2 node3; do
        eventually ctl --node node4 member remove $node
        reap $node
    done
    clients_go_on node4
    eventually refute grep -q 'node[123]' data-web1/agent.json
    kill_node web1
    start_agent web1
    holds web1 k 3
}

@test "it recognizes members whose keys were all rotated while it was away" {
    kill_node web1
    ctl --node node1 member rotate-key --all
    cp data-web1/agent.json saved
    jq -c '.secret[0] |= (. + 1) % 256' saved >data-web1/agent.json
    spawn_agent web1
    eventually grep -q "can't prove" web1.log
    kill_node web1
    cp saved data-web1/agent.json
    start_agent web1
    ctl put k v
}

@test "a write whose answer is lost counts once in raft mode, and is not repeated in causal mode" {
    ctl --node "$other" mode set c/ causal --resolver counter
    ctl --node "$other" member transfer "$other"
    ctl incr c/n --acks all
    ctl --node "$used" fault delay "$other" $((900 * slowness))ms --in
    job incr n
    job incr c/n --acks all
    eventually holds "$other" n 1
    eventually holds "$other" c/n 2
    kill_node "$used"
    wait "${helpers[0]}"
    end_of "${helpers[1]}"
    # On a slow machine, the answer may have been faster.
    [ "$code" = 0 ] || grep 'may have been' said
    holds web1 n 1
    eventually holds web1 c/n 2
}

@test "without a majority it keeps its member, and a revocation reaches it past a stale one" {
    ctl put k v
    eventually holds "$used" k v
    for node in node1 node2 node3; do ctl --node $node fault isolate; done
    eventually refute ctl ready
    [ "$(ctl get k --read stale)" = v ]
    kill -STOP "${pids[web1]}"
    for node in "$other" "$(other_than "$used" "$other")"; do ctl --node "$node" fault heal; done
    ctl --node "$other" member revoke web1
    kill -CONT "${pids[web1]}"
    eventually grep -q 'was revoked' web1.log
    expect 77 ctl get k --read stale
}

@test "waiting agents don't count against the 32 handshakes that members have at one address" {
    [ "$(ulimit -Hn)" -ge 12288 ] || skip 'it needs more file descriptors'
    token=$(invite node1 --agent web --uses 64)
    kill_node node2
    kill_node node3
    eventually refute ctl --node node1 ready
    descriptors() { find "/proc/${pids[node1]}/fd" | wc -l; }
    before=$(descriptors)
    for i in {1..64}; do spawn_agent "new$i" --join "$token"; done
    are_waiting() { [ "$(descriptors)" -gt $((before + 35)) ]; }
    eventually are_waiting
}

@test "it outlasts a recovery, and finds a member that has moved with --join" {
    ctl put k v
    eventually holds node1 k v
    port=$(address node1)
    for node in node1 node2 node3; do kill_node $node; done
    "$bin/distdbd" recover --node node1 --data-dir data-node1 --apply --force
    listen=$port start_node node1
    eventually holds web1 k v
    kill_node web1
    kill_node node1
    listen=127.0.0.2:0 start_node node1
    start_agent web1 --join "$(address node1)"
    holds web1 k v
}
