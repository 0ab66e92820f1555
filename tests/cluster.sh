#!/usr/bin/env bash
# Starts and stops a cluster on this machine, for experiments:
#   tests/cluster.sh start [N]   N nodes (3), each below RUN/NAME; running ones are left alone
#   tests/cluster.sh stop        stops only those nodes
# DISTDB_BIN is where the binaries are; RUN is $DISTDB_RUN, or ./run.
# With ETCD=1, each node gets a gateway for etcd's clients. LAB is the mode of a new cluster.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
bin=${DISTDB_BIN:-$root/target/release}
run=${DISTDB_RUN:-$root/run}
endpoints=

# Of a socket's path. The longest one here ends in /node9999/control.sock.
SOCKET_PATH_BYTES_MAX=107
START_SECONDS_MAX=$((30 * ${TEST_SLOWNESS:-1}))
# The daemon promises 5 s.
STOP_SECONDS_MAX=10

die() {
    echo "cluster.sh: $1" >&2
    exit 1
}

# Looks again and again whether the command succeeds, for so many seconds.
within() {
    local deadline=$((SECONDS + $1))
    shift
    until "$@"; do
        [ $SECONDS -lt $deadline ] || return 1
        sleep 0.02
    done
}

# Where sockets go: RUN, or if paths below it would be too long, a short one behind a link.
open_run() {
    local longest=$run/node9999/control.sock short
    [ ! -L "$run" ] || [ -d "$run" ] || rm "$run"
    if [ ! -e "$run" ] && [ ${#longest} -gt $SOCKET_PATH_BYTES_MAX ]; then
        short=$(mktemp -d "${TMPDIR:-/tmp}/distdb-XXXXXX")
        ln -s "$short" "$run"
        echo "$run is too long for sockets: it is a link to $short" >&2
    fi
    mkdir -p "$run"
    run=$(cd "$run" && pwd -P)
    longest=$run/node9999/control.sock
    [ ${#longest} -le $SOCKET_PATH_BYTES_MAX ] ||
        die "$longest has more than $SOCKET_PATH_BYTES_MAX bytes; set DISTDB_RUN to a shorter directory"
}

ctl() {
    DISTDB_RUNTIME_DIR=$run "$bin/distdbctl" --node "$@"
}

# Whether the command line of the process in pid file $1 begins with the other arguments. The pid
# may belong to a later process by now.
runs() {
    local pid='' words=()
    read -r pid 2>/dev/null <"$1" || [ -n "$pid" ] || return 1
    shift
    mapfile -t -d '' words 2>/dev/null <"/proc/$pid/cmdline" || return 1
    [ ${#words[@]} -gt 0 ] && [ "${words[0]##*/} ${words[*]:1:$#-1}" = "$*" ]
}

is_running() {
    runs "$run/$1/pid" distdbd --node "$1" --runtime-dir "$run"
}

# The peer port of the last start: members that restart all at once find each other there.
last_address() {
    cat "$run/$1/address" 2>/dev/null || echo 127.0.0.1:0
}

launch() {
    local name=$1 dir=$run/$1
    shift
    mkdir -p "$dir"
    rm -f "$dir/peer.addr"
    # A session of its own: ctrl-C in this terminal is not meant for it.
    setsid "$bin/distdbd" --node "$name" --runtime-dir "$run" --data-dir "$dir/data" \
        --listen "$(last_address "$name")" --enable-faults "$@" \
        >>"$dir/log" 2>&1 </dev/null &
    echo $! >"$dir/pid"
    if within $START_SECONDS_MAX has_settled "$name" "$!" && is_live "$name"; then
        cp "$dir/peer.addr" "$dir/address"
    else
        tail -n 5 "$dir/log" >&2
        die "$name did not start; its log is $dir/log"
    fi
}

# The node is restarted, because `explain` warns of a member that keeps --bootstrap.
create_cluster() {
    local mode=${LAB:-${DISTDB_MODE:-raft}}
    echo "$mode" >"$run/mode"
    launch "$1" --bootstrap --mode "$mode"
    kill -TERM "$(<"$run/$1/pid")"
    wait "$(<"$run/$1/pid")" || die "$1 did not stop in order; its log is $run/$1/log"
    launch "$1"
}

check_mode() {
    local mode
    if [ -z "${LAB:-}" ] || ! compgen -G "$run/*/data/node" >/dev/null; then return; fi
    # Earlier versions created only clusters in raft mode, and did not note that.
    mode=$(cat "$run/mode" 2>/dev/null || echo raft)
    [ "$mode" = "$LAB" ] || die "$run has a cluster in $mode mode; run make cluster-stop, and delete it"
}

# The gateway would only refuse the cluster after all nodes have started.
check_gateway_mode() {
    local mode=${LAB:-${DISTDB_MODE:-raft}}
    ! compgen -G "$run/*/data/node" >/dev/null || mode=$(cat "$run/mode" 2>/dev/null || echo raft)
    [ "${ETCD:-0}" = 0 ] || [ "$mode" = raft ] ||
        die "ETCD=1 needs a cluster in raft mode, not in $mode mode; leave out ETCD=1, or use LAB=raft"
}

is_live() {
    ctl "$1" live >/dev/null 2>&1
}

# Whether node $1 answers, or its process $2 has ended and never will.
has_settled() {
    is_live "$1" || ! kill -0 "$2" 2>/dev/null
}

names() {
    seq -f 'node%.0f' "$1"
}

first_running() {
    local name
    for name; do
        if is_running "$name"; then
            echo "$name"
            return
        fi
    done
}

start() {
    local count=$1 name first token all known=() started=0
    mapfile -t all < <(names "$count")
    # Those with data come first: an invitation needs their majority.
    for name in "${all[@]}"; do
        [ ! -e "$run/$name/data/node" ] || known+=("$name")
    done
    for name in "${known[@]}" "${all[@]}"; do
        ! is_running "$name" || continue
        first=$(first_running "${all[@]}")
        if [ -e "$run/$name/data/node" ]; then
            launch "$name"
        elif [ -n "$first" ]; then
            token=$(ctl "$first" --timeout ${START_SECONDS_MAX}s member invite --name "$name")
            DISTDB_JOIN=$token launch "$name"
        else
            create_cluster "$name"
        fi
        started=$((started + 1))
    done
    for name in "${all[@]}"; do
        ctl "$name" --timeout ${START_SECONDS_MAX}s wait "members=$count" >/dev/null ||
            die "$name sees fewer than $count members; its log is $run/$name/log"
    done
    [ $started -gt 0 ] || echo "The cluster of $count runs already."
}

is_gateway_running() {
    runs "$run/$1/etcd.pid" distdb-etcd --socket "$run/$1/control.sock"
}

# Whether a process listens on this TCP port, by the kernel's table.
is_listening() {
    grep -qsE "^ *[0-9]+: [0-9A-F]+:$(printf %04X "$1") [0-9A-F:]+ 0A " /proc/net/tcp /proc/net/tcp6
}

# Its port is drawn once, below those of outgoing connections, and kept for later starts.
launch_gateway() {
    local dir=$run/$1 port
    ! is_gateway_running "$1" || return 0
    port=$(cat "$dir/etcd.port" 2>/dev/null) || port=$((20000 + RANDOM % 10000))
    while is_listening "$port"; do port=$((port + 1)); done
    echo "$port" >"$dir/etcd.port"
    setsid "$bin/distdb-etcd" --socket "$dir/control.sock" --listen "127.0.0.1:$port" --insecure \
        >>"$dir/etcd.log" 2>&1 </dev/null &
    echo $! >"$dir/etcd.pid"
    if ! within $START_SECONDS_MAX is_listening "$port"; then
        tail -n 5 "$dir/etcd.log" >&2
        die "the gateway of $1 did not start; its log is $dir/etcd.log"
    fi
}

start_gateways() {
    local name
    for name in $(names "$1"); do
        launch_gateway "$name"
        endpoints+=,http://127.0.0.1:$(<"$run/$name/etcd.port")
    done
}

stop_gateways() {
    local file name
    for file in "$run"/*/etcd.pid; do
        name=$(basename "$(dirname "$file")")
        # It has no data, so it need not end in order.
        ! is_gateway_running "$name" || kill -KILL "$(<"$file")"
        rm -f "$file"
    done
}

describe() {
    local count=$1 last
    last=node$((count < 2 ? 1 : 2))
    cat <<TEXT
$(names "$count" | paste -sd' ') up; use from any shell:
export DISTDB_RUNTIME_DIR=$(printf %q "$run")
export PATH=$(printf %q "$bin"):\$PATH${endpoints:+
export ETCDCTL_ENDPOINTS=${endpoints#,}}
distdbctl --node node1 put name alice
distdbctl --node $last get name
distdbctl status --all
make cluster-stop
TEXT
}

is_gone() {
    ! is_running "$1"
}

# Says how many nodes there were to stop.
stop() {
    local file name stopping=()
    for file in "$run"/*/pid; do
        name=$(basename "$(dirname "$file")")
        if is_running "$name"; then
            kill -TERM "$(cat "$file")"
            stopping+=("$name")
        else
            rm -f "$file"
        fi
    done
    for name in "${stopping[@]}"; do
        if ! within $STOP_SECONDS_MAX is_gone "$name"; then
            echo "$name did not end within $STOP_SECONDS_MAX s; killing it" >&2
            kill -KILL "$(cat "$run/$name/pid")"
        fi
        rm -f "$run/$name/pid"
    done
    echo "${#stopping[@]} nodes stopped"
}

main() {
    local count=${2:-3}
    [[ $count =~ ^[1-9][0-9]{0,2}$ ]] || die "N is $count; expected 1 to 999"
    case ${1:-} in
        start)
            [[ ${LAB:-raft} =~ ^(broadcast|causal|raft)$ ]] || die "LAB is $LAB; expected broadcast, causal or raft"
            open_run
            check_mode
            check_gateway_mode
            start "$count"
            [ "${ETCD:-0}" = 0 ] || start_gateways "$count"
            describe "$count"
            ;;
        stop)
            if [ -d "$run" ]; then
                run=$(cd "$run" && pwd -P)
                stop_gateways
                stop
            fi
            ;;
        *) die 'usage: cluster.sh start [N] | stop' ;;
    esac
}

main "$@"
