#!/usr/bin/env bash
# Runs agents on three members of this machine, each with a watch and a registration, and prints a
# table of their costs. Then it kills the leader, and fails if a registration or an event is lost.
#   tests/bench/agents.sh
# DISTDB_BIN is where the binaries are. AGENTS is their number, up to 1000; IDLE_SECONDS and
# BENCH_SECONDS are the lengths of the measurements.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
bin=${DISTDB_BIN:-$root/target/release}
# shellcheck source=tests/bench/helpers.sh
source "$root/tests/bench/helpers.sh"

AGENTS=${AGENTS:-300}
IDLE_SECONDS=${IDLE_SECONDS:-20}
BENCH_SECONDS=${BENCH_SECONDS:-3}
# Two and a half times the default TTL of a registration: an election can add one.
AFTERMATH_SECONDS=25
COMMANDS=200

dir=$(mktemp -d "${TMPDIR:-/tmp}/distdb-agents-XXXXXX")
export DISTDB_RUNTIME_DIR=$dir/run DISTDB_DATA_DIR=$dir/data DISTDB_NODE=node1 DISTDB_TIMEOUT=60s
export PATH=$bin:$PATH
declare -A members=()
agents=()
clients=()

clean() {
    exec 2>/dev/null
    kill -KILL "${clients[@]}" "${agents[@]}" "${members[@]}" || true
    wait
    rm -rf "$dir"
}

start_member() {
    distdbd --node "$1" --listen 127.0.0.1:0 "${@:2}" 2>"$dir/$1.log" &
    members[$1]=$!
    eventually distdbctl --node "$1" ready
}

start_agent() {
    distdbd --agent --node "$1" --join "$token" 2>"$dir/$1.log" &
    agents+=($!)
    distdbctl --node "$1" wait synced >/dev/null
    distdbctl --node "$1" watch config/web/ --prefix --from 1 >>"$dir/events" 2>>"$dir/$1.log" &
    clients+=($!)
    distdbctl --node "$1" register web "$1:80" -- sleep infinity 2>>"$dir/$1.log" &
    clients+=($!)
}

are_registered() {
    [ "$(distdbctl list services/ --count)" = "$AGENTS" ]
}

have_seen() {
    [ "$(grep -c "$1" "$dir/events")" = "$AGENTS" ]
}

# memory FIELD PID...: the mean, in MiB.
memory() {
    printf '/proc/%s/smaps_rollup\n' "${@:2}" | xargs cat |
        awk -v field="$1:" '$1 == field { sum += $2; n++ } END { printf "%.1f MiB", sum / n / 1024 }'
}

# idle WHAT PID...
idle() {
    local before percent
    before=$(cpu_sample "${@:2}")
    sleep "$IDLE_SECONDS"
    percent=$(awk "BEGIN { printf \"%.3f\", $(cpu_us_since "$before" "${@:2}") / 1e4 / $IDLE_SECONDS / ($# - 1) }")
    echo "| idle $1, mean | $percent % of a core; RSS $(memory Rss "${@:2}"), PSS $(memory Pss "${@:2}") |"
}

# gets WHERE NODE
gets() {
    local median began i
    median=$(distdbctl --node "$2" bench --op get --clients 1 --keys 10 --key-prefix bench/ \
        --duration "${BENCH_SECONDS}s" --output json | jq '.p50_us | round')
    began=${EPOCHREALTIME/[.,]/}
    for ((i = 0; i < COMMANDS; i++)); do distdbctl --node "$2" get config/web/step >/dev/null; done
    echo "| get $1 | median $median µs; as a command $(((${EPOCHREALTIME/[.,]/} - began) / COMMANDS)) µs |"
}

# Compares an agent that uses a follower with that follower.
compare_gets() {
    local i member
    for ((i = 1; i <= AGENTS; i++)); do
        member=$(distdbctl --node "web$i" call status | jq -r .header.node)
        [ "$member" != "$leader" ] || continue
        gets 'at a follower' "$member"
        gets 'through an agent of that follower' "web$i"
        return
    done
}

kill_leader() {
    local before lost began=$EPOCHREALTIME
    before=$(distdbctl list services/ --output json)
    { kill -KILL "${members[$leader]}" && wait "${members[$leader]}"; } 2>/dev/null || true
    unset "members[$leader]"
    [ "$leader" != node1 ] || DISTDB_NODE=node2
    distdbctl put config/web/step after
    eventually have_seen after
    awk "BEGIN { printf \"| from kill -9 of the leader to an event at every watch | %.1f s |\n\",
        ${EPOCHREALTIME/,/.} - ${began/,/.} }"
    sleep $AFTERMATH_SECONDS
    # One that was made again has another revision.
    lost=$(grep -cvxFf <(distdbctl list services/ --output json) <<<"$before" || true)
    echo "| registrations lost | $lost of $(wc -l <<<"$before") |"
    [ "$lost" = 0 ] && have_seen before && have_seen after
}

trap clean EXIT
start_member node1 --bootstrap
for node in node2 node3; do start_member $node --join "$(distdbctl member invite)"; done
printf 'access allow role:web %s\n' 'read config/web/' 'read,write services/web/' 'read,write bench/' |
    distdbctl batch >/dev/null
distdbctl put config/web/step before
token=$(distdbctl member invite --agent web --uses "$AGENTS")
for ((n = 1; n <= AGENTS; n++)); do start_agent "web$n"; done
eventually are_registered
eventually have_seen before
leader=$(distdbctl call status | jq -r .result.leader)
echo "| $AGENTS agents | |"
echo '|---|---|'
compare_gets
idle agent "${agents[@]}"
idle member "${members[@]}"
kill_leader
