#!/usr/bin/env bats
# distdb-dns, asked by a real dig.

load common
load dns
load agents
load traffic

WEB=web.service.distdb

# A node with one instance of `web`, and a server with these flags.
serve_web() {
    start_single
    ctl put services/web/a 192.0.2.1:80
    start_dns "$@"
    eventually scrape readyz
}

@test "A, AAAA and SRV follow register, over UDP and TCP, in any letter case" {
    serve_web
    printf 'put services/%s\n' 'web/b 192.0.2.1:81' 'WEB/c 192.0.2.3' 'web/d 192.0.2.1:80' | ctl batch
    background "$bin/distdbctl" register web '[2001:db8::1]:82' -- tail -f /dev/null
    eventually resolves 2001:db8::1 $WEB AAAA
    v4=c0000201.addr.distdb. v6=20010db8000000000000000000000001.addr.distdb.
    resolves '192.0.2.1 192.0.2.3' $WEB
    resolves '192.0.2.1 192.0.2.3 2001:db8::1' +tcp +keepopen $WEB A $WEB AAAA
    responds 'qr aa rd;*ANSWER SECTION:?wEb.SERVICE.distDB.' wEb.SERVICE.distDB
    for name in $WEB _web._tcp.service.distdb _web._udp.distdb; do
        resolves "1 1 80 $v4 1 1 81 $v4 1 1 82 $v6" "$name" SRV
    done
    responds "ADDITIONAL: 3*ADDITIONAL SECTION*$v4*192.0.2.1" $WEB SRV
    kill "$helper"
    eventually resolves '' $WEB AAAA
    resolves '192.0.2.1 2001:db8::1' $v4 A $v6 AAAA
    eventually responds '192.0.2.1?192.0.2.3' +short $WEB
    eventually responds '192.0.2.3?192.0.2.1' +short $WEB
}

@test "a missing type gets an empty answer, and only a missing name NXDOMAIN, both with the SOA" {
    serve_web --ttl 7s
    ctl put services/primary.db/a 192.0.2.2:5432
    eventually resolves 192.0.2.2 primary.db.service.distdb
    resolves '1 1 5432 c0000202.addr.distdb.' _db._primary.service.distdb SRV
    soa='ANSWER: 0, AUTHORITY: 1*distdb.*7?IN?SOA* 7'
    for name in $WEB {,addr.,service.,_tcp.service.,db.service.}distdb; do
        responds "NOERROR*$soa" "$name" AAAA
    done
    responds "NOERROR*$soa" $WEB TYPE4711
    for name in {we.service,a.web.service,web,c00002.addr,'primary\.db.service'}.distdb; do
        responds "NXDOMAIN*$soa" "$name"
    done
    responds 'ANSWER: 1*SOA' distdb SOA
    ctl delete services/web/a
    eventually responds NXDOMAIN $WEB
}

@test "it answers only queries for its domains, and offers no recursion" {
    serve_web --domain Consul.,dc1.consul,dc2.eu.consul
    responds 'NOERROR*ANSWER: 0' eu.consul
    responds NXDOMAIN dc3.eu.consul
    resolves 192.0.2.1 web.service.consul
    resolves '1 1 80 c0000201.addr.dc1.consul.' web.service.dc1.consul SRV
    for name in $WEB . web.service.myconsul; do
        responds 'REFUSED*flags: qr rd;' "$name"
    done
    responds REFUSED web.service.consul CH TXT
    responds 'Transfer failed' consul AXFR
    responds NOTIMP +opcode=update consul
    responds FORMERR +header-only
    has_metric 'responses_total{code="NOTIMP"} 1'
    ! command -v promtool || scrape metrics | promtool check metrics
}

@test "EDNS and truncation" {
    serve_web
    seq 100 | sed 's|.*|put services/web/& 192.0.2.&:80|' | ctl batch >/dev/null
    eventually responds 'ANSWER: 100,*(TCP)' $WEB
    responds ' tc *ANSWER: 29,*ADDITIONAL: 0' +noedns +ignore $WEB
    responds 'ANSWER: 100,*(UDP)' +bufsize=4096 $WEB SRV
    responds 'BADVERS*ANSWER: 0*version: 0' +edns=1 +noednsnegotiation $WEB
    responds 'NOERROR*flags: do; udp' +dnssec +ednsopt=100 +ednsflags=0x40 +zflag $WEB
}

@test "a value that is no address is skipped, and only its key is logged" {
    serve_web
    printf 'put services/%s\n' 'web/a hunter2' 'web/b 0.0.0.0:80' 'web/c 192.0.2.3:65536' \
        'web 192.0.2.4' 'a..b/c 192.0.2.5' | ctl batch
    ctl put services/web/d $' 192.0.2.6:80\r\n'
    eventually resolves 192.0.2.6 $WEB
    has_metric 'skipped_keys 5'
    eventually grep 'skipping services/web/a' dns.log
    refute grep hunter2 dns.log
    ctl delete --prefix services/
    eventually has_metric 'skipped_keys 0'
}

@test "before its first load it answers SERVFAIL, also beside a node that has not joined" {
    start_dns
    responds SERVFAIL $WEB
    scrape livez
    refute scrape readyz
    kill_node dns
    start_node node1 --join "$NOWHERE"
    start_dns
    eventually grep "can't follow" dns.log
    responds SERVFAIL $WEB
    kill_node node1
    data_dir=$dir/new start_single
    eventually responds NXDOMAIN $WEB
}

@test "it answers without a majority or a daemon, starts without a majority, and catches up" {
    start_cluster 2
    ctl --node node1 put services/web/a 192.0.2.1:80
    start_dns
    eventually has_metric 'current 1'
    kill_node node2
    eventually has_metric 'current 0'
    resolves 192.0.2.1 $WEB
    kill_node node1
    resolves 192.0.2.1 $WEB
    kill "${pids[dns]}"
    reap dns
    [ "$status" = 0 ]
    start_node node1
    start_dns
    eventually scrape readyz
    resolves 192.0.2.1 $WEB
    start_node node2
    ctl --node node2 put services/web/a 192.0.2.2:80
    eventually resolves 192.0.2.2 $WEB
}

@test "it loads everything again after a compaction that it missed, and after a restore" {
    serve_web
    ctl backup first.backup
    kill -STOP "${pids[dns]}"
    kill_node node1
    start_single
    ctl delete services/web/a
    ctl compact "$(ctl put services/web/b 192.0.2.2:80 -v)"
    kill -CONT "${pids[dns]}"
    eventually resolves 192.0.2.2 $WEB
    kill_node node1
    data_dir=$dir/restored start_node node1 --restore first.backup
    eventually resolves 192.0.2.1 $WEB
}

@test "it follows its permissions, and answers SERVFAIL without any" {
    setpriv --reuid nobody true 2>/dev/null || skip "only root can act as other users"
    chmod a+x "$BATS_RUN_TMPDIR"
    cp "$bin/distdb-dns" .
    dns=(setpriv --reuid 70001 --regid 70001 --clear-groups ./distdb-dns)
    start_single --socket-mode 0666
    ctl put services/web/a 192.0.2.1:80
    ctl access allow --yes 70001 read other/
    start_dns
    eventually grep "can't follow" dns.log
    responds SERVFAIL $WEB
    ctl access allow 70001 read services/
    eventually resolves 192.0.2.1 $WEB
    ctl access remove 70001
    eventually responds SERVFAIL $WEB
}

@test "on an agent, it follows rules that grow and shrink, also after a lost link" {
    start_node member --bootstrap
    export DISTDB_NODE=member
    printf 'put services/%s\n' 'web/a 192.0.2.1' 'db/a 192.0.2.2' 'db/b wrong' | ctl batch
    ctl access allow role:dns read services/db/
    start_agent node1 --join "$(invite member --agent dns)"
    start_dns
    eventually has_metric 'current 1'
    responds NXDOMAIN $WEB
    ctl access allow role:dns read services/
    eventually resolves 192.0.2.1 $WEB
    kill_node node1
    start_agent node1
    ctl put services/web/a 192.0.2.3
    eventually resolves 192.0.2.3 $WEB
    ctl access remove role:dns read services/
    eventually responds NXDOMAIN $WEB
    resolves 192.0.2.2 db.service.distdb
    [ "$(grep -c skipping dns.log)" = 1 ]
}

# Starts a server that may read app and 1,000 instances of db, but not web. Its traffic is recorded.
start_limited_dns() {
    start_node member --bootstrap --fsync never
    export DISTDB_NODE=member
    seq -f 'put services/db/%.0f 192.0.2.2' 1000 | ctl batch >/dev/null
    printf 'put services/%s\n' 'web/a 192.0.2.1' 'app/a 192.0.2.3' | ctl batch
    for service in db app; do ctl access allow role:dns read services/$service/; done
    start_agent agent --join "$(invite member --agent dns)"
    start_relay agent
    mkdir "$DISTDB_RUNTIME_DIR/node1"
    ln -s "$PWD/relay.sock" "$(socket node1)"
    start_dns
    eventually has_metric 'current 1'
}

@test "with a role for some services, it loads them again only if the rules have changed" {
    start_limited_dns
    # It compares its copy with the node's checksum only once.
    eventually grep -q '"checksum"' received
    reset_traffic
    ctl put services/app/b 192.0.2.4 --ttl 1h
    ctl txn 'put services/db/1 192.0.2.5; delete services/db/2; put services/web/b 192.0.2.6'
    eventually resolves '192.0.2.3 192.0.2.4' app.service.distdb
    refute has_requests 1 list
    traffic_is_below 50000
    # The number of keys stays the same.
    ctl access allow role:dns read services/web/
    ctl access remove role:dns read services/app/
    eventually resolves '192.0.2.1 192.0.2.6' $WEB
    eventually responds NXDOMAIN app.service.distdb
}

@test "it notices a change that a rule has hidden for a moment" {
    start_limited_dns
    ctl access remove role:dns read services/app/
    ctl put services/app/a 192.0.2.4
    ctl access allow role:dns read services/app/
    eventually resolves 192.0.2.4 app.service.distdb
}

@test "by default it listens only on loopback" {
    unshare --net true 2>/dev/null || skip 'it needs a network namespace'
    background unshare --net sh -c 'ip link set lo up && exec "$0" --node node1' "${dns[@]}" 2>dns.log
    eventually grep -q "can't follow" dns.log
    [ "$(grep -oP 'listen=\K\S+' dns.log)" = 127.0.0.1:8600 ]
}

@test "silent connections are closed, and keep no query out" {
    serve_web
    crowd() {
        for _ in {1..300}; do exec {fd}<>"/dev/tcp/127.0.0.1/$port"; done
        resolves 192.0.2.1 +tcp $WEB
        open=(/proc/"${pids[dns]}"/fd/*)
        [ ${#open[@]} -lt 280 ]
        printf '\0' >&"$fd"
        timeout "$WAIT_SECONDS_MAX" cat <&"$fd"
    }
    (crowd)
}

@test "a wrong setting is named" {
    serve_web
    for flag in --domain={.,a..b,'a b'} --ttl={500ms,2h} --max-records={0,all} \
        --listen={udp://127.0.0.1:0,"127.0.0.1:$port"}; do
        DISTDB_DNS_LISTEN=127.0.0.1:0 expect 78 timeout "$WAIT_SECONDS_MAX" "${dns[@]}" "$flag"
        [[ $stderr == *"${flag#*=}"* ]]
    done
}

@test "it answers SERVFAIL once its member is removed, but not while that is down" {
    start_cluster 3
    ctl --node node1 put services/web/a 192.0.2.1:80
    restart_dns
    kill -TERM "${pids[node1]}"
    reap node1
    eventually has_metric 'current 0'
    resolves 192.0.2.1 $WEB
    start_node node1
    eventually has_metric 'current 1'
    eventually ctl --node node2 member remove node1
    eventually responds SERVFAIL $WEB
    refute scrape readyz
}

@test "it answers SERVFAIL once its member learns at a start that it was removed" {
    start_cluster 3
    ctl --node node1 put services/web/a 192.0.2.1:80
    restart_dns
    kill_node node1
    eventually ctl --node node2 member remove node1
    resolves 192.0.2.1 $WEB
    spawn_node node1
    eventually responds SERVFAIL $WEB
}
