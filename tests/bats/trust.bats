#!/usr/bin/env bats
# Admission to a cluster: invitations and keys.

load common

mode=raft

# A new node must end with exit code 78, and say this.
denied() {
    local name=$1 words=$2
    refused --node "$name" --listen 127.0.0.1:0 --data-dir "data-$name" "${@:3}"
    [[ $stderr == *"$words"* ]] || { echo "$stderr" && false; }
    [ ! -e "$(socket "$name")" ]
}

keys() {
    of "$1" members 'members[].key'
}

@test "a token is one word, lets one node in, and may stay in its settings" {
    start_single
    ctl member invite >token
    [ "$(wc -w <token)" = 1 ]
    start_node node2 --join-file token
    eventually has_voters node1 2
    [ "$(stat -c %a data-node2/key)" = 600 ]
    denied node3 'already used' --join "$(cat token)"
    eventually grep -q 'node3.*already used' node1.log node2.log
    refute grep -rqFf token data-* ./*.log
    kill_node node2
    start_node node2 --join-file token
    wait_for node1 members=2
}

@test "each wrong turn says what to do" {
    start_single --enable-faults
    denied node2 'member invite' --join "$(address node1)"
    [ ! -e data-node2 ]
    denied node2 ID.KEY@HOST:PORT --join "00000000000000ab.cut@$(address node1)"
    denied node2 "can't read" --join-file nowhere
    token=$(invite node1 --name node3)
    denied node2 mistyped --join "${token%?}"
    denied node2 'use --node node3' --join "$token"
    ctl fault clock 365d
    has_none() { [ -z "$(ctl member invitations -o json)" ]; }
    eventually has_none
    denied node3 "check the members' clocks" --join "$token"
    start_node node4 --join "$NOWHERE"
    eventually grep -q 'use --join TOKEN,HOST:PORT' node4.log
    # A clock that stays wrong does no harm.
    start_node node3 --join "$(invite node1)"
    wait_for node1 members=2
}

@test "a join that was cut off goes on with the same token" {
    start_single
    token=$(invite node1)
    start_node node2 --join "$token" --advertise 127.0.0.1:1
    eventually grep -q 'check --advertise' node2.log
    id=$(of node2 status id)
    kill_node node2
    start_node node2 --join "$token"
    wait_for node1 members=2
    [ "$(of node2 status id)" = "$id" ]
}

withdrawals_and_seats() {
    start_cluster 3 --snapshot-every 2
    token=$(invite node1 --name node4)
    is_listed() { ctl --node "$1" member invitations | grep -q node4; }
    eventually is_listed node3
    restart_cluster 3
    ctl --node node3 member withdraw "$token"
    for node in node1 node2 node3; do eventually refute is_listed $node; done
    denied node4 withdrawn --join "$token"
    expect 1 ctl --node node1 member withdraw 0123456789abcdef
    kill_node node3
    rm -r data-node3
    denied node3 'invite --name node3' --join "$(invite node1)"
    start_node node3 --join "$(invite node1 --name node3)"
    wait_for node3 members=3
}

@test "tokens are listed and withdrawn, and a seat needs its name: with a log" {
    withdrawals_and_seats
}

@test "tokens are listed and withdrawn, and a seat needs its name: without a log" {
    mode=broadcast withdrawals_and_seats
}

@test "keys rotate while the links stay, and an old key opens nothing" {
    start_cluster 3
    keys node1 >before
    cp -a data-node3 stolen
    expect 0 ctl --node node1 member rotate-key --all
    [ ${#lines[@]} = 3 ]
    are_new() { ! keys "$1" | grep -qFf before; }
    for node in node1 node2 node3; do eventually are_new $node; done
    refute grep -q 'connection lost' ./*.log
    restart_cluster 3
    kill_node node3
    : >node3.log
    data_dir=stolen start_node node3 --moved
    eventually grep -q "can't connect" node3.log
    expect 124 ctl --node node1 wait members=3 --timeout $((1 * slowness))s
}

@test "a rotation waits for a member that is down" {
    start_cluster 3
    kill_node node3
    eventually refute ctl --node node1 members
    keys node1 >before
    expect 0 ctl --node node1 member rotate-key node2
    [[ $stderr == *'node3 is down'* ]]
    new=${output#*$'\t'}
    expect 69 ctl --node node1 member rotate-key node3
    kill_node node2
    start_node node2
    keys node2 | diff - before
    start_node node3
    has_it() { keys node3 | grep -qF "$new"; }
    eventually has_it
}

@test "a rotation notices a member that has only just hung" {
    start_cluster 3
    kill -STOP "${pids[node3]}"
    expect 0 ctl --node node1 --timeout $((60 * slowness))s member rotate-key
    [[ $stderr == *'node3 is down'* ]]
}

@test "a rotation of all keys names a member that has only just hung" {
    start_cluster 3
    kill -STOP "${pids[node3]}"
    expect 7 ctl --node node1 --timeout $((60 * slowness))s member rotate-key --all
    [[ $stderr == *'node3 is down and keeps its old key'* ]]
}

@test "a node without its key does not start" {
    start_single
    kill_node node1
    rm data-node1/key
    expect 70 timeout "$WAIT_SECONDS_MAX" "$bin/distdbd" --node node1 --listen 127.0.0.1:0 --data-dir data-node1
    [[ $stderr == *'key is missing'* ]]
}

@test "a removed member can't speak for the cluster through an old token" {
    mode=broadcast
    start_cluster 3
    old=$(address node1)
    kill_node node1
    ctl --node node2 member remove node1
    # It can't be told of its removal now, and removes node2 in turn.
    ctl --node node2 member rotate-key --all
    listen=$old start_node node1
    ctl --node node1 member remove node2
    kill_node node3
    eventually grep -q 'Seed.*unknown key' node2.log
    ctl --node node2 put k v
}

@test "a voter that has missed joins is introduced to the new members without a majority" {
    start_cluster 3
    ctl --node node1 member seats 5
    kill_node node3
    for name in node4 node5; do start_node $name --join "$(invite node1)"; done
    for name in node4 node5; do eventually has_voters $name 5; done
    kill_node node1
    kill_node node2
    start_node node3 --join "$(of node4 members 'members[] | "\(.id).\(.key)@\(.address)"')"
    ctl --node node3 put k v
}
