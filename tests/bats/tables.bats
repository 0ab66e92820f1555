#!/usr/bin/env bats
# On a terminal of 80 columns, a table keeps a line for each of its rows, and omits minor columns.

load common
load agents

mode=raft
ROWS=30

prepare() {
    export DISTDB_NODE=member-in-rack-1
    # At the usual interval, the heartbeats of thirty unoptimized members fill two cores.
    export DISTDB_HEARTBEAT_INTERVAL=$((500 * slowness))ms DISTDB_ELECTION_TIMEOUT=$((5 * slowness))s
    start_node $DISTDB_NODE --bootstrap --enable-faults --zone europe-west-1
}

# Runs distdbctl on a terminal, and puts what that shows into the file `screen`.
show() {
    NO_COLOR=1 script -qc "stty cols 80 rows 24; $bin/distdbctl $*" /dev/null </dev/null | tr -d '\r' >screen
    cat screen
    [ "$(LC_ALL=C.UTF-8 wc -L <screen)" -le 80 ]
}

# has_rows PATTERN ARGUMENT...: whether the command shows at least $ROWS lines that match.
has_rows() {
    show "${@:2}"
    [ "$(grep -cE "$1" screen)" -ge "$ROWS" ]
}

@test "thirty agents keep their rows, and -v shows the columns that were omitted" {
    token=$(invite "$DISTDB_NODE" --agent web --uses $ROWS)
    for n in $(seq $ROWS); do spawn_agent "web-server-$n" --join "$token"; done
    connected() { [ "$(ctl member agents | grep -cw connected)" = "$1" ]; }
    eventually connected $ROWS
    kill_node web-server-7
    eventually connected $((ROWS - 1))
    has_rows '^web-server-[0-9]+ +web .*(connected +member-in-rack-1|away +- +20)' member agents
    grep -e '-v shows all' screen
    has_rows '^expires +20' member agents -v
    [ "$(ctl member agents | awk -F '\t' '{ print NF }' | sort -u)" = 7 ]
}

@test "thirty members keep their rows" {
    token=$(invite "$DISTDB_NODE" --uses $ROWS)
    for n in $(seq 2 $ROWS); do
        start_node "member-in-rack-$n" --join "$token" --zone "europe-west-$((n % 3))"
    done
    wait_for "$DISTDB_NODE" members=$ROWS
    has_rows '^member-in-rack-[0-9]+ +(up|syncing|down) +127' nodes
    has_rows '^member-in-rack-[0-9]+ .*(leader|follower|observer|learner) +(up|syncing|down)' members
    DISTDB_NODE='' script -qc "stty cols 80; $bin/distdbctl status --all" /dev/null </dev/null >screen
    [ "$(grep -cE '^member-in-rack-[0-9]+ +(leader|follower|observer|learner) ' screen)" = $ROWS ]
    for n in $(seq 2 $ROWS); do ctl fault delay "member-in-rack-$n" 1ms >/dev/null; done
    ROWS=$((ROWS - 1)) has_rows '^delay +member-in-rack-[0-9]+ ' fault list
}

@test "thirty invitations, leases, rules and modes keep their rows" {
    for n in $(seq $ROWS); do
        ctl member invite --agent frontend-servers --name "web-server-$n.example.org"
        ctl lease grant 10m
        ctl access allow "role:service-$n" read,write,lock "config/services/service-$n/"
        ctl mode set "presence/services/service-$n/" causal
    done >/dev/null
    has_rows '^[0-9a-f]{16} +web-server-[0-9]+.example.org .*frontend-servers$' member invitations
    has_rows '^[0-9a-f]+ +10m' lease list
    has_rows '^role:service-[0-9]+ +read,write,lock +config/' access list
    has_rows '^presence/services/service-[0-9]+/ +causal' mode list
}

@test "thirty spans of a backup keep their rows" {
    # After a restore, revisions have 14 digits.
    ctl backup first
    start_node restored --restore first
    wait_for restored leader
    export DISTDB_NODE=restored
    has_value() { ctl backup export backups 2>/dev/null | grep -q "value$1"; }
    # Each compaction during a pause of the backup leaves a gap between two spans.
    for n in $(seq $((ROWS / 2 + 1))); do
        ctl put k earlier
        ctl compact "$(ctl put k "value$n" -v)"
        background "$bin/distdbctl" backup --follow backups 2>>follow.log
        eventually has_value "$n"
        kill "$helper"
        wait "$helper" || true
    done
    # The legend below the table is prose, which the terminal wraps.
    has_rows '^20[^ ]+Z +20[^ ]+Z .* [a-z-]+$' backup show backups --spans '2>/dev/null'
}
