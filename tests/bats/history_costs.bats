#!/usr/bin/env bats
# history --limit and revert: the traffic grows neither with the history nor with the prefix.

load common
load agents
load traffic

mode=raft

prepare() {
    start_single --fsync never
    export DISTDB_NODE=node1
}

# repeat COUNT FORMAT: runs the batch that seq(1) makes of the format.
repeat() {
    seq -f "$2" "$1" | ctl batch >/dev/null
}

# is_cheap LIMIT ARGUMENT...: with --limit, `history` prints the end of its full output, and takes
# less than 200 KB for that. The full output of each test takes more than a megabyte.
is_cheap() {
    ctl history "${@:2}" -o json >all 2>/dev/null
    reset_traffic
    ctl --socket relay.sock history "${@:2}" -o json --limit "$1" | diff - <(tail -n "$1" all)
    traffic_is_below 200000
}

PADDING=$(printf 'x%.0s' {1..400})

@test "the last changes of a busy key are cheap, also if they are old, and through an agent" {
    ctl access allow role:web read app/
    start_agent web1 --join "$(invite node1 --agent web)"
    start_relay web1
    repeat 4000 "put app/busy %.0f$PADDING"
    is_cheap 5 app/busy
    repeat 5000 'put other %.0f'
    is_cheap 5 app/busy
    [ "$(requests history | wc -l)" -le 20 ]
    is_cheap 5 --prefix app/
    printf '%s\n' 'delete app/busy' 'put app/busy again' | ctl batch >/dev/null
    repeat 500 'put other %.0f'
    is_cheap 5 app/busy
    is_cheap 5 --prefix app/
    ctl compact 100
    ctl delete app/busy
    is_cheap 20 app/busy
    is_cheap 20 --prefix app/
}

@test "the last changes of a key that comes and goes are cheap" {
    start_relay node1
    repeat 2000 "put app/lock %.0f$PADDING"$'\n''delete app/lock'
    repeat 2000 'put other %.0f'
    is_cheap 5 app/lock
    is_cheap 5 --prefix app/
}

@test "a large transaction before the last changes is not sent, nor are all compacted keys" {
    start_relay node1
    seq -f "key%04.0f: $PADDING" 3000 >settings.yaml
    ctl apply settings.yaml app/ >/dev/null
    repeat 200 'put other %.0f'
    repeat 5 'put app/later%.0f 1'
    is_cheap 5 --prefix app/
    ctl compact "$(ctl get app/later4 -o json | jq .mod_revision)"
    is_cheap 8 --prefix app/
}

@test "a transaction that writes a key twice counts as one change" {
    start_relay node1
    repeat 3000 "put app/busy %.0f$PADDING"
    for n in {1..8}; do
        jq -cn '{op: "put", key: "app/busy", value: "twice"} | {op: "transact", then: [., .]}' |
            say node1 | grep '"succeeded":true'
        ctl put other "$n"
    done
    is_cheap 5 app/busy
    is_cheap 5 --prefix app/
}

@test "reverting a prefix costs what has changed" {
    start_relay node1
    repeat 4000 "put app/%04.0f $PADDING"
    for key in 'app/\xfe' 'app/\xff'; do ctl put --binary "$key" old; done
    revision=$(ctl put app/gone old -v)
    ctl put --binary 'app/\xff' new
    printf '%s\n' 'put app/0007 new' 'delete app/gone' 'put app/added new' | ctl batch >/dev/null
    ctl --socket relay.sock revert --prefix app/ "$revision"
    traffic_is_below 50000
    ctl diff "$revision" --prefix app/
    [ "$(ctl list app/ --count)" = 4001 ]
    ctl delete --binary 'app/\xfe'
    ctl revert --prefix app/ "$revision"
    for key in 'app/\xfe' 'app/\xff'; do [ "$(ctl get --binary "$key")" = old ]; done
}

@test "the history of a prefix is complete across its pages, also within one revision" {
    repeat 12000 'put app/%05.0f v'
    ctl delete --prefix app/
    ctl history --prefix app/ -o json | jq -r '"\(.type) \(.key)"' >all
    { seq -f 'put app/%05.0f' 12000 && seq -f 'delete app/%05.0f' 12000; } | diff - all
}
