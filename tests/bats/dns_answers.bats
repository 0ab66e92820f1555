#!/usr/bin/env bats
# Which records distdb-dns chooses, and from which address it sends them. tests/haproxy.bats and
# tests/resolvers.bats show why real programs need that.

load common
load dns

WEB=web.service.distdb

# The sorted records of a response that may be truncated.
part() {
    ask +short +ignore "$@" | sort
}

# changes_of FILE QUERY...: the number of records that were added or removed.
changes_of() {
    part "${@:2}" | comm -3 - "$1" | wc -l
}

# varies QUERY...: whether two answers differ.
varies() {
    [ "$(ask +short +ignore "$@")" != "$(ask +short +ignore "$@")" ]
}

@test "a client gets the same part of a large service each time, also from another server" {
    serve_many 100
    for type in A SRV; do
        responds ' tc ' +noedns +ignore $WEB $type
        part +noedns $WEB $type >$type.part
        [ "$(changes_of $type.part +noedns $WEB $type)" = 0 ]
        [ "$(changes_of $type.part -b 127.0.0.2 +noedns $WEB $type)" -gt 10 ]
        eventually varies +noedns $WEB $type
    done
    restart_dns
    [ "$(changes_of SRV.part +noedns $WEB SRV)" = 0 ]
    ctl delete "services/web/$(head -n 1 A.part | cut -d . -f 4)"
    eventually has_metric 'instances 99'
    [ "$(changes_of A.part +noedns $WEB)" = 2 ]
    part +noedns $WEB >A.part
    ctl put services/web/new 10.1.9.9:8080
    eventually has_metric 'instances 100'
    [ "$(changes_of A.part +noedns $WEB)" -le 2 ]
    eventually grep -q 'need --max-records' dns.log
    [ "$(grep -c max-records dns.log)" = 1 ]
}

@test "the same addresses of SRV targets are left out each time" {
    serve_many 25
    responds 'ANSWER: 25, AUTHORITY: 0, ADDITIONAL: ??' +ignore $WEB SRV
    part +noshort +noall +additional $WEB SRV >additional
    [ -s additional ]
    [ "$(wc -l <additional)" -lt 25 ]
    [ "$(changes_of additional +noshort +noall +additional $WEB SRV)" = 0 ]
}

@test "a client with a private address gets up to 8,192 bytes, and others 1,232" {
    isolate 192.0.2.1/24 fd00::1/64 2001:db8::1/64
    dns_listen='[::]:0' serve_many 100
    for dns_ip in 10.0.0.1 fd00::1; do
        responds 'qr aa rd;*ANSWER: 100,*ADDITIONAL: 101' -b $dns_ip +bufsize=8192 +ignore $WEB SRV
    done
    for dns_ip in 192.0.2.1 2001:db8::1; do
        responds ' tc *ANSWER: 29,' -b $dns_ip +bufsize=8192 +ignore $WEB SRV
    done
}

@test "--max-records draws anew for each answer, and does not mark it as truncated" {
    serve_many 100 --max-records 1
    for flag in +noedns +edns +tcp; do
        responds 'qr aa rd;*ANSWER: 1,' $flag +ignore $WEB
        eventually varies $flag $WEB
    done
    refute grep HAProxy dns.log
    target=$(ask +noall +answer +additional $WEB SRV | grep -o '[0-9a-f]*\.addr' | uniq -c | xargs)
    [[ $target == '2 0a0100'??.addr ]]
    eventually grep -q 'left SRV records out.*HAProxy' dns.log
    has_metric 'truncated_total 0'
    DISTDB_DNS_MAX_RECORDS=50 restart_dns
    responds 'qr aa rd;*ANSWER: 50,*(UDP)' $WEB
    responds ' tc *ANSWER: 29,' +noedns +ignore $WEB
    part +noedns $WEB >A.part
    [ "$(changes_of A.part +noedns $WEB)" = 0 ]
}

@test "on all addresses, it answers from the one that was asked, and names it as its name server" {
    isolate 10.0.0.2/24 fd00::{1,2}/64 fe80::{1,2}/64
    dns_listen=0.0.0.0:0 serve_many 1
    # answers_at SERVER CLIENT HEX: dig ignores a response from another address.
    answers_at() {
        local dns_ip=$1
        resolves 10.1.0.1 -b "$2" $WEB
        for flag in +notcp +tcp; do
            responds "NS?$3.addr.distdb.*ADDITIONAL SECTION:?$3.addr.distdb.*${1%\%*}" -b "$2" $flag distdb NS
        done
        responds 'distdb.*[[:space:]]0?IN?NS' distdb NS
        responds "SOA?$3.addr.distdb." distdb SOA
        resolves "${1%\%*}" "$3.addr.distdb" ANY
    }
    for dns_listen in 0.0.0.0:0 '[::]:0'; do
        restart_dns
        answers_at 10.0.0.2 10.0.0.1 0a000002
        answers_at 127.0.0.9 127.0.0.1 7f000009
    done
    answers_at fd00::2 fd00::1 fd000000000000000000000000000002
    answers_at fe80::2%eth0 fd00::1 fe800000000000000000000000000002
}

@test "a host name is an SRV target, and a CNAME if the service has no address" {
    serve_many 1
    printf 'put services/%s\n' 'db/a db1.example.org:5432' 'db/b DB1.Example.org.:5432' \
        'db/c 2-db.example.org:5433' 'web/b www.example.org:80' | ctl batch
    eventually has_metric 'instances 5'
    for name in db.service.distdb _db._tcp.service.distdb; do
        resolves '1 1 5432 db1.example.org. 1 1 5433 2-db.example.org.' $name SRV
    done
    for type in A AAAA CNAME ANY; do
        responds 'ANSWER: 1,*CNAME?*.example.org.' db.service.distdb $type
        responds 'NOERROR*ANSWER: 0' _db._tcp.service.distdb $type
    done
    eventually varies db.service.distdb
    responds 'NOERROR*ANSWER: 0' service.distdb
    resolves '1 1 80 www.example.org. 1 1 8080 0a010001.addr.distdb.' $WEB SRV
    resolves 10.1.0.1 $WEB A $WEB AAAA $WEB CNAME
    resolves 10.1.0.1 $WEB ANY
    ctl delete services/web/1
    eventually resolves www.example.org. $WEB
}

@test "text that only resembles HOST:PORT stays unpublished" {
    serve_many 1
    label=$(printf 'x%.0s' {1..63})
    longest=$label.$label.$label.${label:2}
    values=(example.org {localhost,localhost.,192.0.2.256,192.0.2,0x7f.0x1,a..org,.a.org,a.org..}:80
        {-a.org,a-.org,'*.a.org','a b.org','a\.b.org',é.org,me@a.org,'[a.org]',http://a.org}:80
        a.org:{,0,+80,65536,http,80/path,80:81} "x$label.org:80" "${longest}x:80")
    for i in "${!values[@]}"; do
        ctl put -- "services/db/$i" "${values[i]}"
    done
    ctl put services/long/a "$longest:80"
    eventually resolves "$longest." long.service.distdb
    has_metric "skipped_keys ${#values[@]}"
    responds NXDOMAIN db.service.distdb SRV
}

@test "clients on loopback get another part of a large service on each host" {
    unshare --uts true 2>/dev/null || skip 'only root can change the host name'
    serve_many 100
    part +noedns $WEB >here
    dns=(unshare --uts sh -c 'echo elsewhere >/proc/sys/kernel/hostname && exec "$@"' - "${dns[@]}")
    restart_dns
    [ "$(changes_of here +noedns $WEB)" -gt 10 ]
}

@test "it listens on all addresses of both IP versions at one port" {
    isolate
    "${inside[@]}" ip address show dev lo | grep -q ::1 || skip 'it needs IPv6'
    start_single
    ctl put services/web/a 192.0.2.1:80
    background "${inside[@]}" "${dns[@]}" --socket "$(socket node1)" --listen '0.0.0.0:53,[::]:53,127.0.0.1:53'
    resolves() { [ "$("${inside[@]}" dig +short +tries=1 "$@" $WEB)" = 192.0.2.1 ]; }
    for server in 127.0.0.1 ::1; do
        eventually resolves "@$server"
        resolves "@$server" +tcp
    done
}
