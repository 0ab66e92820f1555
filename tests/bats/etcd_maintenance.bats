#!/usr/bin/env bats
# What the operators of etcd use: snapshots, hashes, probes and metrics.

load common
load etcd

save() {
    post maintenance/snapshot '' >stream
    jq -r .result.blob stream | base64 -d >"$1"
}

@test "a snapshot ends as etcd's clients expect, and is a backup" {
    start_single
    start_gateway
    head -c 500000 /dev/urandom | ctl put long
    ctl put k v
    save saved
    # Only the last message says that nothing remains.
    jq -es 'map(.result.remaining_bytes) | length > 3 and index(null) == length - 1' stream
    [ $(($(stat -c %s saved) % 512)) = 32 ]
    head -c -32 saved | openssl sha256 -binary | cmp - <(tail -c 32 saved)
    answers_with '*"raft_keys":2*' ctl backup verify saved -o json
    answers_with '*distdb_backup_age_seconds*' ctl metrics
    expect 7 ctl backup verify <(head -c -1 saved)
    expect 7 ctl backup verify <(cat saved && echo)
    start_node node2 --restore saved
    eventually holds node2 k v
}

@test "a member without a majority still gives a snapshot, and reports that it has no leader" {
    start_cluster 2
    start_gateway --metrics 0
    ctl put k v
    has_sample 'etcd_server_has_leader 1'
    eventually has_sample 'etcd_network_peer_round_trip_time_seconds_count\{To="[0-9a-f]+"\} [1-9].*'
    kill_node node2
    eventually has_sample 'etcd_server_has_leader 0'
    eventually has_sample 'etcd_network_active_peers.* 0'
    save saved
    answers_with '*"raft_keys":1*' ctl backup verify saved -o json
    answers_with '*"code":14*' post kv/put '{"key":"aw=="}' --header "Grpc-Timeout: $((100 * slowness))m"
    has_sample 'etcd_server_proposals_failed_total [1-9].*'
    answers_with ok fetch readyz/serializable_read
    answers_with '*\[-]linearizable_read failed: *503' fetch 'readyz?verbose' -w '%{http_code}'
    kill_node node1
    url=http://$(grep -oP 'metrics=\K[0-9.:]+' gateway.log)
    has_sample 'etcd_server_has_leader 0'
    refute has_sample 'etcd_mvcc_db_total_size_in_bytes .*'
}

hash_at() {
    post maintenance/hashkv "{\"revision\":$1}" | jq -e .hash
}

@test "the hash of a revision covers all pages, and stays the same" {
    start_single
    start_gateway
    [ "$(hash_at 0)" -gt 0 ]
    for key in a b c d; do
        head -c 900000 /dev/zero | tr '\0' v | ctl put $key
    done
    answers_with '*"compact_revision":"-1","hash_revision":"5"}' post maintenance/hashkv ''
    before=$(hash_at 0)
    ctl put z v
    after=$(hash_at 0)
    [ "$after" != "$before" ]
    answers_with "*\"hash\":$after}" post maintenance/hash ''
    post kv/compaction '{"revision":5}'
    answers_with "*\"revision\":\"6\"*\"hash\":$before,\"compact_revision\":\"5\",\"hash_revision\":\"5\"}" \
        post maintenance/hashkv '{"revision":5}'
    fails maintenance/hashkv '{"revision":4}' 400 11 '*has been compacted'
    fails maintenance/hashkv '{"revision":7}' 400 11 '*a future revision'
}

@test "the hash is the one that 0.4.0 reports, so members agree during an upgrade" {
    start_single
    start_gateway
    post lease/grant '{"ID":7000000000000000001,"TTL":600}'
    post kv/put '{"key":"AP8=","value":"/wA=","lease":7000000000000000001}'
    post kv/put '{"key":"ZW1wdHk="}'
    for key in a b c d a; do
        head -c 900000 /dev/zero | tr '\0' v | ctl put $key
    done
    [ "$(hash_at 0)" = 666663568 ]
}

# health METHOD MESSAGE: prints the headers, and writes the messages to a file of the method's name.
health() {
    printf %b "$2" | fetch "grpc.health.v1.Health/$1" --http2-prior-knowledge --data-binary @- \
        --header 'Content-Type: application/grpc' --dump-header - --no-buffer --output "$1"
}

@test "gRPC's health service knows the server as a whole" {
    start_single
    start_gateway
    printf '\0\0\0\0\2\10\1' >serving
    answers_with '*grpc-status: 5*unknown service*' health Check '\0\0\0\0\x03\x0a\x01x'
    answers_with '*grpc-status: 0*' health Check '\0\0\0\0\0'
    cmp Check serving
    has_sample 'etcd_network_client_grpc_received_bytes_total 3'
    has_sample 'etcd_network_client_grpc_sent_bytes_total 2'
    background health Watch '\0\0\0\0\0'
    eventually cmp Watch serving
}

has_sample() {
    fetch metrics | grep -Ex "$1" >/dev/null
}

@test "status, probes and metrics have the names of etcd 3.6" {
    start_single --quota 1M
    start_gateway
    answers_with '*"version":"3.6.*"storageVersion":"3.6.0","dbSizeQuota":"1048576","downgradeInfo":{}}' \
        post maintenance/status ''
    answers_with '\[+]serializable_read ok?\[+]linearizable_read ok?ok' fetch 'readyz?verbose&exclude=data_corruption'
    answers_with ok fetch readyz/non_learner
    answers_with '404*' fetch livez/non_learner
    post kv/put '{"key":"aw=="}'
    put='grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"'
    has_sample "grpc_server_started_total.$put. 1"
    has_sample "grpc_server_handled_total.grpc_code=\"OK\",$put. 1"
    has_sample "grpc_server_handling_seconds_count.$put. 1"
    has_sample 'etcd_server_quota_backend_bytes 1048576'
    has_sample 'etcd_server_leader_changes_seen_total 0'
    eventually has_sample 'etcd_server_proposals_pending 0'
    for name in etcd_disk_wal_fsync_duration_seconds_count process_resident_memory_bytes \
        etcd_server_proposals_{committed,applied}_total etcd_mvcc_db_total_size_in{,_use_in}_bytes; do
        has_sample "$name [1-9][0-9]*"
    done
}
