#!/usr/bin/env bash
# Measures what the number of members costs, with daemons on this machine and default settings.
#   tests/bench/members.sh [cost] [crowd] [absent]   default: the first two
# cost   prints a table of CPU times, from /proc/PID/task/*/schedstat: of idle nodes, and of the
#        leader for a put, in clusters of each of SIZES (5 40). BASE=DIR adds rows for the binaries
#        in DIR, such as those of a release. Puts are measured with CLIENTS (64) writers, and
#        with one, whose puts never share a round.
# crowd  starts CROWD (100) daemons, and kills the leader and LOST (10) observers. It fails
#        unless all others then write, read and agree.
# absent prints the same table for three voters: alone, beside ABSENT (200) stopped observers, and
#        under a leader that has restarted since, and so keeps dialling them.
# DISTDB_BIN is where the binaries are. IDLE_SECONDS (20), BENCH_SECONDS (3) and RUNS (3) say how
# long it takes. CLIENTS (64) write at the leader. TOGETHER (10) daemons join at a time.
set -euo pipefail
shopt -s inherit_errexit

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
today=${DISTDB_BIN:-$root/target/release}
BASE=${BASE:-}
SIZES=${SIZES:-5 40}
CROWD=${CROWD:-100}
ABSENT=${ABSENT:-200}
LOST=${LOST:-10}
TOGETHER=${TOGETHER:-10}
CLIENTS=${CLIENTS:-64}
IDLE_SECONDS=${IDLE_SECONDS:-20}
BENCH_SECONDS=${BENCH_SECONDS:-3}
RUNS=${RUNS:-3}
WAIT_SECONDS_MAX=${WAIT_SECONDS_MAX:-300}
# The last joins, and the first files, cause some work after a cluster is complete.
SETTLE_SECONDS=3

dir=$(mktemp -d "${TMPDIR:-/tmp}/distdb-members-XXXXXX")
for name in $(compgen -e DISTDB_ || true); do unset "$name"; done
export DISTDB_RUNTIME_DIR=$dir/cluster/run DISTDB_TIMEOUT=${WAIT_SECONDS_MAX}s LC_ALL=C
declare -A pids=()

stop_nodes() {
    local name
    for name; do kill -KILL "${pids[$name]}" 2>/dev/null || true; done
    for name; do
        wait "${pids[$name]}" 2>/dev/null || true
        unset "pids[$name]"
    done 2>/dev/null
}

clean() {
    stop_nodes "${!pids[@]}"
    rm -rf "$dir"
}

fail() {
    echo "bench/members.sh: $*" >&2
    exit 1
}

# Runs distdbctl at a node.
at() {
    "$bin/distdbctl" --node "$@"
}

status_of() {
    at "$1" call status | jq -r ".result.$2"
}

# The members with one of these roles, as a node knows them.
with_role() {
    at "$1" call members | jq -r --arg roles "$2" '.result.members[] | select(.role | test($roles)) | .name'
}

now_us() {
    echo "${EPOCHREALTIME/./}"
}

seconds_since() {
    awk "BEGIN { printf \"%.1f\", ($(now_us) - $1) / 1e6 }"
}

start_node() {
    "$bin/distdbd" --node "$1" --listen 127.0.0.1:0 --data-dir "$dir/cluster/$1" "${@:2}" \
        2>"$dir/cluster/$1.log" &
    pids[$1]=$!
}

# Starts so many daemons, and waits until each is connected to all.
start_cluster() {
    local token n name
    stop_nodes "${!pids[@]}"
    rm -rf "$dir/cluster"
    mkdir "$dir/cluster"
    start_node node1 --bootstrap --mode raft
    at node1 wait synced >/dev/null
    token=$(at node1 member invite --uses "$1")
    for ((n = 2; n <= $1; n++)); do
        start_node "node$n" --join "$token"
        if [ $((n % TOGETHER)) = 0 ]; then
            at "node$n" wait "members=$n" >/dev/null || fail "node$n does not see the first $n members"
        fi
    done
    for name in "${!pids[@]}"; do
        at "$name" wait "members=$1" >/dev/null || fail "$name does not see all $1 members"
    done
}

# Prints a line for each of these nodes: its name, and its CPU time so far in nanoseconds.
cpu_times() {
    local name file ns sum
    for name; do
        sum=0
        for file in /proc/"${pids[$name]}"/task/*/schedstat; do
            if read -r ns _ <"$file"; then sum=$((sum + ns)); fi 2>/dev/null
        done
        echo "$name $sum"
    done
}

# Prints the cells of an idle cluster, in percent of a core: the mean of all nodes, the leader, and
# the busiest follower and observer.
idle_cells() {
    local begun
    at node1 call members | jq -r '.result.members[] | "\(.name) \(.role)"' >"$dir/roles"
    sleep $SETTLE_SECONDS
    begun=$(now_us)
    cpu_times "${!pids[@]}" >"$dir/before"
    sleep "$IDLE_SECONDS"
    cpu_times "${!pids[@]}" >"$dir/after"
    awk -v us=$(($(now_us) - begun)) '
        FILENAME ~ /roles$/ { role[$1] = $2; next }
        FILENAME ~ /before$/ { before[$1] = $2; next }
        {
            share = ($2 - before[$1]) / us / 10
            sum += share
            if (share > most[role[$1]]) most[role[$1]] = share
        }
        END { printf "%.2f | %.2f | %.2f | %.2f", sum / FNR, most["leader"], most["follower"], most["observer"] }
    ' "$dir/roles" "$dir/before" "$dir/after"
}

# Prints the leader's microseconds for a put, and the puts a second; nothing after an election.
put_run() {
    local leader term revision before after
    at node1 wait leader >/dev/null
    leader=$(status_of node1 leader)
    term=$(status_of "$leader" term)
    revision=$(status_of "$leader" revision)
    before=$(cpu_times "$leader")
    at "$leader" bench --op put --clients "$CLIENTS" --duration "${BENCH_SECONDS}s" --keep >/dev/null 2>&1
    after=$(cpu_times "$leader")
    if [ "$(status_of "$leader" term)" != "$term" ]; then
        echo "bench/members.sh: a run among ${#pids[@]} members does not count: there was an election" >&2
        return
    fi
    revision=$(($(status_of "$leader" revision) - revision))
    awk "BEGIN { printf \"%.1f | %d\n\", (${after#* } - ${before#* }) / 1000 / $revision, $revision / $BENCH_SECONDS }"
}

put_cells() {
    local run
    for ((run = 0; run < RUNS; run++)); do put_run; done >"$dir/runs"
    sort -n "$dir/runs" | awk '{ runs[NR] = $0 } END { print NR ? runs[int((NR + 1) / 2)] : "- | -" }'
}

cost_row() {
    start_cluster "$2"
    measured_row "$@"
}

measured_row() {
    local idle many one
    idle=$(idle_cells)
    # A new key costs more than a new value, and a slow cluster would write mostly new ones.
    at node1 bench --op get --duration 1ms --keep >/dev/null 2>&1
    many=$(put_cells)
    one=$(CLIENTS=1 put_cells)
    echo "| $1 | $2 | $idle | $many | $one |"
}

cost_header() {
    echo "$(nproc) cores; idle for $IDLE_SECONDS s, in % of a core; median of $RUNS runs of $CLIENTS writers at the leader"
    echo '| binaries | members | idle: mean | leader | busiest follower | busiest observer | leader, µs a put | puts a second | with one writer, µs | puts a second |'
    echo '|---|--:|--:|--:|--:|--:|--:|--:|--:|--:|'
}

cost() {
    local size
    cost_header
    for size in $SIZES; do
        bin=$today cost_row 'this tree' "$size"
        [ -z "$BASE" ] || bin=$BASE cost_row base "$size"
    done
}

absent() {
    local bin=$today token n
    cost_header
    cost_row 'this tree' 3
    start_cluster 3
    token=$(at node1 member invite --observer --uses "$ABSENT")
    for ((n = 1; n <= ABSENT; n++)); do
        start_node "gone$n" --join "$token"
        at "gone$n" wait synced >/dev/null
        stop_nodes "gone$n"
        rm -r "$dir/cluster/gone$n"
    done
    # The first ten attempts to reach each are made quickly.
    SETTLE_SECONDS=15 measured_row 'this tree' "3, and $ABSENT absent"
    stop_nodes node1
    start_node node1
    at node1 wait synced >/dev/null
    at node1 member transfer node1 >/dev/null
    SETTLE_SECONDS=15 measured_row 'this tree' 'the same, restarted leader'
}

# Each running node writes a key, and reads the one that the node before it has written.
all_serve() {
    local name before=''
    for name in "${!pids[@]}"; do
        at "$name" put "$1/$name" "$name" >/dev/null || fail "$name does not write"
        [ -z "$before" ] || [ "$(at "$name" get "$1/$before")" = "$before" ] || fail "$name does not read"
        before=$name
    done
}

all_agree() {
    local name revision
    revision=$(status_of "$(status_of "$1" leader)" revision)
    for name in "${!pids[@]}"; do
        at "$name" wait "revision>=$revision" >/dev/null || fail "$name stays behind"
        at "$name" call status
    done >"$dir/states"
    [ "$(jq -s 'map(.result.state_hash) | unique | length' "$dir/states")" = 1 ] || fail 'the states differ'
}

crowd() {
    local bin=$today begun leader survivor observers
    begun=$(now_us)
    start_cluster "$CROWD"
    echo "$CROWD daemons, started $TOGETHER at a time, are all connected after $(seconds_since "$begun") s"
    all_serve before
    echo "idle, in % of a core (mean | leader | busiest follower | busiest observer): $(idle_cells)"
    leader=$(status_of node1 leader)
    mapfile -t observers < <(with_role node1 observer)
    [ ${#observers[@]} -gt "$LOST" ] || fail "there are only ${#observers[@]} observers"
    survivor=${observers[-1]}
    begun=$(now_us)
    stop_nodes "$leader" "${observers[@]:0:LOST}"
    at "$survivor" put again yes >/dev/null || fail "$survivor does not write after the loss"
    echo "without the leader and $LOST observers, an observer writes again after $(seconds_since "$begun") s"
    all_serve after
    all_agree "$survivor"
    echo "each of the other ${#pids[@]} writes and reads, and all have the same state"
}

trap clean EXIT
[ $# -gt 0 ] || set -- cost crowd
for part; do
    [[ $part =~ ^(cost|crowd|absent)$ ]] || fail "there is no part $part; choose from: cost crowd absent"
done
for part; do "$part"; done
