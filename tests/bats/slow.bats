#!/usr/bin/env bats
# Disks that are slow or hang, and how the nodes report them.

load common

mode=raft

# Succeeds if a node's explanation has a line like this.
explains() {
    ctl --node "$1" explain >explained || true
    grep -qE "$2" explained
}

@test "a follower's hung disk delays neither its reads nor its writes, and all name it" {
    start_cluster 3 --enable-faults --election-timeout 10s
    eventually has_voters node1 3
    ctl --node node3 fault disk 60s
    ctl --node node3 put a 1
    expect 0 ctl --node node3 get a
    [ "$output" = 1 ]
    eventually explains node3 'slow disk +a sync on node3 takes [0-9]+ ms'
    eventually explains node2 'slow disk +a sync on node3 takes [0-9]+ ms'
    ctl --node node1 metrics | grep -E '^distdb_delay_seconds\{part="disk",peer="node3"\} [0-9.]*[1-9]'
    ctl --node node1 top -d 100ms | grep '^! slow disk: a sync on node3'
}

@test "a hung disk fails explain on its node, and health on the others" {
    start_cluster 3 --enable-faults --election-timeout 10s
    ctl --node node3 fault disk 60s
    ctl --node node1 put a 1
    eventually explains node3 '^reads and writes may fail: node3 has been waiting for its disk'
    expect 7 ctl --node node3 explain
    refute ctl --node node3 ready
    ctl --node node3 metrics | grep -x 'distdb_ready 0'
    is_reported() { [[ $(ctl --node node2 health) == 'node3 has been waiting for its disk'* ]]; }
    eventually is_reported
    expect 7 ctl --node node2 health
    expect 0 ctl --node node2 ready
    expect 0 ctl --node node2 explain
}

@test "a disk that is only slow fails neither explain nor health" {
    start_cluster 3 --enable-faults --election-timeout 10s
    ctl --node node3 fault disk 700ms
    has_slow_sync() { ctl --node node1 put a 1 && explains node2 'a sync on node3 takes'; }
    eventually has_slow_sync
    expect 0 ctl --node node2 health
    expect 0 ctl --node node3 explain
}

@test "a leader whose disk hangs goes on confirming writes, and hands over" {
    start_cluster 3 --enable-faults
    eventually has_voters node1 3
    old=$(leader node1)
    ctl --node "$old" fault disk 60s
    ctl --node "$old" put a 1
    eventually grep -q 'much slower than those of other voters' "$old.log"
    has_other_leader() { new=$(leader "$old") && [[ -n $new && $new != "$old" ]]; }
    eventually has_other_leader
    ctl --node "$old" put b 2
}

@test "a leader whose disk has just hung can be removed" {
    start_cluster 3 --enable-faults --election-timeout 10s
    eventually has_voters node1 3
    ctl --node node1 fault disk 60s
    ctl --node node1 put a 1
    expect 0 ctl --node node2 --timeout $((20 * slowness))s member remove node1
    eventually has_voters node2 2
}

@test "a slow link is named at both ends" {
    start_cluster 2 --enable-faults --election-timeout 10s
    ctl --node node1 fault delay node2 300ms --out
    eventually explains node1 'slow link +a round trip between node1 and node2 takes [0-9]{3,} ms'
    eventually explains node2 'slow link +a round trip between node2 and node1'
    ctl --node node1 metrics | grep -E '^distdb_delay_seconds\{part="link",peer="node2"\} [0-9.]*[1-9]'
    ctl --node node1 top -d 100ms | grep '^! slow link: a round trip between node1 and node2'
}

@test "a saturated link is named at both ends" {
    start_cluster 3 --enable-faults --election-timeout 10s
    ctl --node node1 fault rate node3 20K
    head -c 1000000 /dev/zero | tr '\0' v | ctl --node node1 put long
    eventually explains node1 'slow link +the link from node1 to node3 has been saturated for'
    eventually explains node3 'slow link +the link from node1 to node3 has been saturated for'
    [ "$(ctl --node node1 top -d 100ms | grep -c '^! slow link: the link from')" = 1 ]
    ctl --node node1 fault heal
    eventually refute explains node1 saturated
    eventually refute explains node3 saturated
}

@test "a follower that was put back to an older copy raises an alarm, and catches up" {
    start_cluster 3 --election-timeout 10s
    eventually has_voters node1 3
    kill_node node3
    cp -a data-node3 image
    start_node node3 --election-timeout 10s
    ctl --node node3 put a 1
    has_all() { ctl --node node1 metrics | grep -qx 'distdb_peer_lag_writes{peer="node3"} 0'; }
    eventually has_all
    kill_node node3
    rm -r data-node3
    mv image data-node3
    spawn_node node3 --election-timeout 10s --moved
    eventually explains node1 'lost entries +node3 has lost entries'
    ctl --node node1 metrics | grep -x 'distdb_peer_lost_entries{peer="node3"} 1'
    eventually ctl --node node3 get a
}

@test "a write that waits for the disk is not confirmed after the files are gone" {
    start_single --enable-faults
    ctl fault disk $((2 * slowness))s
    background ctl put first 1
    is_syncing() { ctl metrics | grep -qE '^distdb_delay_seconds.*running_sync.. [0-9.]*[1-9]'; }
    eventually is_syncing
    rm -r data-node1
    # The listing that finds the loss comes before this write's sync at the latest.
    refute ctl --timeout $((5 * slowness))s put second 2
    eventually grep -q 'refuses writes' node1.log
}

@test "a lock whose keep-alives take longer than a third of its TTL does not hang" {
    start_single --enable-faults
    ctl fault disk 700ms
    # Either the command is not started, or the lease is lost while it runs.
    expect 6 timeout $((60 * slowness)) "$bin/distdbctl" --timeout $((3 * slowness))s lock name --ttl 2s -- tail -f /dev/null
}

@test "a write that waits for a thin link ends at its timeout" {
    start_cluster 2 --enable-faults --election-timeout 10s
    eventually has_voters node1 2
    head -c 500000 /dev/zero | tr '\0' v >value
    ctl --node node2 fault rate node1 10K
    # The node times these out itself. A client that gives up may not have sent its request.
    printf '{"op":"put","key":"%s","value":"%s","timeout_ms":200}\n' a "$(<value)" b "$(<value)" |
        say node2 >answers
    [ "$(grep -c '"code":"timeout"' answers)" = 2 ]
    ctl --node node2 call put "{\"key\":\"late\",\"value\":\"$(head -c 70000 value)\",\"timeout_ms\":300}" >answer || true
    jq -e '.error | .code == "timeout" and .applied == "no"' answer
    ctl --node node2 live
}

@test "steady short writes do not keep a long one from a thin link" {
    start_cluster 2 --enable-faults --election-timeout 10s
    eventually has_voters node1 2
    ctl --node node2 fault rate node1 500K
    background "$bin/distdbctl" --node node2 bench --clients 64 --value-size 3500 --duration $((60 * slowness))s
    has_writes() { [ -n "$(ctl --node node1 list --limit 1)" ]; }
    eventually has_writes
    ctl --node node2 --timeout $((20 * slowness))s put long "$(printf 'v%.0s' {1..5000})"
}

@test "a node joins a member with a slow disk without a warning" {
    start_single --enable-faults
    token=$(invite node1)
    ctl fault disk 2100ms
    spawn_node node2 --join "$token"
    eventually grep -q 'a node has joined' node1.log
    refute grep -E "can't join|refused a connection" node1.log node2.log
}

@test "a watch with --host reconnects when the other machine is gone without a word" {
    start_single
    mkdir bin
    printf '%s\n' '#!/bin/sh' 'echo $$ >>logins' 'exec sh -c "exec $4"' >bin/ssh
    chmod +x bin/ssh
    ctl put k before
    PATH=$PWD/bin:$bin:$PATH background distdbctl --node node1 -H web1 watch k --initial >seen
    eventually grep -q before seen
    kill -STOP "$(head -n 1 logins)"
    ctl put k after
    eventually grep -q after seen
    [ "$(wc -l <logins)" = 2 ]
}

@test "members meet although each look-up of their names waits for a silent name server" {
    unshare --mount true 2>/dev/null || skip "only root can replace /etc/resolv.conf"
    mkdir named
    cat >named/distdbd <<END
#!/bin/sh
exec unshare --mount sh -c 'for file in hosts resolv.conf nsswitch.conf; do
    mount --bind "$PWD/\$file" "/etc/\$file" || exit; done; exec "\$@"' - "$bin/distdbd" "\$@"
END
    chmod +x named/distdbd
    ln -s "$bin/distdbctl" named
    local bin=$PWD/named mode=raft net=127.$((RANDOM % 200 + 1)).$((RANDOM % 200))
    printf '%s\n' "$net.1 one.test" "$net.2 two.test" >hosts
    # The file answers only after the server's silence, which is longer than a handshake may take.
    printf '%s\n' "nameserver $net.53" 'search .' 'options timeout:3 attempts:1' >resolv.conf
    echo 'hosts: dns files' >nsswitch.conf
    background socat -u "UDP4-RECV:53,bind=$net.53" CREATE:questions
    eventually test -e questions
    listen=$net.1:7101 start_single --advertise one.test:7101
    listen=$net.2:7101 start_node node2 --join "$(invite node1)" --advertise two.test:7101
    eventually grep -q 'a node has joined' node1.log
    eventually has_voters node1 2
    ctl --node node2 put k v
    grep -a one questions >/dev/null
    grep -a two questions >/dev/null
}
