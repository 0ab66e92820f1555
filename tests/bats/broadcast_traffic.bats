#!/usr/bin/env bats
# What a repair in broadcast mode sends over a real link. The site, node2, runs on machine 2. All
# other members run on machine 1, so the site's interface carries only the site's traffic.

load common
load causal
load network

mode=raft

# member N MACHINE FLAG...: starts nodeN.
member() {
    nsenter --net --target "${namespaces[$2]}" "$bin/distdbd" --node "node$1" --enable-faults \
        --data-dir "$dir/data-node$1" --listen "$PRIVATE.$2:$((7100 + $1))" "${@:3}" \
        >>"$dir/node$1.log" 2>&1 </dev/null 3>&- 4>&- &
    pids[node$1]=$!
    eventually answers "node$1"
}

# Starts a cluster of so many members, in which cache/ is in broadcast mode.
start_with_site() {
    local n
    new_machines 1 2
    for n in 1 2; do add_address $n "$PRIVATE.$n"; done
    member 1 1 --bootstrap
    member 2 2 --observer --join "$(invite node1)"
    for ((n = 3; n <= $1; n++)); do member "$n" 1 --join "$(invite node1)"; done
    for ((n = 1; n <= $1; n++)); do wait_for "node$n" "members=$1"; done
    set_mode cache/ broadcast
}

# Writes 1,000 values of 1 KB through a node.
write_megabyte() {
    seq 1000 | awk '{ printf "put cache/%d %01000d\n", $1, $1 }' | ctl --node "$1" batch >/dev/null
}

# The bytes that the site has sent (tx) or received (rx), with the headers of TLS, TCP and IP.
site_bytes() {
    on 2 ip -json -statistics link show private | jq ".[0].stats64.$1.bytes"
}

# Puts a raft key through the site, and succeeds once the site has sent so many bytes in all.
puts_and_has_sent() {
    ctl --node node2 put progress x --timeout "$((3 * slowness))s" || touch failed
    (($(site_bytes tx) >= $1))
}

@test "a site that has missed one write of a cache of 1 MB fetches only a few kilobytes" {
    start_with_site 2
    write_megabyte node1
    wait_for node2 key cache/1000
    cut_off node2
    ctl --node node1 put cache/1 missed
    eventually sees_down node1 node2
    before=$(($(site_bytes tx) + $(site_bytes rx)))
    heal node2
    eventually holds node2 cache/1 missed
    eventually ctl --node node2 health
    bytes=$(($(site_bytes tx) + $(site_bytes rx) - before))
    echo "$bytes bytes"
    ((bytes <= 64000))
}

@test "a site on 2 Mbit/s keeps its lock and its raft puts while 19 members repair from it" {
    hash tc || skip "it needs tc"
    start_with_site 20
    on 2 tc qdisc add dev private root tbf rate 2mbit burst 16k latency 400ms
    on switch tc qdisc add dev port2 root tbf rate 2mbit burst 16k latency 400ms
    mkfifo stop
    background ctl --node node2 lock job -- sh -c 'touch locked; cat stop'
    holder=$helper
    eventually test -e locked
    cut_off node2
    write_megabyte node2
    before=$(site_bytes tx)
    heal node2
    wait_for node2 members=20
    # The whole repair takes 19 MB. Its first part lasts longer than the lease of the lock.
    # THIN_MEGABYTES=19 keeps the link thin for nearly all of it.
    for ((megabytes = 1; megabytes <= ${THIN_MEGABYTES:-4}; megabytes++)); do
        eventually puts_and_has_sent $((before + megabytes * 1000000))
    done
    [ ! -e failed ]
    on 2 tc qdisc delete dev private root
    # Twenty members on one machine each merge a megabyte.
    WAIT_SECONDS_MAX=$((3 * WAIT_SECONDS_MAX)) eventually have_one_state "${!pids[@]}"
    kill -0 "$holder"
    echo >stop
    wait "$holder"
    bytes=$(($(site_bytes tx) - before))
    echo "$bytes bytes"
    ((bytes < 19 * 1000000 * 2))
}
