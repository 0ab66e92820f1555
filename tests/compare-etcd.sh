#!/usr/bin/env bash
# Sends the same random gRPC requests to etcd 3.5 and to the gateway of a node, both new:
#   tests/compare-etcd.sh SEED COUNT
# DISTDB_BIN is where the binaries and examples/compare are.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
export DISTDB_BIN=${DISTDB_BIN:-$root/target/release}
reference=$("$root/tests/etcd-clients/install.sh" etcd)
# In memory: syncs would take most of the time.
dir=$(mktemp -d /dev/shm/distdb-compare-XXXXXX)
export DISTDB_RUN=$dir
etcd=

clean() {
    "$root/tests/cluster.sh" stop >/dev/null
    [ -z "$etcd" ] || kill -KILL "$etcd" 2>/dev/null || true
    rm -rf "$dir"
}

trap clean EXIT
trap 'exit 130' INT TERM
# On a loopback address of its own, where ports are free.
url=http://127.$((RANDOM % 200 + 1)).$((RANDOM % 200)).1:2479
"$reference/etcd" --data-dir "$dir/etcd" --log-level panic --unsafe-no-fsync --bcrypt-cost 4 \
    --{listen,advertise}-client-urls="${url}1" --{listen,initial-advertise}-peer-urls="${url}2" \
    --initial-cluster "default=${url}2" --heartbeat-interval 10 --election-timeout 100 &
etcd=$!
disown
ETCD=1 "$root/tests/cluster.sh" start 1 >/dev/null
"$reference/etcdctl" --endpoints "${url}1" --{dial,command}-timeout=30s get ready
"$DISTDB_BIN/examples/compare" "${url}1" "http://127.0.0.1:$(<"$dir/node1/etcd.port")" "$1" "$2"
