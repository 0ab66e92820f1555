#!/usr/bin/env bats
# Real glibc, musl, dnsmasq, systemd-resolved and BIND look up services, with the settings of the
# manual. `make resolvers` runs it, as root on Debian. Each test has its own network, /etc and /run.

load bats/common
load bats/dns

WEB=web.service.distdb

# These are only unpacked: to install them would start a name server, and replace /etc/resolv.conf.
setup_file() {
    cd "$BATS_FILE_TMPDIR" || return
    apt-get download -qq bind9 bind9-libs systemd-resolved libsystemd-shared
    for package in *.deb; do
        dpkg-deb --extract "$package" .
    done
    cat >first.c <<'END'
/* Prints the address that a client would connect to first. */
#include <netdb.h>
#include <stdio.h>

int main(int count, char **words) {
    struct addrinfo *found;
    char text[64];
    return getaddrinfo(words[1], NULL, NULL, &found) ||
           getnameinfo(found->ai_addr, found->ai_addrlen, text, sizeof text, NULL, 0, NI_NUMERICHOST) ||
           puts(text) < 0;
}
END
    cc -o glibc first.c
    musl-gcc -static -o musl first.c
}

# The machine's resolver is at 127.0.0.53.
prepare() {
    isolate 10.0.0.53/24
    "${inside[@]}" sh -ec 'mount -t tmpfs run /run
        mkdir /run/etc /run/work /run/systemd
        mount -t overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/work etc /etc
        rm -rf /etc/resolv.conf /etc/systemd/resolved.conf* /etc/dnssec-trust-anchors.d'
    echo 'nameserver 127.0.0.53' | write /etc/resolv.conf
    printf '%s\n' 'passwd: files' 'group: files' 'hosts: dns' | write /etc/nsswitch.conf
}

write() {
    "${inside[@]}" install -D -m 644 /dev/stdin "$1"
}

# start_unpacked NAME PATH ARGUMENT...
start_unpacked() {
    local libraries
    libraries=$(find "$BATS_FILE_TMPDIR" -name '*.so' -printf '%h:')
    background "${inside[@]}" env LD_LIBRARY_PATH="${libraries%:}" SYSTEMD_LOG_TARGET=console \
        "$(find "$BATS_FILE_TMPDIR" -type f -path "*/$2")" "${@:3}" 2>"$1.log"
    pids[$1]=$helper
}

start_dnsmasq() {
    manual_block server= >dnsmasq.conf
    background "${inside[@]}" dnsmasq --no-daemon --conf-file=dnsmasq.conf --no-resolv --no-hosts \
        --bind-interfaces --listen-address 127.0.0.53 2>dnsmasq.log
    pids['dnsmasq']=$helper
    eventually resolver_says NOERROR distdb SOA
}

# first glibc|musl NAME
first() {
    "${inside[@]}" "$BATS_FILE_TMPDIR/$1" "$2"
}

# resolver_says PATTERN QUERY...
resolver_says() {
    dns_ip=127.0.0.53 port=53 responds "$@"
}

@test "with --max-records 1, glibc's clients use all instances" {
    dns_listen=127.0.0.1:8600
    start_single
    printf 'put services/web/%s\n' 'a 10.0.0.2' 'b 10.0.0.100' 'c 10.0.0.200' | ctl batch
    instances_used() {
        for _ in {1..100}; do first glibc $WEB; done | sort -u | wc -l
    }
    restart_dns --ttl 0s
    start_dnsmasq
    [ "$(instances_used)" = 1 ]
    restart_dns --ttl 0s --max-records 1
    [ "$(instances_used)" = 3 ]
}

@test "with --max-records 8, musl resolves a large service behind dnsmasq" {
    dns_listen=127.0.0.1:8600
    serve_many 30 --ttl 0s
    start_dnsmasq
    first musl $WEB || echo '# without the flag, this musl fails' >&3
    eventually grep 'need --max-records 8' dns.log
    restart_dns --max-records 8
    [[ $(first musl $WEB) == 10.1.0.* ]]
}

@test "systemd-resolved forwards the domain, also with DNSSEC, and follows a CNAME" {
    serve_many 100
    ctl put services/alias/a $WEB:80
    echo 'systemd-resolve:x:70001:70001::/:/bin/false' | write /etc/passwd
    printf '%s\n' '[Resolve]' DNSSEC=allow-downgrade FallbackDNS= LLMNR=no MulticastDNS=no |
        write /etc/systemd/resolved.conf
    follow_manual() {
        manual_block "# ${1//\//.}" | write "$1"
        [ -z "${pids[resolved]:-}" ] || kill_node resolved
        start_unpacked resolved systemd/systemd-resolved
    }
    follow_manual /etc/systemd/resolved.conf.d/distdb.conf
    eventually resolver_says SERVFAIL $WEB
    follow_manual /etc/dnssec-trust-anchors.d/distdb.negative
    eventually resolver_says 'ANSWER: 100,' $WEB
    resolver_says 'ANSWER: 100,' _web._tcp.service.distdb SRV
    resolver_says NXDOMAIN db.service.distdb
    [[ $(first glibc $WEB) == 10.1.0.* ]]
    [[ $(first glibc alias.service.distdb) == 10.1.0.* ]]
}

# start_bind RECORD...: it serves example.org with the manual's delegation, and resolves below it.
start_bind() {
    printf '%s\n' '$TTL 1h' '@ SOA ns . 1 1h 1h 1h 1h' '@ NS ns' 'ns A 10.0.0.53' "$@" \
        "$(manual_block 'db  *NS')" >example.zone
    printf '%s\n' '. 1h NS ns.example.org.' 'ns.example.org. 1h A 10.0.0.53' >root.hints
    cat >named.conf <<END
options { listen-on { 10.0.0.53; }; listen-on-v6 { none; }; dnssec-validation no; pid-file none; };
controls { };
zone "." { type hint; file "root.hints"; };
zone "example.org" { type primary; file "example.zone"; };
END
    echo 'nameserver 10.0.0.53' | write /etc/resolv.conf
    start_unpacked named sbin/named -g -n 1 -c named.conf
    dns_ip=10.0.0.53
    eventually responds 'NOERROR*ANSWER: 1,' db.example.org NS
}

@test "BIND resolves a delegated zone, also after an NS query, and follows a CNAME" {
    dns_listen=10.0.0.1:53 serve_many 1 --domain db.example.org --ttl 1h
    ctl put services/sql/a sql.example.org:5432
    eventually has_metric 'instances 2'
    start_bind 'sql A 10.1.9.9'
    resolves 10.1.0.1 web.service.db.example.org
    [ "$(first musl sql.service.db.example.org)" = 10.1.9.9 ]
    resolves '1 1 5432 sql.example.org.' _sql._tcp.service.db.example.org SRV
}

@test "BIND turns to the second server of a zone, also after an NS query" {
    dns_listen=10.0.0.1:53 serve_many 1 --domain db.example.org --ttl 1h
    "${inside[@]}" ip address add 10.0.0.2/24 dev eth0
    start_bind 'db NS distdb2' 'distdb2 A 10.0.0.2'
    dns_listen=10.0.0.2:53 restart_dns --domain db.example.org --ttl 1h
    eventually resolves 10.1.0.1 web.service.db.example.org
}
