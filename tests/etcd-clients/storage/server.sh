#!/usr/bin/env bash
# Starts an empty store of one member, prints its URL, and stops it at the end of stdin.
#   STORE=etcd|distdb DISTDB_BIN=DIR server.sh [PROGRESS-INTERVAL]
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
# shellcheck source=tests/etcd-clients/checks.bash
source "$here/checks.bash"
# shellcheck source=tests/etcd-clients/processes.bash
source "$here/processes.bash"

finish() {
    kill -KILL "${pids[@]}" 2>/dev/null || true
    [ ! -e "$dir/failure" ] || tail "$dir/failure" "$dir"/*.log >&2
    [ -n "${KEEP:-}" ] || rm -rf "$dir"
}

dir=$(mktemp -d)
trap finish EXIT
port='' peer_port=''
pick_ports port peer_port
url=http://127.0.0.1:$port peer_url=http://127.0.0.1:$peer_port
if [ "$STORE" = etcd ]; then
    serve etcd etcd --data-dir "$dir/data" --log-level warn --unsafe-no-fsync \
        --heartbeat-interval 10 --election-timeout 100 --initial-cluster "default=$peer_url" \
        --{listen,initial-advertise}-peer-urls="$peer_url" --{listen,advertise}-client-urls="$url" \
        ${1:+--experimental-watch-progress-notify-interval "$1"}
else
    serve daemon "$DISTDB_BIN/distdbd" --bootstrap --node node --runtime-dir "$dir/run" \
        --data-dir "$dir/data" --listen "127.0.0.1:$peer_port"
    serve gateway "$DISTDB_BIN/distdb-etcd" --socket "$dir/run/node/control.sock" \
        --listen "127.0.0.1:$port" --insecure ${1:+--progress-interval "$1"}
fi
eventually prints '*"true"*' http "$url/health"
echo "$url"
read -r || true
