#!/usr/bin/env bats
# Members that leave, and zones.

load common
load etcd
load voters

# One test starts 260 daemons.
export BATS_TEST_TIMEOUT=$((600 * slowness))

is_led_from() {
    [[ $(leader "$DISTDB_NODE") == "$1"? ]]
}

# changes true|false ARGUMENTS...
changes() {
    expect 0 ctl -o json member "${@:2}"
    [[ $output == *"\"changed\":$1"* ]]
}

@test "three machines are replaced with no command but start and stop" {
    start_cluster 3
    for old in 1 2 3; do
        join_at node3 node$((old + 3))
        stop node$old
        eventually voters_are node4 "node$((old + 1)) node$((old + 2)) node$((old + 3))"
        ctl --node node4 incr count
    done
    holds node6 count 3
}

@test "with --seat-after, a voter that has stopped keeps its vote, and is never forgotten" {
    export DISTDB_SEAT_AFTER=10m
    start_cluster 3
    join_at node1 node4
    # Its removal shows that the time has passed.
    join_at node1 node5 --forget-after 8s --zone z
    eventually voters_are node1 'node1 node2 node3'
    eventually explains node1 ' in z'
    stop node3
    stop node5
    eventually has_members 4
    changes false prune
    voters_are node1 'node1 node2 node3'
    spawn_node node5
    eventually grep 'removed from its cluster' node5.log
    reap node5
    [ "$status" = 0 ]
}

@test "absent observers count until they are pruned" {
    start_cluster 3
    ctl mode set c/ causal
    for node in node{4..7}; do join_at node1 "$node"; done
    stop node{4..6}
    kill_node node7
    eventually answers_with 'node4?node5?node6?node7' ctl member prune --down-for 0 --dry-run
    expect 7 ctl health
    expect 7 ctl member rotate-key --all
    refute ctl --timeout $((1 * slowness))s put c/k v --acks majority
    changes false prune --down-for 1h
    changes false prune --down-for 0 --dry-run
    DISTDB_NODE=node2 changes true prune --down-for 0
    changes false prune --down-for 0
    eventually ctl health
    ctl put c/k v --acks all
}

@test "with --forget-after, more machines come and go than a cluster can have members" {
    export DISTDB_FORGET_AFTER=$((2 * slowness))s DISTDB_FSYNC=never DISTDB_SEGMENT_SIZE=1M
    start_cluster 3
    ctl mode set c/ causal
    token=$(invite node1 --uses 260)
    for round in {1..65}; do
        for node in m"$round"{a..d}; do spawn_node "$node" --join "$token"; done
        for node in m"$round"{a..d}; do
            eventually answers "$node"
            wait_for "$node" synced
        done
        kill_node "m${round}a"
        stop m"$round"{b..d}
        rm -r data-m*
    done
    eventually has_members 3
    eventually ctl health
    ctl member rotate-key --all
    ctl put c/k v --acks majority
}

@test "etcd's member list has no URLs of observers that have stopped or are long absent" {
    export DISTDB_SEAT_AFTER=10m
    urls_are() { [ "$(post cluster/member/list '{}' | grep -oP 'http://\K\w+(?=.test)' | sort | xargs)" = "$1" ]; }
    publish() { ctl --node "$1" call member_urls "{\"urls\":[\"http://$1.test:2379\"]}"; }
    start_cluster 3
    start_gateway
    publish node3
    for node in o{1..20} crashed; do
        join_at node1 "$node"
        publish "$node"
        [ "$node" = crashed ] || stop "$node"
    done
    eventually urls_are 'crashed node3'
    stop node3
    kill_node crashed
    eventually urls_are node3
    [ "$(post cluster/member/list '{}' | jq '.members | length')" = 24 ]
    start_node o1
    eventually urls_are 'node3 o1'
}

@test "nine machines in three zones survive one outage after another" {
    export DISTDB_SEAT_AFTER=$((2 * slowness))s
    start_zones {a,b,c}{1..3}
    eventually voters_are a1 'a? b? c?'
    eventually explains a1 'writes go on without any one zone'
    [ "$(ctl status | cut -f 25- | xargs)" = 'zone zone_voters a a=1, b=1, c=1' ]
    for outage in a:b1 b:c1 c:a1; do
        zone=${outage%:*} witness=${outage#*:}
        for node in "$zone"{1..3}; do kill_node "$node"; done
        ctl --node "$witness" incr count
        eventually voters_are "$witness" "[^$zone]? [^$zone]? [^$zone]?"
        eventually explains "$witness" 'would stop writes'
        for node in "$zone"{1..3}; do start_node "$node" --zone "$zone"; done
        eventually voters_are "$witness" 'a? b? c?'
    done
    holds c3 count 3
}

@test "a swap moves a vote, also the leader's, unless it would not last" {
    start_zones a1 b1 c1 a2 b2
    eventually voters_are a1 'a1 b1 c1'
    eventually answers_with '*"members":?"b1","b2"*' ctl status -o json
    expect 3 ctl member swap c1 a2
    [[ $stderr == *'too few voters'* ]]
    expect 1 ctl member swap a1 nobody
    for wrong in 'a1 b1' 'a2 b2' 'a2 a2'; do expect 65 ctl member swap "${wrong% *}" "${wrong#* }"; done
    changes false swap a1 a2 --dry-run
    voters_are a1 'a1 b1 c1'
    changes true swap a1 a2
    voters_are a1 'a2 b1 c1'
    changes false swap a1 a2
    kill_node b1
    changes true swap b1 b2
    voters_are a1 'a2 b2 c1'
    expect 3 ctl member swap b2 b1
}

@test "the leader moves to the preferred zone, and returns there" {
    refused --node x --listen 127.0.0.1:0 --data-dir x --bootstrap --zone 'a b'
    start_zones a1 a2 b1
    eventually explains a1 '2 in a, 1 in b; the loss of zone a would stop writes'
    eventually explains a1 'third zone'
    expect 1 ctl member leader-zone c
    changes true leader-zone b
    changes false leader-zone b
    eventually is_led_from b
    stop b1
    eventually is_led_from a
    # Another node moves into that zone, and the setting outlasts a restart.
    stop a1 a2
    start_node a1 --zone a
    start_node b1 --zone c
    eventually answers_with b ctl member leader-zone
    start_node a2 --zone b
    eventually answers_with a2 leader a1
    changes true leader-zone --clear
    changes false leader-zone --clear
}

@test "a transfer out of the preferred zone warns that it will not last" {
    start_zones a1 a2 b1
    expect 0 ctl member transfer a2
    [ -z "$stderr" ]
    ctl member leader-zone a
    expect 0 ctl member transfer a1
    [ -z "$stderr" ]
    expect 0 ctl member transfer b1
    [[ $output == b1 && $stderr == *'preferred zone a'*--clear* ]]
}
