#!/usr/bin/env bats
# A planned stop leaves no write in doubt, and the socket outlasts its deletion.

load common
load etcd

# Opens a connection to the gateway as $fd, and sends a put of the key k without its last byte.
begin_put() {
    exec {fd}<>"/dev/tcp/127.0.0.1/$port"
    printf 'POST /v3/kv/put HTTP/1.1\r\nHost: h\r\nContent-Length: 29\r\n\r\n%s' \
        "{\"key\":\"aw==\",\"value\":\"$(b64 "$1")\"" >&"$fd"
}

stop_node() {
    kill -TERM "${pids[$1]}"
    reap "$1"
    [ "$status" = 0 ]
}

# Increments a key without request ids and without end, with many requests in flight.
count_up() {
    yes "{\"op\":\"incr\",\"key\":\"$1\",\"timeout_ms\":60000}" | ctl --node "$1" batch >"$1.out" 2>"$1.err"
}

@test "O4: the calls in a gateway finish before its daemon stops, as leader and as follower" {
    start_cluster 3 --election-timeout 10s
    start_gateway
    for role in leader follower; do
        eventually answers_with ok fetch readyz
        [ "$(of node1 status role)" = $role ]
        follow stream watch '{"create_request":{"key":"aw=="}}'
        eventually grep -q created stream
        begin_put "${role:0:3}"
        kill -TERM "${pids[node1]}"
        eventually is_closed
        printf '}' >&"$fd"
        answers_with 'HTTP/1.1 200 OK*connection: close*"revision"*' cat <&"$fd"
        reap node1
        [ "$status" = 0 ]
        holds node2 k "${role:0:3}"
        eventually grep -q '"grpc_code":14.*server stopped' stream
        start_node node1 --election-timeout 10s
    done
}

@test "O4: a client of HTTP/2 gets GOAWAY, and can't keep the daemon by ignoring it" {
    start_single
    start_gateway
    exec {fd}<>"/dev/tcp/127.0.0.1/$port"
    # The preface, and empty settings.
    printf 'PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0' >preface
    cat preface >&"$fd"
    stop_node node1
    # With the highest stream id and no error: calls that are on their way are still served.
    answers_with '* 00 00 08 07 00 00 00 00 00 7f ff ff ff 00 00 00 00*' od -An -v -tx1 -w4096 <&"$fd"
}

@test "O4: a client that waits for the stop is served until it disconnects" {
    start_single
    coproc socat - "UNIX:$(socket node1)" 3>&- 4>&-
    ask() { echo "$1" >&"${COPROC[1]}" && read -r line <&"${COPROC[0]}"; }
    ask $'{"id":1,"op":"wait","for":"stopping"}\n{"op":"live"}'
    kill -TERM "${pids[node1]}"
    read -r line <&"${COPROC[0]}"
    [[ $line == '{"id":1,"ok":true'*'"became":"stopping"'* ]]
    for probe in ready health; do
        ask "{\"op\":\"$probe\"}"
        [[ $line == *'"ok":false,"reason":"the node is shutting down"'* ]]
    done
    ask '{"op":"status"}'
    [[ $line == *'"ready":false,"reason":"the node is shutting down"'* ]]
    ask '{"op":"metrics"}'
    [[ $line == *'\ndistdb_ready 0\n'* ]]
    ask '{"op":"wait","for":"synced"}'
    [[ $line == *'"code":"shutting_down"'* ]]
    ask '{"op":"put","key":"k","value":"v"}'
    is_ok <<<"$line"
    # This one stays for too long.
    read -r line <&"${COPROC[0]}"
    [[ $line == *'"code":"shutting_down","applied":"no"'* ]]
    reap node1
    [ "$status" = 0 ]
}

@test "O4: no pipelined or forwarded write is in doubt when the leader stops" {
    start_cluster 3 --election-timeout 10s --enable-faults
    # Its writes are on their way when the leader steps down.
    ctl --node node3 fault delay node1 50ms
    for node in node3 node2 node1; do
        background count_up $node
        eventually test -s $node.out
    done
    stop_node node1
    code=0
    wait "$helper" || code=$?
    [ $code = 69 ]
    holds node2 node1 "$(grep -c '"ok":true' node1.out)"
    for node in node2 node3; do
        count=$(ctl --node $node get $node)
        has_gone_on() { [ "$(wc -l <"$node.out")" -gt $((count + 300)) ]; }
        eventually has_gone_on
    done
    refute grep -m 3 '"ok":false' node2.out node3.out
    refute grep -m 3 unknown node1.out node1.err
}

@test "a batch whose writes a stopping leader can't commit ends with an unknown outcome" {
    start_cluster 3 --election-timeout 20s
    ctl --node node1 put k v
    kill -STOP "${pids[node2]}" "${pids[node3]}"
    before=$(of node1 status last_index)
    background count_up node1
    # More entries than the leader writes on its own.
    has_logged_the_writes() { [ "$(of node1 status last_index)" -gt $((before + 20)) ]; }
    eventually has_logged_the_writes
    stop_node node1
    code=0
    wait "$helper" || code=$?
    [ $code = 74 ]
}

@test "a deleted socket is created again, and so is its directory, with the same permissions" {
    mkdir -m 710 run/node1
    start_single --socket-mode 0666
    before=$(address node1)
    for path in run/node1/control.sock run/node1 run; do
        mv $path deleted && rm -r deleted
        eventually answers node1
        [ "$(stat -c %a run/node1 "$(socket node1)")" = $'710\n666' ]
        [ "$(address node1)" = "$before" ]
    done
    refused --node node1 --bootstrap --listen 127.0.0.1:0 --data-dir other
    [[ $stderr == *'in use by a running distdbd'* ]]
    stop_node node1
    [ ! -e "$(socket node1)" ]
}

@test "a daemon leaves the socket of a successor alone" {
    start_single
    pids[old]=${pids[node1]}
    kill -STOP "${pids[old]}"
    rm -r run/node1
    data_dir=other start_single
    kill -CONT "${pids[old]}"
    stop_node old
    answers node1
}
