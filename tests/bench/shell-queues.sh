# shellcheck shell=bash
# The rows of bench/shell.sh for queues. That script sources this file.

: "${scene:?}"

TAKES=20
SINGLE_ITEMS=2
# An idle worker takes up to two seconds to decide that its queue is quiet.
QUIET_SECONDS=3

# Each item is taken by a new process, which knows nothing of the queue.
delayed_row() {
    local queue=behind$1 n began
    store "queue/$queue/items/%012.0f" $(($1 + TAKES)) item
    store "queue/$queue/tries/%012.0f" "$1" 1
    store "queue/$queue/taken/%012.0f" "$1" --retry-after
    began=$(now_us)
    for ((n = 0; n < TAKES; n++)); do distdbctl queue take "$queue" --nonblock -- true; done
    row 'queue take behind delayed items, ms' "$1 delayed" "$(figure "$(($(now_us) - began)) / 1000 / $TAKES")"
}

# The reads that the members have answered.
reads() {
    local node
    for node in node1 node2 node3; do distdbctl --node $node metrics; done |
        awk '$1 == "distdb_read_duration_seconds_count" { sum += $2 } END { print sum }'
}

has_idle_workers() {
    [ "$(distdbctl list queue/quiet/sleep/ --count)" = "$1" ]
}

# idle_worker_rows BEFORE COUNT: starts more workers, until there are COUNT.
idle_worker_rows() {
    local n reads_before cpu_before at_rest cpu
    for ((n = $1; n < $2; n++)); do
        launch distdbctl --node "node$((n % 3 + 1))" queue take quiet --loop -- sh -c "echo >>'$scene/done'"
    done
    eventually has_idle_workers "$2"
    sleep $QUIET_SECONDS
    cpu_before=$(sample_servers)
    sleep $QUIET_SECONDS
    at_rest=$(servers_us_since "$cpu_before")
    : >"$scene/done"
    reads_before=$(reads)
    cpu_before=$(sample_servers)
    for ((n = 1; n <= SINGLE_ITEMS; n++)); do
        distdbctl queue push quiet item
        sleep $QUIET_SECONDS
        eventually has_lines "$scene/done" $n
    done
    cpu=$(servers_us_since "$cpu_before")
    row 'an item for a quiet queue, reads' "$2 workers" "$(figure "($(reads) - $reads_before) / $SINGLE_ITEMS")"
    row "the same, the members' CPU above that at rest, ms" "$2 workers" \
        "$(figure "($cpu / $SINGLE_ITEMS - $at_rest) / 1000")"
}

queues_rows() {
    local count
    start_distdb
    for count in 0 1000 10000; do delayed_row $count; done
    idle_worker_rows 0 20
    idle_worker_rows 20 200
}
