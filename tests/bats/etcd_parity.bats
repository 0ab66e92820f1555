#!/usr/bin/env bats
# Details of etcd on which its clients rely. Each result is that of etcd 3.5.

load common
load etcd

@test "a watch has no previous values at the compaction revision" {
    start_single
    start_gateway
    printf 'put k %s\n' secret new newer | ctl batch
    replays() {
        follow "$1" watch '{"create_request":{"key":"aw==","start_revision":3,"prev_kv":true}}'
        eventually grep -q '"mod_revision":"4".*}$' "$1"
        [ "$(jq -r '.result.events[]? | .prev_kv.value // "bm9uZQ==" | @base64d' "$1" | xargs)" = "$2" ]
    }
    post kv/compaction '{"revision":2}'
    replays before 'secret new'
    ctl compact 3
    replays after 'none new'
}

@test "a waiting call ends at its client's deadline, and a lock's claim with it" {
    start_single
    start_gateway
    for id in 10 11 12; do post lease/grant "{\"ID\":$id,\"TTL\":600}"; done
    post lock/lock '{"name":"bA==","lease":10}'
    follow patient lock/lock '{"name":"bA==","lease":12}'
    eventually ctl get l/c
    for path in lock/lock election/campaign watch; do
        answers_with '*"code":4,*context deadline exceeded*' post $path \
            '{"name":"bA==","lease":11,"create_request":{"key":"aw=="}}' --header "Grpc-Timeout: ${slowness}S"
        eventually lacks node1 l/b
    done
    post lock/unlock "{\"key\":\"$(b64 l/a)\"}"
    eventually grep -q "$(b64 l/c)" patient
}

@test "without a leader, calls that require one are refused, and a restarted member is alive" {
    start_cluster 2
    start_gateway --metrics 0
    probes=http://$(grep -oP 'metrics=\K[0-9.:]+' gateway.log)
    read_locally() {
        post kv/range '{"key":"aw==","serializable":true}' --header 'Grpc-Metadata-Hasleader: true'
    }
    eventually answers_with '{"header":*' read_locally
    kill_node node2
    eventually has_metric 'has_leader 0'
    answers_with '*etcdserver: no leader*' read_locally

    kill_node node1
    eventually is_closed
    url=$probes
    refute fetch 'health?serializable=true' --fail
    start_node node1
    eventually fetch 'health?serializable=true' --fail
    refute fetch health --fail
    is_closed
    answers_with '*etcd_server_health_success 1?*etcd_server_health_failures [1-9]*' fetch metrics
}

# txn COUNT [OPERATION]: writes a transaction of puts, or of that operation, to the file `txn`.
txn() {
    jq -nc "{success: [range($1) | {${2:-request_put}: {key: \"k\\(.)\" | @base64}}]}" >txn
}

@test "--max-txn-ops goes up to what the daemon takes" {
    expect 78 "${gateway[@]}" --max-txn-ops 20001
    [[ $stderr == *'from 1 to 20000'* ]]
    start_single
    start_gateway --max-txn-ops 20000
    txn 20001
    fails kv/txn @txn 400 3 'etcdserver: too many operations in txn request'
    txn 512 request_range
    answers_with '*"succeeded":true*' post kv/txn @txn
    txn 513 request_range
    fails kv/txn @txn 400 3 'distdb: too many operations*without ranges, prev_kv and ignore_value'
    txn 20000
    post kv/txn @txn --header 'Grpc-Timeout: 1M' | jq -e '.responses | length == 20000'
    answers_with '*"count":"20000"}' post kv/range '{"key":"aw==","range_end":"bA==","count_only":true}'
}
