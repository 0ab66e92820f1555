#!/usr/bin/env bash
# Measures three nodes on this machine, interleaved with three of etcd if it is installed, and
# prints a table of medians. Clients are spread over the nodes; a single one asks the leader.
#   tests/bench/rates.sh [ROW...]   only the rows whose names contain one of these texts
# DISTDB_BIN is where the binaries are. RUNS (3) and BENCH_SECONDS (3) say how long it takes.
# With BASE=DIR, the binaries in DIR, such as those of a release, take the place of etcd.
# With PASSWORDS=1, etcd's clients log in as a user whose permissions are checked.
set -euo pipefail
shopt -s inherit_errexit

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
export DISTDB_BIN=${DISTDB_BIN:-$root/target/release} LC_ALL=C ETCDCTL_API=3
PATH=$DISTDB_BIN:$PATH
RUNS=${RUNS:-3}
BENCH_SECONDS=${BENCH_SECONDS:-3}
# A range begins at any of the 10,000 keys, so those near the end have fewer than 1,000.
RANGE_KEYS=950
COMMANDS=100
BASE=${BASE:-}

dir=$(mktemp -d "${TMPDIR:-/tmp}/distdb-bench-XXXXXX")
export DISTDB_RUN=$dir DISTDB_RUNTIME_DIR=$dir
unset DISTDB_SOCKET DISTDB_HOST DISTDB_SESSION
wanted=$(printf '%s\n' "$@")
etcds=()
members=()
gateways=()

clean() {
    "$root/tests/cluster.sh" stop >/dev/null
    [ -z "$BASE" ] || at_base "$root/tests/cluster.sh" stop >/dev/null
    [ ${#etcds[@]} = 0 ] || kill -KILL "${etcds[@]}"
    rm -rf "$dir"
}

start_distdb() {
    local mode
    ETCD=${1:-0} "$root/tests/cluster.sh" start 3 >/dev/null
    for mode in causal broadcast; do distdbctl --node node1 mode set $mode/ $mode >/dev/null; done
}

at_base() {
    DISTDB_BIN=$BASE PATH=$BASE:$PATH DISTDB_RUN=$dir/base DISTDB_RUNTIME_DIR=$dir/base "$@"
}

# On a loopback address of its own, where ports are free.
start_etcd() {
    local host=127.$((RANDOM % 200 + 1)).$((RANDOM % 200)).1 n peers=''
    for n in 1 2 3; do peers+=,e$n=http://$host:2480$n; done
    for n in 1 2 3; do
        members+=("$host:2479$n")
        # The first one loses its patience first, and leads.
        etcd --name e$n --data-dir "$dir/e$n" --initial-cluster "${peers#,}" \
            --initial-election-tick-advance=false --election-timeout $((n == 1 ? 1000 : 10000)) \
            --{listen,initial-advertise}-peer-urls="http://$host:2480$n" \
            --{listen,advertise}-client-urls="http://$host:2479$n" >"$dir/e$n.log" 2>&1 &
        etcds+=($!)
        disown
    done
    for n in {1..20}; do
        ! etcd_load fill 200 60 "${members[0]}" 2>/dev/null || return 0
        sleep 0.5
    done
    tail -n 5 "$dir/e1.log" >&2
    return 1
}

# call_auth HOST:PORT PATH BODY
call_auth() {
    curl --silent --show-error --fail --noproxy '*' "http://$1/v3/auth/$2" --data "$3"
}

enable_auth() {
    local name
    for name in root bench; do
        call_auth "$1" user/add "{\"name\":\"$name\",\"password\":\"$name\"}"
        call_auth "$1" role/add "{\"name\":\"$name\"}"
        call_auth "$1" user/grant "{\"user\":\"$name\",\"role\":\"$name\"}"
    done
    call_auth "$1" role/grant '{"name":"bench","perm":{"permType":2,"key":"AA==","range_end":"AA=="}}'
    call_auth "$1" enable '{}'
} >/dev/null

# grpc_load OP COUNT SECONDS HOST:PORT...
grpc_load() {
    local token=
    [ "${PASSWORDS:-0}" = 0 ] ||
        token=$(call_auth "$4" authenticate '{"name":"bench","password":"bench"}' | jq -er .token)
    ETCD_LOAD_TOKEN=$token etcd_load "$@"
}

# How often a second a command runs.
commands() {
    local begun=${EPOCHREALTIME/./} n
    for ((n = 0; n < COMMANDS; n++)); do "$@" >/dev/null; done
    echo $((COMMANDS * 1000000 / (${EPOCHREALTIME/./} - begun)))
}

ours() {
    local flags=(--op "$1" --clients "$2")
    case $1 in
        true) commands "$(type -P true)" && return ;;
        command) commands distdbctl --node node1 put name alice && return ;;
        tokio | blocking) DISTDB_NODE=node1 "$DISTDB_BIN/examples/throughput" "$1" "$BENCH_SECONDS" && return ;;
        grpc-*) grpc_load "${1#*-}" "$2" "$BENCH_SECONDS" "${gateways[@]}" && return ;;
        watch) flags=(--op watch --watchers "$2") ;;
        causal | broadcast) flags=(--key-prefix "$1/" --clients "$2") ;;
    esac
    distdbctl --node node1,node2,node3 bench --keep --duration "$BENCH_SECONDS" -o json "${flags[@]}" |
        jq '.per_second // .events_per_second'
}

theirs() {
    [ "$1" != tokio ] || { ours blocking 64 && return; }
    [ -z "$BASE" ] || at_base ours "$@"
    [ ${#members[@]} -gt 0 ] || return 0
    case $1 in
        true | causal | broadcast) ;;
        command) ! hash etcdctl 2>/dev/null || commands etcdctl --endpoints "${members[0]}" put name alice ;;
        *) grpc_load "${1#grpc-}" "$2" "$BENCH_SECONDS" "${members[@]}" ;;
    esac
}

row() {
    local name=$1 op=$2 count=${3:-1} each=${4:-1} run one other
    grep -qF -- "$wanted" <<<"$name" || return 0
    for ((run = 0; run < RUNS; run++)); do
        one=$(ours "$op" "$count")
        other=$(theirs "$op" "$count")
        echo "[$one, ${other:-null}]"
    done | jq -rs --argjson each "$each" '
        def median(f): map(f) | sort | .[length / 2 | floor];
        (median(.[0]) * $each | round),
        if .[0][1] then (median(.[1]) * $each | round), (median(.[0] / .[1]) * 100 | round / 100)
        else "-", "-" end' | xargs printf "$format" "$name"
}

# The resident memory of some processes, in MiB.
resident() {
    local pid
    for pid; do cat "/proc/$pid/status"; done | awk '$1 == "VmRSS:" { kib += $2 } END { print int(kib / 1024) }'
}

# Fills new clusters, and compares all daemons and gateways with all members of etcd.
memory_row() {
    local name='MiB for 100,000 keys of 1 KB' one other
    { grep -qF -- "$wanted" <<<"$name" && [ ${#members[@]} -gt 0 ]; } || return 0
    clean
    mkdir "$dir"
    start_both
    # etcd_load ignores flow control, so its open requests must fit the initial window of 64 KiB.
    grpc_load large 50 600 "${gateways[0]}"
    # shellcheck disable=SC2046  # They are numbers.
    one=$(resident $(cat "$dir"/node?/{pid,etcd.pid}))
    grpc_load large 50 600 "${members[0]}"
    other=$(resident "${etcds[@]}")
    xargs printf "$format" "$name" <<<"$one $other $(jq -n "$one / $other * 100 | round / 100")"
}

start_both() {
    etcds=() members=()
    start_distdb 1
    mapfile -t gateways < <(sed 's/^/127.0.0.1:/' "$dir"/node?/etcd.port)
    etcd_load fill 200 60 "${gateways[0]}"
    ! hash etcd 2>/dev/null || start_etcd
    [ "${PASSWORDS:-0}" != 0 ] || return 0
    enable_auth "${gateways[0]}"
    [ ${#members[@]} = 0 ] || enable_auth "${members[0]}"
    export ETCDCTL_USER=bench:bench
}

trap clean EXIT
trap 'exit 130' INT TERM
ulimit -n "$(ulimit -Hn)"
if [ -n "$BASE" ]; then
    start_distdb
    at_base start_distdb
else
    # etcd 3.5, or else the one that is installed.
    ! reference=$("$root/tests/etcd-clients/install.sh" etcd) || PATH=$reference:$PATH
    start_both
fi
format='| %-30s | %9s | %9s | %5s |\n'
echo "$(nproc) cores, 10,000 keys of 256 B, synced; medians of $RUNS runs of $BENCH_SECONDS s"
xargs printf "$format" <<<"'per second' distdb $([ -n "$BASE" ] && echo base || echo etcd) ratio --- --: --: --:"
row 'puts, 1 client' put 1
row 'puts, 64 clients' put 64
row 'puts, 1000 clients' put 1000
row 'linearizable gets, 1 client' get 1
row 'linearizable gets, 64 clients' get 64
row 'compare and swap, 64 clients' cas 64
row 'keys in ranges, 8 clients' range 8 $RANGE_KEYS
row 'events to 100 watchers' watch 100
row 'events to 1000 watchers' watch 1000
row 'causal puts, 64 clients' causal 64
row 'broadcast puts, 64 clients' broadcast 64
if [ -z "$BASE" ]; then
    row 'gRPC puts, 1 client' grpc-put 1
    row 'gRPC puts, 64 clients' grpc-put 64
    row 'gRPC gets, 1 client' grpc-get 1
    row 'gRPC gets, 64 clients' grpc-get 64
fi
row 'tokio client / 64 blocking' tokio
row 'put as a command' command
row 'true as a command' true
memory_row
