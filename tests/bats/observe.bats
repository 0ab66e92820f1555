#!/usr/bin/env bats
# What a running node shows: metrics, slow requests, the journal, the watchdog, top, completion.

load common

mode=raft

metric() {
    ctl --node node1 metrics | awk -v name="$1" '$1 == name { print $2 }'
}

http() {
    printf '%s HTTP/1.1\r\nHost: x\r\n\r\n' "$1" | socat -t "$WAIT_SECONDS_MAX" - "TCP:127.0.0.1:$port"
}

@test "O7: metrics count requests, are few, and name no key" {
    start_cluster 3
    writes=$(metric distdb_write_duration_seconds_count)
    fill node1 20
    ctl --node node1 get key00001
    ctl --node node1 call transact '{"then":[{"op":"scan","key":"key00001"}]}'
    [ "$(metric distdb_write_duration_seconds_count)" = $((writes + 20)) ]
    [ "$(metric 'distdb_read_duration_seconds_bucket{le="+Inf"}')" = 2 ]
    [ "$(metric distdb_keys)" = 20 ]
    ctl --node node1 metrics >all
    [ "$(grep -c '^# TYPE' all)" -le 30 ]
    refute grep key000 all
    kill_node node2
    kill_node node3
    refute ctl --node node1 put a 1 --timeout $((300 * slowness))ms
    ctl --node node1 metrics | grep 'failures_total.* [1-9]'
}

@test "metrics are served on loopback, also beside silent and hostile connections" {
    start_single --metrics 0
    port=$(sed -n 's/.*serving metrics.*127.0.0.1:\([0-9]*\)$/\1/p' node1.log)
    for _ in {1..20}; do
        background socat -u "TCP:127.0.0.1:$port" /dev/null
    done
    head -c 1000000 /dev/zero | socat - "TCP:127.0.0.1:$port" || true
    http 'GET /metrics?a=b' | grep -x 'distdb_keys 0'
    [ "$(http 'HEAD /metrics' | tail -n 1)" = $'\r' ]
    http 'GET /' | grep '^HTTP/1.1 404'
    http 'POST /metrics' | grep '^HTTP/1.1 404'
    expect 71 "$bin/distdbd" --node b --listen 127.0.0.1:0 --data-dir b --bootstrap --metrics "$port"
    refused --node b --listen 127.0.0.1:0 --bootstrap --metrics everywhere
}

@test "a slow request is logged with the stage that was slow" {
    start_cluster 2 --enable-faults --election-timeout 10s --slow-request 900ms
    ctl --node node1 fault disk 1s
    ctl --node node1 put a 1
    eventually grep -E 'slow request op="put".* disk_ms=[0-9]{4} ' node1.log
    ctl --node node1 fault heal
    ctl --node node1 fault delay node2 1500ms --out
    ctl --node node1 get a
    eventually grep -E 'slow request op="get".* disk_ms=[0-9]{1,3} peers_ms=[0-9]{4} ' node1.log
}

@test "lines have journald's priorities only if they go to the journal" {
    touch node1.log
    JOURNAL_STREAM=$(stat -c %d:%i node1.log)
    export JOURNAL_STREAM
    start_cluster 2
    kill_node node2
    eventually grep '^<4>.*peer disconnected' node1.log
    grep '^<6>.*became leader' node1.log
    refute grep '^<' node2.log
    refute "$bin/distdbd" --node node1 --listen 127.0.0.1:0 --data-dir data-node1 2>>node1.log
    grep '^<3>distdbd: ' node1.log
}

is_fed() {
    [ "$(grep -o WATCHDOG=1 told | wc -l)" -ge "$1" ]
}

@test "O2: the watchdog is fed while the node idles or waits for its disk" {
    background socat -u "UNIX-RECV:$dir/notify" CREATE:told
    eventually test -S notify
    printf '#!/bin/bash\nWATCHDOG_PID=$$ exec "%s" "$@"\n' "$bin/distdbd" >distdbd
    chmod +x distdbd
    NOTIFY_SOCKET=$dir/notify WATCHDOG_USEC=200000 bin=$dir \
        spawn_node node1 --bootstrap --enable-faults --heartbeat-interval 10m --election-timeout 1h
    eventually is_fed 5
    ctl fault disk 60s
    background ctl put a 1
    eventually refute ctl live --timeout $((300 * slowness))ms
    expect 7 ctl live
    expect 7 ctl health
    ctl metrics | grep -E '^distdb_delay_seconds.*running_sync.. ([5-9]|[0-9]{2})'
    eventually is_fed $(($(grep -o WATCHDOG=1 told | wc -l) + 10))
}

@test "top shows leader, load, prefixes, locks, suspects and events in 80 columns" {
    start_cluster 3
    background ctl --node node2 bench --clients 1 --duration 2m --key-prefix hot/
    background ctl --node node1 lock $'long-\u00e4-name-that-does-not-fit-at-all' --value $'evil\e[2J' \
        -- tail -f /dev/null
    kill_node node3
    shows_all() {
        ctl top -d 300ms >page
        grep -q '^leader node1, term .*2 of 3 up' page && grep -qE '^node2 +follower up +[1-9].*ms' page &&
            grep -q '^! node3 is suspected by node1, node2' page && grep -q '^hot/ .*~.*all by evil' page &&
            grep -q 'node1 lost the connection to node3' page
    }
    eventually shows_all || { cat page && false; }
    [ "$(LC_ALL=C.UTF-8 wc -L <page)" -le 80 ]
    refute grep $'\e' page
    ctl top -d 100ms -o json | jq -es 'map(.state) == ["up", "up", "down"] and .[2].lag == null'
    ctl debug bundle - --keys >reports
    refute grep evil reports
}

@test "top draws without clearing the screen, and gives the terminal back" {
    start_single
    mkfifo keys
    exec 5<>keys
    type_into() {
        TERM=xterm script -qefc "stty cols 80 rows 24; stty -g >a; $bin/distdbctl top -d 100ms && stty -g >b" \
            shown <keys >/dev/null
    }
    background type_into
    has_frames() { [ "$(grep -c 'q quit' shown)" -ge 3 ]; }
    eventually has_frames
    kill_node node1
    eventually grep -q 'NOT CURRENT' shown
    printf q >&5
    wait "$helper"
    cmp a b
    refute grep distdbctl: shown
    refute grep -E $'\e\\[(2J|[0-9;]*m)' shown
    grep -q $'\e\\[?1049l' shown
}

# What bash offers for these words, the last of which is being typed.
offered() {
    bash -c 'source <("$1" completion bash)
        COMP_WORDS=("$@") COMP_CWORD=$(($# - 1))
        _distdbctl "$1" "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}" 2>/dev/null
        echo "${COMPREPLY[*]}"' - "$bin/distdbctl" "$@"
}

# offers EXPECTED WORD...: it is polled, because completion gives up after half a second.
offers() {
    [ "$(offered "${@:2}")" = "$1" ]
}

@test "completion knows keys, nodes and members" {
    start_cluster 2
    seq -f 'put big/%.0f 1' 1500 | ctl --node node1 batch >/dev/null
    for key in cfg/db/host cfg/db/port cfg/name 'odd $(touch run)' host:80; do
        ctl --node node1 put "$key" 1
    done
    eventually offers 'big/ cfg/ host:80 odd\ \$\(touch\ run\)' get ''
    eventually offers 'cfg/db/ cfg/name' --node node1 delete --prefix cfg/
    eventually offers 'odd\ \$\(touch\ run\)' get 'odd\ '
    eventually offers 80 get host : 8
    eventually offers 'node1 node2' get --node ''
    eventually offers node2 --node = node2
    eventually offers 'node1 node2' member remove n
    ctl --node node1 put -- --prefix 1
    ctl --node node1 put ';touch run' 1
    [[ $(offered get '') != *--prefix* ]]
    [ "$(offered get '""')" = '' ]
    eventually offers cfg/name wait key cfg/n
    offers_folder() { [[ $(offered get big/) == 'big/ '* ]]; }
    eventually offers_folder
    eventually offers history hist
    eventually offers --read get --rea
    [ "$(offered --node gone get c)" = '' ]
}
