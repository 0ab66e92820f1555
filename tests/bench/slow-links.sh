# shellcheck shell=bash
# The scenes of bench/slow.sh with thin and far links. That script sources this file.

: "${scene:?}" "${namespace:?}" "${PATIENCE:?}"
declare -A cells

# Thin links: node N has the address 10.77.0.N in a namespace of its own.

inside() {
    ip netns exec "$namespace-$1" "${@:2}"
}

make_link() {
    local n
    for n in 1 2; do ip netns add "$namespace-$n" && namespaces+=("$namespace-$n"); done
    ip link add thin netns "$namespace-1" type veth peer name thin netns "$namespace-2"
    for n in 1 2; do
        inside $n ip address add "10.77.0.$n/24" dev thin
        inside $n ip link set thin up
        inside $n ip link set lo up
        inside $n tc qdisc add dev thin root tbf rate "$1" burst 16k latency 400ms
    done
}

bytes_sent() {
    inside 1 cat /sys/class/net/thin/statistics/tx_bytes
}

has_sent() {
    [ "$(bytes_sent)" -ge "$1" ]
}

can_make_links() {
    (
        trap end_scene EXIT
        make_link 2mbit
    ) 2>/dev/null
}

distdb_inside() {
    launch "node$1" ip netns exec "$namespace-$1" distdbd --node "node$1" --data-dir "$scene/data$1" \
        --listen "10.77.0.$1:7101" "${@:2}"
}

etcd_inside() {
    launch "e$1" ip netns exec "$namespace-$1" etcd --name "e$1" --data-dir "$scene/e$1" \
        --{listen,initial-advertise}-peer-urls="http://10.77.0.$1:2380" "${@:2}"
}

# Each program has the same steps, on one node and then on two.

distdb_first() {
    distdb_inside 1 --bootstrap
    distdbctl --node node1 wait leader >/dev/null
}

distdb_fill() {
    sed 's/^/put /' | distdbctl --node node1 batch >/dev/null
}

distdb_second() {
    distdb_inside 2 --join "$(distdbctl --node node1 member invite 2>/dev/null)"
}

distdb_has() {
    distdbctl --node node2 get "$1" --read stale --timeout 1s
}

distdb_needs_second() {
    patiently has_voters 2
}

distdb_put() {
    distdbctl --node node1 put "$1"
}

distdb_get() {
    distdbctl --node node1 get "$1"
}

etcd_first() {
    etcd_inside 1 --initial-cluster e1=http://10.77.0.1:2380 --max-txn-ops 1000
    patiently inside 1 etcdctl put ready yes
}

etcd_fill() {
    sed 's/^/put /' | split --lines 1000 --filter "{ echo; cat; echo; echo; } |
        ip netns exec $namespace-1 etcdctl txn --interactive=false" >/dev/null
}

etcd_second() {
    inside 1 etcdctl member add e2 --peer-urls http://10.77.0.2:2380 >/dev/null
    etcd_inside 2 --initial-cluster e1=http://10.77.0.1:2380,e2=http://10.77.0.2:2380 \
        --initial-cluster-state existing
}

etcd_has() {
    inside 2 etcdctl get "$1" --consistency s --command-timeout 1s | grep -q .
}

etcd_needs_second() {
    patiently inside 2 etcdctl put ready yes
}

etcd_put() {
    inside 1 etcdctl put "$1" --command-timeout "${PATIENCE}s"
}

etcd_get() {
    inside 1 etcdctl get "$1" --command-timeout "${PATIENCE}s"
}

thin_join() {
    local program=$1 took
    make_link 2mbit
    "${program}_first"
    seq -f "key%.0f $(printf 'x%.0s' {1..170})" 6000 | "${program}_fill"
    "${program}_second"
    took=$(timed patiently "${program}_has" key6000)
    cells[$program]=$(printf '%s, %.1f MB sent' "$took" "$(bytes_sent)e-6")
}

thin_put() {
    local program=$1 reader enough
    make_link 5mbit
    "${program}_first"
    "${program}_second"
    "${program}_needs_second"
    echo value | "${program}_put" other >/dev/null
    head -c 750000 /dev/urandom | base64 --wrap 0 >"$scene/value"
    # The read begins when a tenth of the value has left.
    enough=$(($(bytes_sent) + 100000))
    (patiently has_sent $enough && timed "${program}_get" other) >"$scene/get" &
    reader=$!
    cells[$program]=$(timed "${program}_put" big <"$scene/value")
    wait $reader || true
    cells[$program]+=$'\n'$(<"$scene/get")
}

# A far link: three nodes, whose packets take 75 ms, and of which 1 % are lost in each direction.

make_far_link() {
    local n
    launch link far_link "$scene" 75 1
    patiently test -S "$scene/link.sock"
    for n in 1 2 3; do
        ip netns add "$namespace-$n" && namespaces+=("$namespace-$n")
        inside $n ip link set lo up
        launch "tun$n" ip netns exec "$namespace-$n" socat "TUN:10.77.0.$n/24,tun-name=far,iff-no-pi,iff-up" \
            "UNIX-SENDTO:$scene/link.sock,bind=$scene/$n.sock"
        patiently test -S "$scene/$n.sock"
    done
}

# Writers of all three modes run together, so that the links carry all kinds of messages. Elections
# and lost links count from the start of the first node.
far_writers() {
    local n mode term loads=(leader followers causal broadcast) writers=()
    make_far_link
    distdb_first
    term=$(distdb_term)
    for n in 2 3; do distdb_inside $n --join "$(distdbctl --node node1 member invite 2>/dev/null)"; done
    patiently has_voters 3 || { cells[$1]='no cluster' && return; }
    for mode in causal broadcast; do distdbctl --node node1 mode set $mode/ $mode >/dev/null; done
    for n in "${loads[@]}"; do
        far_load "$n" >"$scene/$n.json" &
        writers+=($!)
    done
    wait "${writers[@]}"
    # Both ends of a link report its loss.
    cells[$1]=$(cd "$scene" && jq -rs --argjson elections $(($(distdb_term) - term)) \
        --argjson lost $((($(times_logged 'peer disconnected') + 1) / 2)) \
        --argjson missed "$(times_logged 'missed writes')" '
        if length < 4 then error("a writer has not run") else . end |
        (.[0:2] | map(.p50_us / 1000 | round)) as [$leader, $follower] |
        "\($leader) ms; \($follower) ms; \(map(.failures) | add + $missed) fail",
        "\($elections) elections, \($lost) links lost"' "${loads[@]/%/.json}")
}

far_load() {
    local seconds=$((4 * BENCH_SECONDS)) flags failures=0 end
    case $1 in
        leader) flags=(--node node1 --clients 22) ;;
        followers) flags=(--node 'node2,node3' --clients 42) ;;
        causal) flags=(--node 'node1,node2,node3' --clients 8 --acks all) ;;
        # This mode waits for no peer, so its writer pauses by itself.
        broadcast)
            for ((end = SECONDS + seconds; SECONDS < end; )); do
                distdbctl --node node2 put broadcast/key value >/dev/null || failures=$((failures + 1))
                sleep 0.05
            done
            echo "{\"failures\": $failures}" && return
            ;;
    esac
    distdbctl bench --keep --duration $seconds --timeout 5s -o json --key-prefix "$1/" "${flags[@]}" 2>/dev/null
}

times_logged() {
    cat "$scene"/node?.log | grep -c "$1" || true
}
