#!/usr/bin/env bats
# What an agent's clients share with others: a thin link, a member's connections, and the rules.

load common
load locks
load jobs
load agents

start_nodes() {
    export DISTDB_NODE=node1
}

begin() {
    start_single --fsync never "$@"
    ctl access allow role:web read,write,lock
    token=$(invite node1 --agent web --uses 10)
    start_agent web1 --join "$token"
}

# Forwards a port to node1, with 20 Mbit/s towards it. The address is in $thin.
start_thin_link() {
    cat >forward <<'EOF'
#!/bin/sh
perl -e '$| = 1; while (sysread STDIN, $_, 25000) { print; select undef, undef, undef, length() / 2.5e6 }' |
    socat - "TCP:$(cat "$DISTDB_RUNTIME_DIR/node1/peer.addr")"
EOF
    chmod +x forward
    background socat -d -d TCP-LISTEN:0,bind=127.0.0.1,fork EXEC:./forward 2>link.log
    eventually grep -q 'listening on' link.log
    thin=$(grep -m 1 -oP 'listening on .*\K127\.0\.0\.1:\d+' link.log)
}

@test "large puts at once get through a thin link" {
    start_thin_link
    begin --advertise "$thin"
    head -c 1000000 /dev/urandom >value
    put() { ctl --node web1 put "$1" - <value; }
    for i in {1..8}; do background put "k$i"; done
    for pid in "${helpers[@]:1}"; do wait "$pid"; done
    [ "$(ctl list k --count)" = 8 ]
}

@test "clients that trickle can't keep the permits for large requests" {
    begin
    trickle() {
        {
            printf '{"op":"put","key":"slow","value":"%0500000d' 0
            while printf x; do read -rt 0.05 <>never || true; done
        } | say web1 >>answers
    }
    is_refused() { grep -qs 'arrived too slowly' answers; }
    # If its next write fails, socat exits without reading the refusal.
    trickle_until_refused() { until is_refused; do trickle || true; done; }
    for _ in {1..4}; do background trickle_until_refused; done
    eventually is_refused
    head -c 1000000 /dev/zero | ctl --node web1 put k -
}

# The idle clients of four agents take all connections that node1 has for their role.
begin_full() {
    begin --user-limit 16
    for i in {2..5}; do start_agent "web$i" --join "$token"; done
    fills() {
        for i in {1..4}; do background socat -u "UNIX-CONNECT:$(socket "web$i")" /dev/null; done
        say web5 </dev/null | grep -q overloaded
    }
    eventually fills
}

@test "agents don't expire while their member turns them away" {
    begin_full
    absence=$((3 * slowness))s
    for i in {1..4}; do spawn_agent "new$i" --join "$token" --forget-after $absence; done
    lists() { [ "$(ctl member agents | grep -c "^$1")" = "$2" ]; }
    eventually lists new 4
    eventually grep -q 'too many clients' new?.log
    start_agent db1 --join "$(invite node1 --agent db)" --forget-after $absence
    kill_node db1
    eventually lists db 0
    lists new 4
}

@test "one role leaves connections for others, and its agents move to a member that has some" {
    begin_full
    ctl access allow role:db read
    ctl put k v
    start_agent db1 --join "$(invite node1 --agent db)"
    holds db1 k v
    start_node node2 --join "$(invite node1)" --user-limit 16
    eventually holds web5 k v
    has_moved() { ctl member agents -o json | jq -es 'any(.role == "web" and .member == "node2")'; }
    eventually has_moved
}

@test "registrations and locks expire once their rule is removed, and their holders say why" {
    begin
    ctl access remove role:web
    ctl access allow role:web read,write services/
    ctl access allow role:web lock jobs/
    ctl access allow role:web write,lock other/
    ttl=$((4 * slowness))s
    job --node web1 register web a --ttl $ttl -- tail -f /dev/null
    background "$bin/distdbctl" --node web1 lock jobs/a --ttl $ttl -- ./work holder 2>holder.log
    holder=$helper
    eventually holds_lock holder
    eventually holds node1 services/web/web1 a
    ctl access remove role:web read,write services/
    ctl access remove role:web lock jobs/
    end_of "$holder"
    [ "$code" != 0 ]
    grep 'anything that the lease holds' holder.log
    eventually lacks node1 services/web/web1
    grep 'anything that the lease holds' said
    ctl lock jobs/a -- true
}

@test "a lease is renewed while it is empty or holds anything permitted, and can still be revoked" {
    begin
    ctl access remove role:web
    for prefix in a/ b/ c/; do ctl access allow role:web write $prefix; done
    web() { ctl --node web1 "$@"; }
    for kind in lease_grant lease_grant_unlogged; do
        lease=$(say web1 <<<"{\"op\":\"$kind\",\"ttl_ms\":3600000}" | jq -r .result.lease)
        web lease renew "$lease"
        ctl put a/1 v --lease "$lease"
        ctl put b/1 v --lease "$lease"
        ctl access remove role:web write a/
        web lease renew "$lease"
        ctl access remove role:web write b/
        expect 77 web lease renew "$lease"
        say web1 <<<"{\"op\":\"lease_keep_alive_unlogged\",\"lease\":\"$lease\"}" | grep '"denied"'
        holds node1 b/1 v
        [ "$(web lease revoke "$lease")" = 2 ]
        for prefix in a/ b/; do ctl access allow role:web write $prefix; done
    done
}

@test "explain names the permissions that the client lacks for a key" {
    begin
    ctl access remove role:web
    ctl access allow role:web read config/
    expect 7 ctl --node web1 explain secret
    [[ $output == *'lacks the right read and write'* && $output != *'writes of secret work'* ]]
    expect 7 ctl --node web1 explain config/a
    [[ $output == *'lacks the right write'* ]]
    ctl --node web1 explain config/a --for read
    ctl explain secret
}

@test "a client that writes before it reads does not hang when its member is gone" {
    begin
    head -c 1000000 /dev/zero | tr '\0' x | ctl put long -
    cat >client.py <<'END'
import socket, sys
client = socket.socket(socket.AF_UNIX)
client.connect(sys.argv[1])
client.sendall(b'{"id":1,"op":"get","key":"long"}\n')
client.recv(1, socket.MSG_PEEK)
print("answered", flush=True)
open("stopped").read()
try:
    client.sendall(b" " * 3_000_000)
except BrokenPipeError:
    print("refused")
print(client.recv(7).decode())
END
    mkfifo stopped
    background python3 client.py "$DISTDB_RUNTIME_DIR/web1/control.sock" >said
    eventually grep -q answered said
    kill_node node1
    : >stopped
    eventually grep -qF '{"id":1' said
    grep -q refused said
}

@test "a client that is blocked in a write gets its answers when its member stops" {
    begin
    head -c 1000000 /dev/zero | tr '\0' x | ctl put long -
    cat >client.py <<'END'
import json, select, socket, sys
client = socket.socket(socket.AF_UNIX)
client.connect(sys.argv[1])
client.sendall(b'{"id":1,"op":"get","key":"long"}\n' * 8)
client.recv(1, socket.MSG_PEEK)
while select.select([], [client], [], 1)[1]:
    client.sendall(b'{"op":"live"}'.ljust(9_999) + b"\n")
print("blocked", flush=True)
try:
    client.sendall(b" " * 500_000)
except BrokenPipeError:
    pass
print(len(json.loads(client.makefile().readline())["result"]["value"]))
END
    background python3 client.py "$DISTDB_RUNTIME_DIR/web1/control.sock" >said
    eventually grep -q blocked said
    kill -TERM "${pids[node1]}"
    wait "$helper"
    grep -qx 1000000 said
}
