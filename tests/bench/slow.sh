#!/usr/bin/env bash
# Measures clusters with slow disks and slow links, beside etcd if that is installed, and prints a
# table. strace delays the syncs of both. The links are between network namespaces, and need root.
#   tests/bench/slow.sh [ROW...]   only the rows whose names contain one of these texts
# DISTDB_BIN is where the binaries are. BENCH_SECONDS (8) is the length of a run with slow disks.
set -euo pipefail
shopt -s inherit_errexit

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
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

# shellcheck source=tests/bench/slow-links.sh
source "$root/tests/bench/slow-links.sh"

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
