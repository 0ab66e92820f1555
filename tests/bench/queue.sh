#!/usr/bin/env bash
# Measures a queue on three nodes of this machine, and prints a table: the log entries that an item
# costs, from its push to its removal, and how fast the workers empty a backlog.
#   tests/bench/queue.sh [WORKERS...]    default: 1 5 50
# DISTDB_BIN is where the binaries are; CTL names another distdbctl. ITEMS is the length of the
# backlog, SINGLES the number of items that are pushed to idle workers, and WORK the seconds of a job.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
bin=${DISTDB_BIN:-$root/target/release}
# shellcheck source=tests/bench/helpers.sh
source "$root/tests/bench/helpers.sh"

CTL=${CTL:-$bin/distdbctl}
ITEMS=${ITEMS:-200}
SINGLES=${SINGLES:-20}
WORK=${WORK:-0.1}
POLL_SECONDS=0.02

dir=$(mktemp -d "${TMPDIR:-/tmp}/distdb-queue-XXXXXX")
export DISTDB_RUNTIME_DIR=$dir/run DISTDB_NODE=node1 DISTDB_TIMEOUT=30s
nodes=()
workers=()

clean() {
    kill -KILL "${workers[@]}" "${nodes[@]}" 2>/dev/null || true
    wait 2>/dev/null
    rm -rf "$dir"
}

start_node() {
    "$bin/distdbd" --node "$1" --listen 127.0.0.1:0 --data-dir "$dir/$1" --mode raft "${@:2}" \
        2>"$dir/$1.log" &
    nodes+=($!)
    eventually "$CTL" --node "$1" ready
}

entries() {
    "$CTL" call status | jq .result.commit_index
}

has_done() {
    [ "$(wc -l <"$dir/done")" -ge "$1" ]
}

# Waits until no worker holds a lease, so that the last item's entries are counted.
settle() {
    eventually has_no_lease
}

has_no_lease() {
    [ -z "$("$CTL" lease list --output json)" ]
}

measure() {
    local count=$1 queue=jobs$1 i first second began took
    : >"$dir/done"
    first=$(entries)
    for ((i = 0; i < ITEMS; i++)); do "$CTL" queue push "$queue" item; done
    began=$(now_us)
    for ((i = 0; i < count; i++)); do
        "$CTL" --node "node$((i % 3 + 1))" queue take "$queue" --loop -- \
            sh -c "sleep $WORK; echo >>'$dir/done'" &
        workers+=($!)
    done
    eventually has_done "$ITEMS"
    took=$(($(now_us) - began))
    settle
    second=$(entries)
    for ((i = 1; i <= SINGLES; i++)); do
        "$CTL" queue push "$queue" item
        eventually has_done $((ITEMS + i))
        settle
    done
    awk "BEGIN { printf \"| %d | %.1f | %.1f | %.1f |\n\", $count, ($second - $first) / $ITEMS,
        ($(entries) - $second) / $SINGLES, $ITEMS * 1e6 / $took }"
    kill "${workers[@]}"
    wait "${workers[@]}" || true
    workers=()
}

trap clean EXIT
start_node node1 --bootstrap
for node in node2 node3; do start_node $node --join "$("$CTL" member invite)"; done
[ $# -gt 0 ] || set -- 1 5 50
echo '| workers | entries an item, backlog | entries an item, idle workers | items a second, backlog |'
echo '|--:|--:|--:|--:|'
for count; do measure "$count"; done
