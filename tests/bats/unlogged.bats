#!/usr/bin/env bats
# Unlogged leases, as the gateway and register use them.

load common
load etcd

last_index() {
    ctl call status | scalar last_index
}

remaining() {
    ctl call lease_show "{\"lease\":\"$1\"}" | scalar remaining_ms
}

has_less_than() {
    [ "$(remaining "$1")" -lt "$2" ]
}

grant() {
    ctl call lease_grant_unlogged "{\"lease\":\"$1\",\"ttl_ms\":$2}"
}

@test "renewals through the gateway of an observer write nothing" {
    start_cluster 3 --election-timeout 10s
    start_node node4 --join "$(invite node1 --observer)" --election-timeout 10s
    wait_for node4 synced
    start_gateway --node node4
    eventually answers_with "*$url*" ctl call members
    post lease/grant '{"ID":7,"TTL":3600}' --fail
    before=$(last_index)
    for _ in 1 2; do
        DISTDB_NODE=node4 eventually has_less_than 7 3599000
        refute answers_with '*"TTL":"3599"*' post lease/timetolive '{"ID":7}'
        answers_with '*"TTL":"3600"*' post lease/keepalive '{"ID":7}'
    done
    [ "$(last_index)" = "$before" ]
}

@test "a registered service writes nothing, and expires when it is killed" {
    start_single
    background "$bin/distdbctl" register web up --ttl $((6 * slowness))s -- tail -f /dev/null
    eventually holds node1 services/web/node1 up
    lease=$(ctl call lease_list | scalar lease)
    before=$(last_index)
    eventually has_less_than "$lease" $((5000 * slowness))
    eventually refute has_less_than "$lease" $((5000 * slowness))
    [ "$(last_index)" = "$before" ]
    kill -KILL -- "-$helper"
    eventually lacks node1 services/web/node1
}

@test "a renewal outlasts the leader" {
    start_cluster 3
    grant 7 3600000
    eventually has_less_than 7 3596000
    sent=$SECONDS
    ctl lease renew 7
    former=$(leader node1)
    kill_node "$former"
    DISTDB_NODE=$(other_than "$former")
    eventually has_less_than 7 3600000
    left=$(remaining 7)
    [ "$left" -ge $(((3599 - (SECONDS - sent)) * 1000)) ]
}

@test "elections keep no lease alive" {
    start_cluster 3
    grant 7 $((5000 * slowness))
    ctl put k v --lease 7
    ends_after_an_election() {
        ctl call transfer_leader && lacks node1 k
    }
    eventually ends_after_an_election
}

@test "a restored lease stays unlogged, and ends without renewals" {
    start_single
    grant 7 3600000
    grant 8 $((5000 * slowness))
    ctl put long v --lease 7
    ctl put short v --lease 8
    ctl backup old.backup
    answers_with '*"ttl_ms":3600000*' ctl backup export old.backup
    start_node new --restore old.backup
    DISTDB_NODE=new
    eventually lacks new short
    before=$(last_index)
    ctl lease renew 7
    [ "$(last_index)" = "$before" ]
    holds new long v
}
