#!/usr/bin/env bats
# queue: the cost of an item grows neither with the delayed items nor with the idle workers.

load common
load locks
load jobs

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

# Takes one item, and prints the bytes that the node has sent for it.
bytes_of_take() {
    : >answers
    "$bin/distdbctl" --socket relay.sock queue take jobs -n -- true
    wc -c <answers
}

@test "queue: a worker does not read the 10,000 delayed items around a free one" {
    background socat -R answers UNIX-LISTEN:relay.sock,fork "UNIX-CONNECT:$(socket node1)"
    eventually test -S relay.sock
    delay 1 10000
    ctl queue push jobs new
    behind=$(bytes_of_take)
    remove taken 7777
    among=$(bytes_of_take)
    echo "$behind bytes for an item behind them, and $among for one among them"
    # A list of their `taken/` keys alone has a million.
    [ "$behind" -gt 0 ]
    [ "$behind" -lt 30000 ]
    [ "$among" -lt 60000 ]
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
