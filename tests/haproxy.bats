#!/usr/bin/env bats
# Real dig, dnsmasq and HAProxy, with the settings of the manual, follow a rolling restart of three
# backends. `make haproxy` runs it. The backends are HAProxy, too, and all listen on the loopback.

load bats/common
load bats/dns

# The example of the manual that begins with $1.
example() {
    sed -n "/^$1/,/^\`/p" "$root/distdbctl/manual/dns.md" | sed "\$d; s/8600/$port/"
}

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
    example server= >dnsmasq.conf
    background dnsmasq --no-daemon --conf-file=dnsmasq.conf --no-resolv --no-hosts --bind-interfaces \
        --listen-address "$net.8" --port 8053 2>dnsmasq.log
    cat <(defaults) <(example resolvers) - >front.cfg <<END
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
