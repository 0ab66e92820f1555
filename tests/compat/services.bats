#!/usr/bin/env bats
# The users of a released cluster's socket keep their access while it is upgraded and finalized.

load ../bats/common
load ../bats/dns
load gateway
load rolling
load versions

GROUP=70000
FLAGS=(--socket-group "$GROUP")

# as UID PROGRAM ARGUMENT...: runs a copy of PROGRAM as a user in the socket's group.
as() {
    local copy=programs/${2//\//_}
    [ -e "$copy" ] || install -D "$2" "$copy"
    exec setpriv --reuid "$1" --regid "$1" --groups $GROUP "$copy" "${@:3}"
}

start_servers() {
    background as 70002 "$today/distdb-etcd" --node node2 --listen 127.0.0.1:0 --insecure 2>gateway.log
    pids['gateway']=$helper
    eventually grep -q 'serving etcd clients' gateway.log
    url=http://$(grep -m 1 -oP 'listen=\K127.0.0.1:[0-9]+' gateway.log)
    dns=(as 70003 "$today/distdb-dns")
    restart_dns
}

service_writes() {
    (as 70001 "$released/distdbctl" --node node3 incr count)
}

gateway_writes() {
    fetch /v3/kv/put --fail-with-body --data '{"key":"aw==","value":"dg=="}'
}

dns_answers() {
    resolves 192.0.2.1 web.service.distdb
}

# Repeats a request until it is told to stop, and ends at the first failure.
repeat() {
    until [ -e enough ]; do
        "$1" >/dev/null || return
        echo >>"confirmed-$1"
    done
}

keep_asking() {
    touch "confirmed-$1"
    background repeat "$1"
    writers+=("$helper")
    writers_go_on
}

@test "a service in the socket's group, a DNS server and a gateway miss no request" {
    setpriv --reuid nobody true 2>/dev/null || skip "only root can act as other users"
    chmod a+x "$BATS_RUN_TMPDIR"
    writers=()
    bin=$released start_cluster 3 "${FLAGS[@]}"
    ctl --node node1 access allow "@$GROUP" admin
    ctl --node node1 put services/web/a 192.0.2.1:80
    keep_asking service_writes
    roll "$today" node1 node2 node3
    start_servers
    keep_asking gateway_writes
    keep_asking dns_answers
    eventually ctl --node node1 upgrade finalize
    for node in node1 node2 node3; do eventually is_at_version $node "$NEWEST"; done
    ctl --node node1 put services/db/a 192.0.2.2:80
    eventually resolves 192.0.2.2 db.service.distdb
    writers_go_on
    stop_writers
}
