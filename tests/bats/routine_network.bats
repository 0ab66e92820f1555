#!/usr/bin/env bats
# Unusual IPv6 settings: deprecated addresses, and `bindv6only`.

load common
load network

mode=raft

# Starts node1 on machine 1. Machine 2 has no address yet.
start_ipv6_seed() {
    unshare --net ip address add "$IPV6:1" dev lo 2>/dev/null || skip "it needs IPv6"
    seeds="[$IPV6:1]"
    new_machines 1 2
    add_address 1 "$IPV6:1"
    boot 1
    ctl --node node1 init --force
}

@test "a deprecated IPv6 address does not stand in for a temporary one" {
    start_ipv6_seed
    on 2 sh -c 'cd /proc/sys/net/ipv6/conf/private && echo 2 >use_tempaddr && echo 0 >accept_dad'
    on 2 ip address add "$IPV6:2/64" dev private nodad mngtmpaddr
    for host in {20..29}; do on 2 ip address add "$IPV6:$host/64" dev private nodad preferred_lft 0; done
    routes_from_temporary() { on 2 ip route get "$IPV6:1" | grep src | grep -qv "src $IPV6:2 "; }
    eventually routes_from_temporary
    boot 2
    settles_at "[$IPV6:"{1,2}"]"
    [ "$(moves 2)" = 0 ]
}

@test "a member leaves an IPv6 address that becomes deprecated" {
    start_ipv6_seed
    add_address 2 "$IPV6:2"
    boot 2
    settles_at "[$IPV6:"{1,2}"]"
    add_address 2 "$IPV6:12"
    on 2 ip address change "$IPV6:2/64" dev private nodad preferred_lft 0
    settles_at "[$IPV6:"{1,12}"]"
}

@test "distdb-dns serves an IPv4 address beside [::], whatever bindv6only is" {
    unshare --net ip address add "$IPV6:1" dev lo 2>/dev/null || skip "it needs IPv6"
    start_single
    ctl put services/web/a 192.0.2.1:80
    resolves() { [ "$(on "$only" dig +short +tries=1 "$@" web.service.distdb)" = 192.0.2.1 ]; }
    for only in 0 1; do
        new_namespace $only
        on $only sh -c "echo $only >/proc/sys/net/ipv6/bindv6only"
        background on $only "$bin/distdb-dns" --node node1 --listen '[::]:53,127.0.0.1:53'
        for server in 127.0.0.1 ::1; do
            eventually resolves "@$server"
            resolves "@$server" +tcp
        done
    done
}
