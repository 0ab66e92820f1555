#!/usr/bin/env bats
# The gateway for etcd's clients, through its JSON API. `make etcd-clients` runs real clients.

load common
load etcd

# Writes a request for a put of so many bytes to the file `long`.
long_put() {
    { printf '{"key":"aw==","value":"' && head -c "$1" /dev/urandom | base64 -w 0 && echo '"}'; } >long
}

@test "keys are shared with distdbctl, and answers have etcd's form" {
    start_single
    start_gateway
    ctl put a 1
    answers_with '{"header":{"cluster_id":"*","member_id":"*","revision":"3","raft_term":"*"},"prev_kv":{"key":"YQ==","create_revision":"2","mod_revision":"2","version":"1","value":"MQ=="}}' \
        post kv/put '{"key":"YQ==","value":"Mg==","prevKv":true}'
    holds node1 a 2
    answers_with '*"revision":"4"*"responses":\[{"response_range":{"header":{"revision":"3"},"count":"1"}},{"response_txn":{"header":{},"succeeded":true,"responses":\[{"response_delete_range":{"header":{"revision":"4"},"deleted":"1"}}]}}]}' \
        post kv/txn '{"compare":[{"key":"YQ==","target":"MOD","mod_revision":2}],"failure":[
            {"request_range":{"key":"AA==","range_end":"AA==","count_only":true}},
            {"request_txn":{"success":[{"request_delete_range":{"key":"YQ==","range_end":"Yf8="}}]}}]}'
    answers_with "*\"name\":\"node1\",\"peerURLs\":\[\"http://$(address node1)\"],\"clientURLs\":\[\"$url\"]*" \
        post cluster/member/list ''
    answers_with '{"etcdserver":"3.6.*","etcdcluster":"3.6.0","storage":"3.6.0"}' fetch version
    answers_with '{"health":"true","reason":""}' fetch health
    has_metric 'calls_total{method="Put",code="Ok"} 1'
}

@test "concurrent puts share log entries, and each call gets its own revision, value or error" {
    start_single
    start_gateway --advertise none
    ctl mode set c/ causal
    mapfile -t writes < <(jq -nc 'range(70) | {key: "k\(.)" | @base64, value: "v\(.)" | @base64}')
    before=$(of node1 status commit_index)
    together kv/put "${writes[@]}" | jq -r .header.revision >revisions
    [ $(($(of node1 status commit_index) - before)) -lt 35 ]
    [ "$(sort -u revisions | wc -l)" = 70 ]
    mapfile -t gets < <(jq -nc 'range(70) | {key: "k\(.)" | @base64}')
    together kv/range "${gets[@]}" >found
    [ "$(jq -r '.kvs[].mod_revision' found)" = "$(cat revisions)" ]
    [ "$(jq -r '.kvs[].value | @base64d' found)" = "$(printf 'v%d\n' {0..69})" ]

    [ "$(together kv/put "${writes[0]}" '{"key":"aw==","lease":7}' "${writes[1]}" | jq .code | xargs)" = 'null 5 null' ]
    [ "$(together kv/put "${writes[0]}" "{\"key\":\"$(b64 c/k)\"}" | jq .code | xargs)" = 'null 9' ]
    [ "$(together kv/range "${gets[@]:0:2}" '{"key":"aw=="}' | jq -r '.kvs[0].version' | xargs)" = '3 2 null' ]

    # Three of these values don't fit into one answer of the daemon.
    head -c 1000000 /dev/zero | tr '\0' v | ctl put k
    together kv/range '{"key":"aw=="}'{,,,} >found
    [ "$(jq -r '"\(.count):\(.more):\(.kvs[0].value | length)"' found | uniq -c | xargs)" = '4 1:null:1333336' ]
}

@test "with --advertise none, the member lists no client URL" {
    start_single
    start_gateway --advertise none
    answers_with '*"name":"node1"*' post cluster/member/list ''
    [[ $output != *clientURLs* ]]
}

@test "errors have etcd's codes and texts, and what distdb lacks names the way out" {
    start_single
    start_gateway
    printf 'put k %s\n' 1 2 | ctl batch
    fails kv/put '' 400 3 'etcdserver: key is not provided'
    fails kv/put '{"key":"eA==","ignore_value":true}' 400 3 'etcdserver: key not found'
    fails kv/put '{"key":"eA==","lease":7}' 404 5 'etcdserver: requested lease not found'
    fails kv/range '{"key":"aw==","revision":4}' 400 11 'etcdserver: mvcc: required revision is a future revision'
    post kv/compaction '{"revision":3}'
    fails kv/compaction '{"revision":3}' 400 11 'etcdserver: mvcc: required revision has been compacted'
    follow old watch '{"create_request":{"key":"aw==","start_revision":2}}'
    eventually answers_with '*"created":true}}?{"result":*"canceled":true,"compact_revision":"3"}}' cat old
    answers_with '*"ID":"-7","TTL":"2"}' post lease/grant '{"ID":-7}'
    post lease/grant '{"ID":8,"TTL":600}'
    fails lease/grant '{"ID":8}' 400 9 'etcdserver: lease already exists'
    fails lease/grant '{"TTL":40000000}' 400 11 'etcdserver: too large lease TTL'
    answers_with '*"ID":"9","TTL":"-1"}' post kv/lease/timetolive '{"ID":9}'
    answers_with '*"ID":"8","TTL":"600"}}?{"result":*"ID":"9"}}' post lease/keepalive '{"ID":8} {"ID":9}'
    fails auth/authenticate '{}' 400 9 'etcdserver: authentication is not enabled'
    fails cluster/member/add '{}' 501 12 '*distdbctl member invite'
    fails nothing '{}' 404 5 'Not Found'
    answers_with '*"code":7*web pages*' post kv/put '{"key":"aw=="}' --header 'Origin: http://page.invalid'
}

@test "keys and requests beyond the limits are refused, and so are keys of other modes" {
    start_single
    start_gateway
    fails kv/put "{\"key\":\"$(b64 "$(printf %016385d 0)")\"}" 400 3 'distdb: key is 16385 bytes long*'
    long_put 1572800
    answers_with '{"header":*' post kv/put @long
    long_put 1572864
    fails kv/put @long 400 3 'etcdserver: request is too large'
    long_put 3200000
    fails kv/put @long 429 8 'grpc: received message larger than max *'
    # As text, these values would take six times the space, and exceed the daemon's longest line.
    zeroes=$(head -c 12000 /dev/zero | base64 -w 0)
    puts=$(printf "{\"request_put\":{\"key\":\"%s\",\"value\":\"$zeroes\"}}," eH{h,l}{A..Z} eHh{a..l})
    echo "{\"success\":[${puts%,}]}" >zeroes
    answers_with '*"succeeded":true*' post kv/txn @zeroes
    jq -n '{success: [range(5) | {request_txn: {success: [range(110) | {request_delete_range: {key: "YQ=="}}]}}]}' >nested
    fails kv/txn @nested 400 3 'etcdserver: too many operations in txn request'
    ctl mode set c/ causal
    ctl put c/k v
    fails kv/put "{\"key\":\"$(b64 c/k)\"}" 400 9 'distdb: *causal*'
    answers_with '*"count":"1"}' post kv/range '{"key":"AA==","range_end":"bA==","count_only":true}'
}

@test "a full quota is the alarm NOSPACE, until a write fits again" {
    start_single --quota 1M
    start_gateway
    long_put 600000
    post kv/put @long
    sed -i s/aw==/bA==/ long
    fails kv/put @long 429 8 'etcdserver: mvcc: database space exceeded'
    answers_with '*"alarm":"NOSPACE"}]}' post maintenance/alarm ''
    answers_with '{"health":"false","reason":"ALARM NOSPACE"}' fetch health
    post kv/put '{"key":"bA=="}'
    answers_with '{"health":"true",*' fetch health
}

@test "gRPC shares the port, and has its status in trailers" {
    start_single
    start_gateway
    grpc() {
        printf %b "$2" | fetch "etcdserverpb.$1" --http2-prior-knowledge --data-binary @- \
            --header 'Content-Type: application/grpc' --dump-header - --output /dev/null
    }
    answers_with '*grpc-status: 0*' grpc KV/Put '\0\0\0\0\06\012\01k\022\01v'
    holds node1 k v
    answers_with '*grpc-status: 3*etcdserver: key is not provided*' grpc KV/Put '\0\0\0\0\0'
    # Without a body: curl 7 drops an answer that arrives before it has sent all (RFC 9113 §8.1).
    answers_with '*grpc-status: 12*' fetch etcdserverpb.KV/Unknown --http2-prior-knowledge \
        --request POST --header 'Content-Type: application/grpc' --dump-header - --output /dev/null
}

@test "a lock passes to the next who still waits, and an election is observed" {
    start_single
    start_gateway
    for id in 10 11 12; do
        post lease/grant "{\"ID\":$id,\"TTL\":600}"
    done
    answers_with "*\"key\":\"$(b64 l/a)\"}" post lock/lock '{"name":"bA==","lease":10}'
    # As in etcd, the holder may ask again, and keeps the lock.
    answers_with "*\"key\":\"$(b64 l/a)\"}" post lock/lock '{"name":"bA==","lease":10}'
    follow gone lock/lock '{"name":"bA==","lease":11}'
    leaving=$helper
    eventually ctl get l/b
    follow next lock/lock '{"name":"bA==","lease":12}'
    eventually has_metric 'watches 2'
    kill -- "-$leaving"
    eventually lacks node1 l/b
    [ ! -s next ]
    post lock/unlock "{\"key\":\"$(b64 l/a)\"}"
    eventually grep -q "$(b64 l/c)" next

    fails election/leader '{"name":"ZQ=="}' 500 2 'election: no leader'
    answers_with '*"leader":{"name":"ZQ==","key":"ZS9h","rev":"7","lease":"10"}}' \
        post election/campaign '{"name":"ZQ==","lease":10,"value":"MQ=="}'
    follow seen election/observe '{"name":"ZQ=="}'
    follow second election/campaign '{"name":"ZQ==","lease":11,"value":"Mw=="}'
    eventually grep -q MQ== seen
    eventually ctl get e/b
    leader='"leader":{"key":"ZS9h","rev":7,"lease":10}'
    post election/proclaim "{$leader,\"value\":\"Mg==\"}"
    post election/resign "{$leader}"
    fails election/proclaim "{$leader}" 500 2 'election: not leader'
    eventually grep -q '"key":"ZS9i"' second
    eventually answers_with '*"MQ=="*"Mg=="*"Mw=="*' cat seen
}

@test "a stream has more watches than a connection to the daemon, up to the limit" {
    start_single
    start_gateway --max-watches 1100 --progress-interval 100ms
    follow quiet watch '{"create_request":{"key":"cQ==","progress_notify":true}}'
    eventually grep -q created quiet
    printf '{"create_request":{"key":"aw=="}}%.0s' {1..1100} >creates
    follow many watch @creates
    eventually grep -q '"watch_id":"-1","created":true,"canceled":true.*too many requests' many
    ctl put k v
    eventually answers_with 1099 grep -c '"events"' many
    eventually grep -q '"revision":"2","raft_term":"[0-9]*"}}}' quiet
}

@test "a watcher that does not read is paused, delays nobody, and misses nothing" {
    start_single
    start_gateway
    mkfifo pipe
    exec {pipe}<>pipe
    background post watch '{"create_request":{"key":"aw=="}}' --no-buffer --output pipe
    read -r -u "$pipe" created
    [[ $created == *'"created":true'* ]]
    follow other watch '{"create_request":{"key":"bw=="}}'
    eventually grep -q created other
    # More than the kernel's buffers hold.
    head -c 1000000 /dev/zero | tr '\0' x >value
    for _ in {1..12}; do
        ctl put k <value
    done
    ctl put o v
    eventually grep -q '"events"' other
    eventually refute has_metric 'watch_pauses_total 0'
    [ "$(fetch metrics | sed -n 's/^distdb_etcd_unsent_stream_bytes //p')" -lt 3000000 ]
    timeout "$WAIT_SECONDS_MAX" head -n 12 <&"$pipe" >events
    [ "$(grep -oP '"mod_revision":"\K[0-9]+' events | xargs)" = "$(seq -s ' ' 2 13)" ]
}

@test "streams share a connection to the daemon, and each has its own events and progress" {
    start_single
    start_gateway
    sockets() { find "/proc/${pids[gateway]}/fd" -lname 'socket:*' | wc -l; }
    before=$(sockets)
    for n in {1..20}; do
        follow "out$n" watch "{\"create_request\":{\"key\":\"$(b64 "k$n")\"}}{\"progress_request\":{}}"
    done
    for n in {1..20}; do
        eventually grep -q '"watch_id":"-1"' "out$n"
    done
    # One for each client, the feed, and perhaps one that has published the gateway's URL.
    [ "$(sockets)" -le $((before + 22)) ]
    seq -f 'put k%g v' 20 | ctl batch
    for n in {1..20}; do
        eventually grep -q "\"key\":\"$(b64 "k$n")\"" "out$n"
        [ "$(wc -l <"out$n")" = 3 ]
    done
}

@test "a stream on several connections to the daemon gets one answer to a progress request" {
    start_single
    start_gateway
    printf '{"create_request":{"key":"aw=="}}%.0s' {1..1100} >requests
    echo '{"progress_request":{}}' >>requests
    follow many watch @requests
    eventually grep -q '"watch_id":"-1"' many
    [ "$(grep -vc created many)" = 1 ]
}

@test "RangeStream sends a range in chunks, and refuses the options that etcd refuses" {
    start_single
    start_gateway
    # grpc METHOD FIELDS: asks for the range from a to z, and writes the answer to the file METHOD.
    grpc() {
        printf %b "\0\0\0\0\x$((6 + ${#2} / 4))\x0a\x01a\x12\x01z$2" |
            fetch "etcdserverpb.KV/$1" --http2-prior-knowledge --data-binary @- \
                --header 'Content-Type: application/grpc' --dump-header - --output "$1"
    }
    ctl put a 1
    answers_with '*grpc-status: 0*' grpc Range ''
    answers_with '*grpc-status: 0*' grpc RangeStream ''
    # The only chunk is the answer of Range, after a prefix, a tag and a length.
    cmp Range RangeStream 5 7
    for key in f c e b d; do
        head -c 900000 /dev/zero | tr '\0' $key | ctl put $key
    done
    answers_with '*grpc-status: 0*' grpc RangeStream ''
    [ "$(tr -cs b-f '\n' <RangeStream | awk 'length >= 900000 { printf "%.1s", $0 }')" = bcdef ]
    answers_with '*status: 12*RangeStream does not support custom sort orders*' grpc RangeStream '\x28\x02'
    answers_with '*status: 12*RangeStream does not support revision filters*' grpc RangeStream '\x50\x01'
    answers_with '*status: 11*is a future revision*' grpc RangeStream '\x20\x7f'
}

@test "lists and revisions of many pages are complete and in order" {
    start_single
    start_gateway
    head -c 900000 /dev/zero | tr '\0' x >value
    for key in c f a e b d; do
        ctl put $key <value
    done
    keys() { jq -j '.. | objects | select(.value | length == 1200000) | .key | @base64d'; }
    range='"key":"YQ==","range_end":"eg=="'
    for row in KEY:ASCEND:0:abcdef KEY:DESCEND:0:fedcba MOD:ASCEND:0:cfaebd MOD:DESCEND:5:dbeaf \
        VERSION:DESCEND:0:abcdef MOD:NONE:4:caeb MOD:NONE:5:cfaeb; do
        IFS=: read -r by order limit expected <<<"$row"
        asked="{$range,\"sort_target\":\"$by\",\"sort_order\":\"$order\",\"limit\":$limit}"
        [ "$(post kv/range "$asked" | keys)" = "$expected" ]
    done
    step="{\"request_range\":{$range,\"sort_target\":\"CREATE\",\"sort_order\":\"DESCEND\"}}"
    [ "$(post kv/txn "{\"success\":[$step,$step]}" | keys)" = dbeafcdbeafc ]
    follow events watch "{\"create_request\":{$range,\"prev_kv\":true}}"
    eventually grep -q created events
    [ "$(post kv/deleterange "{$range,\"prev_kv\":true}" | keys)" = abcdef ]
    eventually answers_with '2 events' wc -l events
    [ "$(keys <events)" = abcdef ]
}

@test "the port is closed while the daemon is dead, and SIGTERM ends streams with 14" {
    start_single
    start_gateway --metrics 0
    probes=http://$(grep -oP 'metrics=\K[0-9.:]+' gateway.log)
    follow stream watch '{"create_request":{"key":"aw=="}}'
    eventually grep -q created stream
    kill_node node1
    eventually is_closed
    eventually grep -q '"grpc_code":14' stream
    url=$probes eventually has_metric 'serving 0'
    url=$probes answers_with '*503' fetch livez -w '%{http_code}'
    start_node node1
    eventually answers_with ok fetch readyz
    follow stream watch '{"create_request":{"key":"aw=="}}'
    eventually grep -q created stream
    kill -TERM "${pids[gateway]}"
    reap gateway
    [ "$status" = 0 ]
    eventually grep -q '"grpc_code":14.*server stopped' stream
}

@test "without a majority, local reads go on, and those who need a leader are turned away" {
    start_cluster 2
    start_gateway
    post kv/put '{"key":"aw=="}'
    background post watch '{"create_request":{"key":"aw=="}}' --no-buffer --output stream \
        --header 'Grpc-Metadata-Hasleader: true'
    eventually grep -qs created stream
    kill_node node2
    eventually grep -q '"grpc_code":14.*etcdserver: no leader' stream
    answers_with '{"health":"false",*} 503' fetch health -w ' %{http_code}'
    answers_with ok fetch livez
    answers_with '*"count":"1"}' post kv/range '{"key":"aw==","serializable":true}'
    answers_with '*"errors":\["etcdserver: no leader"]*' post maintenance/status ''
}

@test "it refuses to start beyond loopback without certificates, or outside raft mode" {
    expect 78 "${gateway[@]}" --listen 0.0.0.0:0
    [[ $stderr == *'--client-ca, or --insecure'* ]]
    DISTDB_ETCD_LISTEN=0.0.0.0:0 expect 78 "${gateway[@]}"
    [[ $stderr == *DISTDB_ETCD_LISTEN* ]]
    # The address is reserved for documentation, so no interface has it.
    expect 71 timeout "$WAIT_SECONDS_MAX" "${gateway[@]}" --listen 192.0.2.1:0 --insecure
    mode=broadcast start_single
    expect 78 timeout "$WAIT_SECONDS_MAX" "${gateway[@]}" --listen 127.0.0.1:0
    [[ $stderr == *'default mode is broadcast'* ]]
}

# Makes an authority NAME.crt, and NAME-leaf.crt for both ends, with their keys.
certify() {
    local new=(openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes)
    "${new[@]}" -x509 -subj "/CN=$1" -keyout "$1.key" -out "$1.crt"
    "${new[@]}" -subj /CN=leaf -keyout "$1-leaf.key" |
        openssl x509 -req -CA "$1.crt" -CAkey "$1.key" -set_serial 2 -out "$1-leaf.crt" \
            -extfile <(echo subjectAltName=IP:127.0.0.1)
}

@test "with TLS only clients with a certificate get in, and changed files are reloaded" {
    certify old 2>/dev/null
    certify new 2>/dev/null
    cp old-leaf.crt cert && cp old-leaf.key key && cp old.crt ca
    start_single
    scheme=https
    start_gateway --cert cert --key key --client-ca ca
    old=(--cert old-leaf.crt --key old-leaf.key) new=(--cert new-leaf.crt --key new-leaf.key)
    answers_with 'ok?2' fetch livez --cacert old.crt "${old[@]}" -w '%{http_version}'
    answers_with ok fetch livez --cacert old.crt "${old[@]}" --http1.1
    refute fetch livez --cacert old.crt
    refute fetch livez --cacert old.crt "${new[@]}"
    # Half of a renewal.
    cp new-leaf.crt cert
    answers_with ok fetch livez --cacert old.crt "${old[@]}"
    cp new-leaf.key key && cp new.crt ca
    answers_with ok fetch livez --cacert new.crt "${new[@]}"
    refute fetch livez --cacert new.crt "${old[@]}"
}

@test "long values of any bytes pass both ways, and reach watchers of both protocols" {
    start_single
    start_gateway
    follow seen watch '{"create_request":{"key":"aw==","start_revision":2,"prev_kv":true}}'
    background ctl watch k --from 2 -o json >native
    head -c 100000 /dev/urandom >bytes
    seq 1000 >text
    for file in bytes text; do
        echo "{\"key\":\"aw==\",\"value\":\"$(base64 -w 0 $file)\"}" >long
        answers_with '{"header":*' post kv/put @long
        post kv/range '{"key":"aw=="}' | jq -r '.kvs[0].value' | base64 -d | cmp - $file
    done
    eventually jq -es 'any(.[].result.events[]?; .prev_kv)' seen
    jq -r '.result.events[]? | .kv.value, .prev_kv.value // empty' seen | base64 -d | cmp - <(cat bytes text bytes)
    eventually jq -es 'length == 2' native
    jq -r '.value_b64 // (.value | @base64)' native | base64 -d | cmp - <(cat bytes text)
}
