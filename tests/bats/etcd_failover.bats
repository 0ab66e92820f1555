#!/usr/bin/env bats
# A gateway whose node is behind sends its clients to other members.

load common
load etcd

# No election disturbs these tests on a busy machine.
CALM=(--enable-faults --election-timeout 10s)

start_beside_follower() {
    start_cluster 3 "${CALM[@]}"
    start_gateway --node node3 --metrics 0
    probes=http://$(grep -oP 'metrics=\K[0-9.:]+' gateway.log)
}

put_megabytes() {
    head -c 1000000 /dev/zero | tr '\0' v >value
    for ((n = 0; n < $1; n++)); do ctl put "long/$n" <value; done
}

# is_only_alive STATUS: with that HTTP status for the health check that needs no majority.
is_only_alive() {
    is_closed
    url=$probes answers_with ok fetch livez
    for probe in readyz health; do
        url=$probes answers_with '*503' fetch "$probe" -w '%{http_code}'
    done
    url=$probes answers_with "*$1" fetch 'health?serializable=true' -w '%{http_code}'
}

read_locally() {
    post kv/range '{"key":"aw==","serializable":true}' --fail >answer
}

@test "the port of a restarted node opens only with current data" {
    start_beside_follower
    ctl put k old
    kill_node node3
    put_megabytes 8
    ctl put k new
    ctl fault rate node3 400K
    start_node node3 "${CALM[@]}"
    wait_for node3 leader
    is_only_alive 200
    ctl fault rate node3 2M
    eventually read_locally
    grep "$(b64 new)" answer
}

@test "a hung disk closes the port only when the node stops applying, and a waiter keeps its claim" {
    start_beside_follower
    for id in 10 11; do post lease/grant "{\"ID\":$id,\"TTL\":600}"; done
    post lock/lock '{"name":"bA==","lease":10}'
    follow waiter lock/lock '{"name":"bA==","lease":11}'
    follow stream watch '{"create_request":{"key":"aw=="}}'
    eventually has_metric 'watches 2'
    ctl --node node3 fault disk 60s
    ctl put k old
    eventually answers_with stalled of node3 status progress
    eventually grep -q "$(b64 old)" stream
    answers_with ok fetch readyz
    refute grep 'closing the port' gateway.log
    put_megabytes 10
    eventually grep -q '"grpc_code":14.*server stopped' stream
    eventually grep -q '"code":14.*server stopped' waiter
    is_only_alive 503
    ctl get l/b
    pids[stalled]=${pids[gateway]}
    start_gateway --node node2
    post lock/unlock "{\"key\":\"$(b64 l/a)\"}"
    answers_with "*\"key\":\"$(b64 l/b)\"}" post lock/lock '{"name":"bA==","lease":11}'
}

@test "the port of a node that has left its cluster for lost files closes" {
    start_beside_follower
    eventually read_locally
    rm -r data-node3
    eventually is_closed
    is_only_alive 503
}
