#!/usr/bin/env bash
# Measures clusters with slow disks and slow links, beside etcd if that is installed, and prints a
# table. strace delays the syncs of both. The links are between network namespaces, and need root.
#   tests/bench-slow.sh [ROW...]   only the rows whose names contain one of these texts
# DISTDB_BIN is where the binaries are. BENCH_SECONDS (8) is the length of a run with slow disks.
set -euo pipefail
shopt -s inherit_errexit

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
export LC_ALL=C ETCDCTL_API=3
PATH=${DISTDB_BIN:-$root/target/release}:$PATH:$root/target/release
BENCH_SECONDS=${BENCH_SECONDS:-8}
# What has not happened after so many seconds counts as never.
PATIENCE=30

dir=$(mktemp -d "${TMPDIR:-/tmp}/distdb-bench-XXXXXX")
export DISTDB_RUNTIME_DIR=$dir/scene DISTDB_TIMEOUT=${PATIENCE}s
unset DISTDB_SOCKET DISTDB_HOST DISTDB_SESSION
scene=$DISTDB_RUNTIME_DIR
wanted=$(printf '%s\n' "$@")
# A loopback address of its own, where ports are free.
loopback=127.$((RANDOM % 200 + 1)).$((RANDOM % 200)).1
namespace=distdb-bench-$$
groups=()
namespaces=()
# For each of distdb and etcd, the cells of the last scene.
declare -A cells

# Starts a daemon in a process group of its own, with a log of this name.
launch() {
    setsid "${@:2}" >>"$scene/$1.log" 2>&1 </dev/null &
    groups+=($!)
    disown
}

# The same with syncs that take $2 milliseconds longer.
launch_slow() {
    local syncs=fsync,fdatasync strace=()
    [ "$2" = 0 ] || strace=(strace -f --seccomp-bpf -o /dev/null -e "trace=$syncs"
        -e "inject=$syncs:delay_exit=$(($2 * 1000))")
    launch "$1" "${strace[@]}" "${@:3}"
}

stop_daemons() {
    local group
    for group in "${groups[@]}"; do kill -KILL -- "-$group" 2>/dev/null || true; done
    for group in "${groups[@]}"; do patiently has_ended "$group" || true; done
    groups=()
}

has_ended() {
    # A zombie may stay in a container, but has closed its files.
    ! pgrep --pgroup "$1" --runstates D,R,S,T,t
}

end_scene() {
    local name
    stop_daemons
    for name in "${namespaces[@]}"; do ip netns delete "$name"; done
    namespaces=()
    rm -rf "$scene"
}

patiently() {
    local deadline=$((SECONDS + PATIENCE))
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $deadline ] || return 1
        sleep 0.05
    done
}

# Prints how long a command takes to succeed.
timed() {
    local begun=${EPOCHREALTIME/./}
    "$@" >/dev/null 2>&1 || { echo "not within $PATIENCE s" && return; }
    printf '%.1f s\n' "$((${EPOCHREALTIME/./} - begun))e-6"
}

has_voters() {
    [ "$(distdbctl --node node1 members -o json | jq -s '[.. | select(.role? | IN("leader", "follower"))] | length')" = "$1" ]
}

# Slow disks. Each function takes the delays of three nodes, and makes the first one the leader.

distdb_start() {
    local n join=(--bootstrap)
    # The cluster is formed on fast disks.
    for n in 1 2 3; do
        launch node$n distdbd --node node$n --data-dir "$scene/data$n" --listen "$loopback:2470$n" "${join[@]}"
        distdbctl --node node$n wait "members=$n" >/dev/null
        join=(--join "$(distdbctl --node node1 member invite 2>/dev/null)")
    done
    patiently has_voters 3
    stop_daemons
    for n in 1 2 3; do
        launch_slow node$n "${!n}" distdbd --node node$n --data-dir "$scene/data$n" --listen "$loopback:2470$n"
    done
    patiently distdbctl --node node1 put ready yes || echo 'distdb does not take writes' >&2
    patiently distdbctl --node node1 member transfer node1 || echo 'node1 of distdb does not lead' >&2
}

etcd_start() {
    local n peers='' timeout
    for n in 1 2 3; do peers+=,e$n=http://$loopback:2480$n; done
    for n in 1 2 3; do
        # The first one loses its patience first, and leads. Elections are counted with the default.
        timeout=$((n == 1 || $2 > 100 ? 1000 : 10000))
        launch_slow e$n "${!n}" etcd --name e$n --data-dir "$scene/e$n" --initial-cluster "${peers#,}" \
            --initial-election-tick-advance=false --election-timeout $timeout \
            --{listen,initial-advertise}-peer-urls="http://$loopback:2480$n" \
            --{listen,advertise}-client-urls="http://$loopback:2479$n"
    done
    for n in 1 2 3; do
        patiently etcd_load put 1 1 "$loopback:2479$n" || echo 'etcd does not take writes' >&2
    done
}

# Takes the operation and the seconds; 64 writers are spread over the nodes, a reader asks the first.
distdb_ask() {
    local flags=(--node node1 --op get --clients 1 --keys 1 --key-prefix read/)
    [ "$1" != stale ] || flags+=(--read stale)
    [ "$1" != put ] || flags=(--node 'node1,node2,node3' --op put --clients 64)
    distdbctl bench --keep --duration "$2" --timeout 5s -o json "${flags[@]}" 2>/dev/null || true
}

etcd_ask() {
    local members=("$loopback":2479{1,2,3})
    etcd_load --times "$1" "$([ "$1" = put ] && echo 64 || echo 1)" "$2" "${members[@]}" || true
}

distdb_term() {
    distdbctl status --all -o json | jq -s '[.. | .term? | numbers] | max'
}

etcd_term() {
    cat "$scene"/e?.log | grep -oP 'became (candidate|follower|leader) at term \K[0-9]+' | sort -n | tail -n 1
}

# Takes the program, the reader's operation or -, and the delays.
slow_disks() {
    local program=$1 read=$2 load=${1}_ask term writers
    "${program}_start" "${@:3}"
    term=$("${program}_term")
    # The writers begin before the reader and end after it.
    "$load" put $((BENCH_SECONDS + 2)) >"$scene/put.json" &
    writers=$!
    sleep 0.5
    { [ "$read" = - ] || "$load" "$read" "$BENCH_SECONDS"; } >"$scene/read.json"
    wait $writers
    cells[$program]=$(jq -rn --slurpfile put "$scene/put.json" --slurpfile read "$scene/read.json" \
        --arg read_op "$read" --argjson elections $(($("${program}_term") - term)) '
        def ms(f): if . == null or .requests == .failures then "all fail" else
            "\(f / 1000 | if . < 10 then . * 10 | round / 10 else round end) ms" +
            if .failures > 0 then ", \(.failures) fail" else "" end end;
        "\($elections) election\(if $elections == 1 then "" else "s" end)" as $changes |
        if $read_op == "-" then
            "\($changes), \($put[0].failures // "all") puts fail"
        else
            ($put[0] | ms(.p50_us)) + if $elections > 0 then ", \($changes)" else "" end,
            ($read[0] | ms(if $read_op == "stale" then .max_us else .p50_us end))
        end')
}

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
    inside 1 etcdctl put "$1" --command-timeout ${PATIENCE}s
}

etcd_get() {
    inside 1 etcdctl get "$1" --command-timeout ${PATIENCE}s
}

thin_join() {
    local program=$1 took
    make_link 2mbit
    "${program}_first"
    seq -f "key%.0f $(printf 'x%.0s' {1..170})" 6000 | "${program}_fill"
    "${program}_second"
    took=$(timed patiently "${program}_has" key6000)
    cells[$program]=$(printf '%s, %.1f MB sent' "$took" "$(inside 1 cat /sys/class/net/thin/statistics/tx_bytes)e-6")
}

thin_put() {
    local program=$1 reader
    make_link 5mbit
    "${program}_first"
    "${program}_second"
    "${program}_needs_second"
    echo value | "${program}_put" other >/dev/null
    head -c 750000 /dev/urandom | base64 --wrap 0 >"$scene/value"
    (sleep 0.3 && timed "${program}_get" other >"$scene/get") &
    reader=$!
    cells[$program]=$(timed "${program}_put" big <"$scene/value")
    wait $reader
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

# Takes a scene with its arguments, and then the name and the target of each of its rows.
rows() {
    local play program at=1 programs=(distdb)
    read -ra play <<<"$1"
    shift
    printf '%s\n' "$@" | sed -n '1~2p' | grep -qF -- "$wanted" || return 0
    cells=([distdb]='skipped: needs root')
    if [[ ${play[0]} == thin_* ]]; then
        ! hash etcd etcdctl 2>/dev/null || programs+=(etcd)
        can_make_links || { programs=() && skipped+=("$1"); }
    elif [[ ${play[0]} == far_* ]]; then
        { can_make_links && [ -c /dev/net/tun ]; } || { programs=() && skipped+=("$1"); }
    else
        ! hash etcd 2>/dev/null || programs+=(etcd)
    fi
    for program in "${programs[@]}"; do
        mkdir "$scene"
        "${play[0]}" "$program" "${play[@]:1}"
        end_scene
    done
    for ((; $# > 0; at++)); do
        line "$1" "$(sed -n ${at}p <<<"${cells[etcd]:-}")" "$(sed -n ${at}p <<<"${cells[distdb]}")" "$2"
        shift 2
    done
}

line() {
    printf '| %-56s | %-28s | %-28s | %-23s |\n' "$1" "${2:--}" "$3" "$4"
}

trap 'end_scene; rm -rf "$dir"' EXIT
trap 'exit 130' INT TERM
skipped=()
echo "$(nproc) cores; three nodes, 64 writers spread over them, one reader at the leader; medians of $BENCH_SECONDS s"
line '' "$(etcd --version 2>/dev/null | sed -n '1s/ Version://p' | grep . || echo 'etcd (not installed)')" distdb 'must reach'
line --- --- --- ---
rows 'slow_disks get 10 10 10' \
    'all syncs 10 ms: put' '<= 23 ms' \
    'all syncs 10 ms: linearizable get beside the writers' '<= 2 ms'
rows 'slow_disks stale 300 0 0' \
    "the leader's syncs 300 ms: put" '<= 30 ms' \
    "the leader's syncs 300 ms: slowest stale get there" '<= 50 ms'
rows 'slow_disks - 700 700 700' 'all syncs 700 ms' 'no election, no failure'
rows thin_join 'a 2 Mbit/s link: join with 6,000 small keys' '<= 10 s, <= 1.7 MB'
rows thin_put \
    'a 5 Mbit/s link to a needed voter: one put of 1 MB' '<= 4 s' \
    'the same link: linearizable get during that put' 'before the put'
rows far_writers \
    '150 ms, 1 % loss on all links: put at leader; follower' 'no failure' \
    "the same links, for $((4 * BENCH_SECONDS)) s and without a reader" 'no election'
for name in "${skipped[@]}"; do
    echo "skipped '$name': it needs root, ip, tc and /dev/net/tun, for network namespaces" >&2
done
