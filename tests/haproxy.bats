#!/usr/bin/env bats
# Real dig, dnsmasq and HAProxy, with the settings of the manual, follow a rolling restart of three
# backends on the loopback. HAProxy also follows large services in a network of its own, which needs
# root. `make haproxy` runs it. The backends are HAProxy, too.

load bats/common
load bats/dns

# HAProxy may not hide a dead backend by trying again.
defaults() {
    printf '%s\n' global 'maxconn 100' defaults 'mode http' 'retries 0' 'timeout '{connect,client,server}' 20s'
}

start_backend() {
    local address=$net.$1:8080
    cat <(defaults) - >"web$1.cfg" <<END
frontend web
    bind $address
    http-request return content-type text/plain string "web$1\n"
END
    background "$bin/distdbctl" --node node2 register web "$address" --instance "web$1" \
        --drain "${DRAIN:-5s}" --check "curl -fs http://$address/" --check-every 500ms --failures 3 -- \
        haproxy -f "web$1.cfg"
    backends[$1]=$helper
}

# Each request has a connection of its own, and gives a line: the answer, or curl's error.
fetch() {
    curl -fsS -m 20 --rate 50/s -H 'Connection: close' "http://$1:8080/[1-5]" 2>&1 || true
}

request() {
    until [ -e enough ]; do
        fetch "$(ask +short web.service.distdb | head -n 1)" >>dig.answers
        fetch "$(dig -r "@$net.8" -p 8053 +short web.service.distdb | head -n 1)" >>dnsmasq.answers
        fetch "$net.9" >>haproxy.answers
    done
}

all_reach() {
    for client in dig dnsmasq haproxy; do
        eventually grep -qsx "web$1" $client.answers
    done
}

@test "dig, dnsmasq and HAProxy lose no request while the backends are replaced one by one" {
    export no_proxy='*'
    net=127.$((RANDOM % 250 + 1)).$((RANDOM % 250))
    start_cluster 3
    start_dns
    manual_block server= >dnsmasq.conf
    background dnsmasq --no-daemon --conf-file=dnsmasq.conf --no-resolv --no-hosts --bind-interfaces \
        --listen-address "$net.8" --port 8053 2>dnsmasq.log
    cat <(defaults) <(manual_block 'resolvers distdb') - >front.cfg <<END
frontend front
    bind $net.9:8080
    default_backend web
END
    background haproxy -f front.cfg
    for i in 1 2 3; do
        start_backend $i
    done
    eventually curl -fs "http://$net.9:8080/"
    background request
    requester=$helper

    for i in 1 2 3; do
        all_reach $i
        kill "${backends[i]}"
        wait "${backends[i]}" || [ $? = 143 ]
        # At another address, so that an outdated record keeps failing.
        start_backend $((i + 3))
        all_reach $((i + 3))
    done

    touch enough
    wait "$requester"
    for file in *.answers; do
        echo "# ${file%.*}: $(wc -l <"$file") requests, $(grep -cv '^web.$' "$file") failed" >&3
    done
    refute grep -v '^web.$' ./*.answers
}

# HAProxy asks a server on a private address for N instances. One process serves them all, and
# answers with the address that it was called at.
balance_many() {
    isolate
    dns_listen=10.0.0.1:0 dns_ip=10.0.0.1
    "${inside[@]}" ip route add local 10.1.0.0/16 dev lo
    serve_many "$1"
    cat <(defaults) <(manual_block 'resolvers distdb' | sed "${2:-}") - >front.cfg <<END
frontend front
    bind 10.0.0.1:80
    default_backend web
frontend instances
    bind :8080
    http-request return content-type text/plain lf-string "%[dst]\n"
END
    background "${inside[@]}" haproxy -f front.cfg 2>haproxy.log
    pids['haproxy']=$helper
}

# The instances that 400 requests reach.
reached() {
    "${inside[@]}" curl -fsS --noproxy '*' -m 20 --fail-early 'http://10.0.0.1/[1-400]' | sort -u
}

reaches_all_published() {
    [ "$(reached)" = "$(ask +short +bufsize=8192 +ignore _web._tcp.service.distdb SRV |
        sed -E 's/.* (..)(..)(..)(..)\.addr.*/0x\1 0x\2 0x\3 0x\4/' | xargs printf '%d.%d.%d.%d\n' | sort)" ]
}

# has_counted METRIC N
has_counted() {
    [ "$(count_of "$1")" -ge "$2" ]
}

count_of() {
    scrape metrics | grep -F "distdb_dns_$1 " | tail -n 1 | cut -d ' ' -f 2
}

# Waits for ten more of HAProxy's queries, as this metric counts them.
await_polls() {
    eventually has_counted "$1" $(($(count_of "$1") + 10))
}

@test "of 100 instances on a private address, HAProxy takes down only those that stop" {
    balance_many 100
    eventually reaches_all_published
    [ "$(reached | wc -l)" = 100 ]
    await_polls 'responses_total{code="NOERROR"}'
    refute grep 'going DOWN' haproxy.log
    for i in 1 2 3; do
        printf '%s\n' "delete services/web/$i" "put services/web/new$i 10.1.9.$i:8080" | ctl batch
        eventually reaches_all_published
    done
    await_polls 'responses_total{code="NOERROR"}'
    [ "$(grep -c 'going DOWN' haproxy.log)" = 3 ]
    has_metric 'truncated_total 0'
}

@test "of more instances than a datagram holds, HAProxy keeps using the same" {
    balance_many 300 's/web 200/web 300/'
    eventually reaches_all_published
    await_polls truncated_total
    refute grep 'going DOWN' haproxy.log
    stopped=$(reached | tail -n 1)
    ctl delete "$(ctl list services/ | grep -F "$stopped:" | cut -f 1)"
    eventually reaches_all_published
    await_polls truncated_total
    [ "$(grep -c 'going DOWN' haproxy.log)" = 1 ]
}

@test "a change at another node is visible within a second" {
    start_cluster 3
    start_dns
    eventually scrape readyz
    for i in {1..10}; do
        ctl --node node2 put services/web/a "192.0.2.$i"
        began=$(now_ms)
        eventually resolves "192.0.2.$i" web.service.distdb
        [ $(($(now_ms) - began)) -lt 1000 ]
    done
}
