#!/usr/bin/env bats
# queue: the cost of an item grows neither with the delayed items nor with the idle workers.

load common
load locks
load jobs
load traffic

start_nodes() {
    start_single
    export DISTDB_NODE=node1
}

# store PART VALUE FIRST LAST: the keys of a part, for a range of ids.
store() {
    seq -f "put queue/jobs/$1/%012.0f $2" "$3" "$4" | ctl batch >/dev/null
}

# delay FIRST LAST: items as --retry-after leaves them, whose delays don't end.
delay() {
    store items failed "$1" "$2"
    store tries 1 "$1" "$2"
    store taken '-- --retry-after' "$1" "$2"
    ctl put queue/jobs/last "$2"
}

# remove PART ID...
remove() {
    printf "delete queue/jobs/$1/%012d\n" "${@:2}" | ctl batch >/dev/null
}

# Takes all free items, and prints their ids.
take_all() {
    ctl queue take jobs -n --loop -- sh -c 'echo "$DISTDB_ITEM"' | sed 's/^0*//' | xargs
}

take_through_relay() {
    reset_traffic
    ctl --socket relay.sock queue take jobs -n -- true
}

reads() {
    ctl metrics | awk '$1 == "distdb_read_duration_seconds_count" { print $2 }'
}

# No other part of a queue begins with that letter.
has_sleepers() {
    [ "$(ctl list queue/jobs/s --count)" = "$1" ]
}

# Whether nobody has read for longer than a worker watches the one ahead of it.
is_quiet() {
    local count
    count=$(reads)
    [ "$count" = "${last_reads:-}" ] || last_reads=$count last_read_at=$(now_ms)
    has_passed "$last_read_at" 2500
}

# Starts workers until there are so many, and waits until the queue is quiet.
grow_to() {
    while [ ${#helpers[@]} -lt "$1" ]; do
        job queue take jobs --loop -- sh -c 'echo "$DISTDB_ITEM" >>done'
    done
    eventually has_sleepers "$1"
    eventually is_quiet
}

# Sets $cost to the reads from the push of an item until the queue is quiet again.
measure_item() {
    local before
    : >'done'
    before=$(reads)
    ctl queue push jobs a
    eventually has_lines 'done' 1
    eventually is_quiet
    cost=$(($(reads) - before))
    echo "$cost reads with ${#helpers[@]} workers"
}

@test "queue: a worker does not read the 10,000 delayed items around a free one" {
    start_relay node1
    delay 1 10000
    ctl queue push jobs new
    take_through_relay
    # A list of their `taken/` keys alone has a million bytes.
    traffic_is_below 50000
    remove taken 7777
    take_through_relay
    traffic_is_below 100000
    expect 1 ctl queue take jobs -n -- true
    [ "$(ctl list queue/jobs/items/ --count)" = 9999 ]
}

@test "queue: among many delayed items, the oldest free one goes first" {
    delay 1 1000
    delay 500001 500500
    store items new 500501 500502
    free=$({ shuf -i 1-1000 -n 20 && echo 48 49 50 500001 500500 | xargs -n 1; } | sort -nu | xargs)
    echo "free: $free"
    # shellcheck disable=SC2086  # They are numbers.
    remove taken $free
    [ "$(take_all)" = "$free 500501 500502" ]
}

@test "queue: a delayed item that was deleted by hand hides no free one" {
    delay 1 1000
    remove items 600
    remove taken 601
    [ "$(take_all)" = 601 ]
}

@test "queue: ids that were not given out by push are found among delayed items" {
    delay 1 200
    ctl put queue/jobs/items/000000000100b a
    ctl put queue/jobs/items/x a
    [ "$(take_all)" = '100b x' ]
    for part in items taken; do ctl put queue/jobs/$part/y a; done
    remove taken 150
    [ "$(take_all)" = 150 ]
}

@test "queue: an item causes at most twice the reads among 200 idle workers as among 20" {
    grow_to 20
    measure_item
    limit=$((2 * cost))
    [ "$limit" -gt 0 ]
    grow_to 200
    # On a slow machine, the first in line may need so long that the others step in.
    for _ in 1 2 3; do
        measure_item
        [ "$cost" -gt "$limit" ] || break
    done
    [ "$cost" -le "$limit" ]
}

@test "queue: workers of a quiet queue write nothing, and overtake those that were killed" {
    for count in 1 2 3 4; do
        job queue take jobs --loop -- sh -c 'echo "$DISTDB_ITEM" >>done'
        eventually has_sleepers "$count"
    done
    before=$(of node1 status revision)
    eventually is_quiet
    [ "$(of node1 status revision)" = "$before" ]
    kill -KILL "${helpers[@]:0:3}"
    measure_item
    has_sleepers 1
}

@test "queue: workers of a quiet queue notice the end of a delay, a burst, and a deleted queue" {
    delay 1 100
    grow_to 5
    : >'done'
    remove taken 70
    eventually has_lines 'done' 1
    eventually is_quiet
    store items "$(printf 'x%.0s' {1..5000})" 101 130
    eventually has_lines 'done' 31
    eventually is_quiet
    ctl delete --prefix queue/jobs/
    eventually has_sleepers 5
    measure_item
}
