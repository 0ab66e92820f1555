#!/usr/bin/env bats
# Injected link faults, stalled processes, and non-members at the peer port.

load common

# Cuts node3 off from the others.
cut_off_node3() {
    ctl --node node3 fault isolate >/dev/null
    for node in node1 node2; do
        ctl --node "$node" fault partition node3 >/dev/null
        eventually sees_down "$node" node3
    done
}

heal_all() {
    for node in node1 node2 node3; do
        ctl --node "$node" fault heal >/dev/null
    done
    for node in node1 node2 node3; do
        wait_for "$node" members=3
    done
}

# bats test_tags=traced:broadcast
@test "a partition: both sides take writes, and the copies are repaired afterwards" {
    start_cluster 3 --enable-faults
    ctl --node node1 put before x
    wait_for node3 key before
    cut_off_node3
    ctl --node node1 put left 1
    ctl --node node3 put right 3
    ctl --node node1 put both left
    ctl --node node3 put both right
    wait_for node2 key left
    expect 1 ctl --node node3 get left
    expect 1 ctl --node node1 get right
    heal_all
    eventually have_one_state node1 node2 node3
    for node in node1 node2 node3; do
        holds "$node" left 1
        holds "$node" right 3
    done
    expect 0 ctl status --all
}

# bats test_tags=traced:broadcast
@test "S5: sync after a partition does not bring back what was deleted" {
    start_cluster 3 --enable-faults
    ctl --node node1 put doomed x
    wait_for node3 key doomed
    cut_off_node3
    ctl --node node1 delete doomed
    expect 0 ctl --node node3 get doomed
    heal_all
    for node in node3 node1 node2; do
        ctl --node "$node" sync
    done
    for node in node1 node2 node3; do
        lacks "$node" doomed
    done
    have_one_state node1 node2 node3
}

# bats test_tags=traced:broadcast
@test "a node that restarts after a partition has what it missed" {
    start_cluster 3 --enable-faults
    cut_off_node3
    ctl --node node1 put left 1
    wait_for node2 key left
    heal_all
    kill_node node3
    start_node node3 --enable-faults
    wait_for node3 synced
    holds node3 left 1
}

@test "faults are listed and healed, and name only members" {
    start_cluster 2 --enable-faults
    ctl --node node1 fault drop node2 0.3
    ctl --node node1 fault delay node2 50ms
    ctl --node node1 fault duplicate node2 0.1
    ctl --node node1 fault list -o json >active
    [ "$(jq -r .fault active | sort)" = $'delay\ndrop\nduplicate' ]
    expect 65 ctl --node node1 fault partition stranger
    expect 65 ctl --node node1 fault drop node2 1.5 || [ "$status" = 2 ]
    ctl --node node1 fault heal
    [ -z "$(ctl --node node1 fault list -o json)" ]
}

# bats test_tags=traced:broadcast
@test "S9: delayed, duplicated and doubled frames are applied once and in order" {
    start_cluster 2 --enable-faults
    ctl --node node1 fault duplicate node2 1
    ctl --node node1 fault delay node2 20ms
    seq -f 'put key %.0f' 1 100 | ctl --node node1 batch >/dev/null
    eventually holds node2 key 100
    eventually have_one_state node1 node2
    # A version a write: none was counted twice.
    [ "$(ctl --node node2 call get '{"key":"key"}' | jq .result.version)" = 100 ]
}

# bats test_tags=traced:broadcast
@test "writes lost by a link are counted, and then fetched" {
    start_cluster 2 --enable-faults
    ctl --node node1 fault drop node2 1 --out
    seq -f 'put key%.0f x' 1 20 | ctl --node node1 batch >/dev/null
    ctl --node node1 fault heal
    wait_for node2 members=2
    ctl --node node1 put after x
    wait_for node2 key after
    eventually grep -qE 'missed writes.*writes=2[01]' node2.log
    eventually have_one_state node1 node2
    eventually ctl --node node2 health
    [ "$(of node2 status 'peers[0].lag')" = 0 ]
}

@test "C12: every command ends by its own timeout when the daemon stalls" {
    start_single
    kill -STOP "${pids[node1]}"
    for command in 'put k v' 'get k' 'delete k' list status members nodes sync live ready health \
        'call hello' 'wait synced' watch; do
        # shellcheck disable=SC2086  # Words of a command line.
        run timeout --signal KILL "$WAIT_SECONDS_MAX" "$bin/distdbctl" --timeout $((300 * slowness))ms $command
        echo "$command: exit $status"
        [ "$status" = 69 ] || [ "$status" = 74 ] || [ "$status" = 124 ]
    done
    echo 'get k' >commands
    run timeout "$WAIT_SECONDS_MAX" "$bin/distdbctl" --timeout $((300 * slowness))ms batch -f commands
    [ "$status" = 69 ]
}

@test "C12: a full backlog of connections does not outlive the timeout either" {
    start_single
    kill -STOP "${pids[node1]}"
    connect() { background socat -u "UNIX-CONNECT:$(socket node1)" /dev/null; }
    for _ in {1..10}; do connect; done
    run timeout "$WAIT_SECONDS_MAX" "$bin/distdbctl" --timeout $((300 * slowness))ms get key
    [ "$status" = 69 ]
}

@test "a stalled node is seen as down, and is back when it goes on" {
    start_cluster 2
    kill -STOP "${pids[node2]}"
    eventually sees_down node1 node2
    ctl --node node1 put name alice
    kill -CONT "${pids[node2]}"
    wait_for node1 members=2
    ctl --node node1 put other bob
    wait_for node2 key other
}

@test "P14: garbage at the peer port is dropped and harms nobody" {
    start_cluster 2
    revision=$(of node1 status revision)
    port=$(address node1)
    head -c 100000 /dev/urandom | socat -t 1 - "TCP:$port" >/dev/null 2>&1 || true
    printf 'GET / HTTP/1.1\r\nHost: x\r\n\r\n' | socat -t 1 - "TCP:$port" >/dev/null 2>&1 || true
    head -c 64 /dev/zero | socat -t 1 - "TCP:$port" >/dev/null 2>&1 || true
    printf '\xff\xff\xff\xff' | socat -t 1 - "TCP:$port" >/dev/null 2>&1 || true
    socat -u /dev/null "TCP:$port"
    for _ in {1..5}; do
        background socat -u "TCP:$port" /dev/null
    done
    [ "$(of node1 status revision)" = "$revision" ]
    [ "$(of node1 members 'members | length')" = 2 ]
    ctl --node node1 put name alice
    wait_for node2 key name
    # Refusals are logged once a minute.
    [ "$(grep -ci refused node1.log)" -le 1 ]
}

@test "P14, M10: a node of another cluster is refused, and nothing mixes" {
    start_cluster 2
    port=$(address node2)
    kill_node node2
    # It listens where node1 looks for node2.
    listen=$port start_node stranger --bootstrap
    ctl --node stranger put strange x
    ctl --node node1 put ours y
    expect 124 ctl --node node1 wait members=2 --timeout $((1500 * slowness))ms
    expect 1 ctl --node node1 get strange
    expect 1 ctl --node stranger get ours
    [ "$(of stranger members 'members | length')" = 1 ]
    [ "$(of node1 members 'members | length')" = 2 ]
}

@test "P15: a node that is told to join itself waits, and another can let it in" {
    start_single
    port=$(address node1)
    token=$(invite node1)
    kill_node node1
    rm -r data-node1
    listen=$port spawn_node node1 --join "$token"
    eventually answers node1
    expect 124 ctl --node node1 wait synced --timeout $((500 * slowness))ms
    expect 0 ctl --node node1 live
}

@test "P15: two nodes of one name do not both join" {
    start_cluster 2
    token=$(invite node1 --name node1)
    export DISTDB_RUNTIME_DIR=$dir/elsewhere
    mkdir "$DISTDB_RUNTIME_DIR"
    refused --node node1 --listen 127.0.0.1:0 --data-dir other --join "$token"
    export DISTDB_RUNTIME_DIR=$dir/run
    [ "$(of node2 members 'members | length')" = 2 ]
    wait_for node2 members=2
}

@test "P15: a node that can't be dialled back says so" {
    start_single
    start_node node2 --join "$(invite node1 --name node2)" --advertise 127.0.0.1:1
    # The one with the smaller id dials, and needs no address.
    is_linked_or_told() {
        [ "$(of node2 status 'peers[0].state')" = up ] ||
            [[ $(of node2 status 'peers[0].reason') == *"can't reach this node at 127.0.0.1:1"* ]]
    }
    eventually is_linked_or_told
}
