#!/usr/bin/env bats
# Locks under faults. The command always ends before another client can acquire the lock.

load common
load locks

# A few slow syncs of a busy machine would use up a TTL of one second before a test injects its fault.
start_nodes() {
    start_node node1 --bootstrap --enable-faults --fsync never
}

# The lock's second holder, as soon as it can be.
lock_next() {
    background "$bin/distdbctl" lock l --ttl $((1 * slowness))s -- ./work second
    next=$helper
    eventually wait_behind l 1
}

@test "T6: a holder that is stopped for three TTLs never meets the next, and can't write" {
    lock first l --ttl $((1 * slowness))s
    holder=$helper
    eventually holds_lock first
    lock_next
    began=$(now_ms)
    kill -STOP "$holder"
    eventually holds_lock second
    is_dead "$(command_of first)"
    eventually has_passed "$began" $((3000 * slowness))
    kill -CONT "$holder"
    end_of "$holder"
    [ "$code" = 6 ]
    nobody_met
    # T9: nor does the late one take the lock from the new holder.
    [ "$(ctl leader l -o json | jq .token)" = "$(token_of second)" ]
    old=$(token_of first) new=$(token_of second)
    expect 6 ctl call put "{\"key\":\"k\",\"value\":\"late\",\"fence\":$old}"
    expect 0 ctl call put "{\"key\":\"k\",\"value\":\"new\",\"fence\":$new}"
}

@test "T6: so does one whose whole group is stopped, command and all" {
    lock first l --ttl $((1 * slowness))s
    holder=$helper
    eventually holds_lock first
    lock_next
    kill -STOP "$holder" "$(command_of first)"
    eventually holds_lock second
    is_dead "$(command_of first)"
    kill -CONT "$holder"
    end_of "$holder"
    [ "$code" = 6 ]
    nobody_met
}

@test "T8: after kill -9 the command is dead, and the lock is free after the TTL, not before" {
    background "$bin/distdbctl" lock l --ttl $((2 * slowness))s -- ./work first setsid
    holder=$helper
    eventually holds_lock first
    eventually test -s kin-first
    lock_next
    began=$(now_ms)
    kill -KILL "$holder"
    eventually is_dead "$(command_of first)"
    eventually is_dead "$(cat kin-first)"
    eventually holds_lock second
    # The last keep-alive was sent no longer ago than a third of the TTL.
    has_passed "$began" $((1200 * slowness))
    nobody_met
}

@test "a command whose guard is killed is dead, and its kin" {
    background "$bin/distdbctl" lock l -- ./work first setsid
    eventually test -s kin-first
    read -r guard < <(ps -o ppid= -p "$(command_of first)")
    kill -KILL "$guard"
    end_of "$helper"
    [ "$code" = 70 ]
    is_dead "$(command_of first)"
    is_dead "$(cat kin-first)"
    touch go-second
    expect 0 ctl lock l -n -- ./work second
    nobody_met
}

@test "T8: after kill -9 the command dies while the lock is still held" {
    background "$bin/distdbctl" lock l --ttl 1h -- ./work first setsid
    eventually test -s kin-first
    kill -KILL "$helper"
    eventually is_dead "$(command_of first)"
    eventually is_dead "$(cat kin-first)"
    wait_behind l 0
}

@test "a node that is silent costs the lock: TERM, then KILL, then 6" {
    background eval 'exec "$bin/distdbctl" lock l --ttl $((2 * slowness))s -- bash -c "
        trap \"echo asked >>told\" TERM; echo >up; while :; do read -rt 0.1 <>never; done" 2>err'
    eventually test -e up
    kill -STOP "${pids[node1]}"
    end_of "$helper"
    kill -CONT "${pids[node1]}"
    [ "$code" = 6 ]
    [ -s told ]
    [ "$(wc -l <err)" = 1 ]
}

@test "T5: a lease that an operator ends costs the lock at once" {
    lock first l
    eventually holds_lock first
    lease=$(ctl leader l -o json | jq -r .lease)
    ctl call lease_revoke "{\"lease\":\"$lease\"}"
    end_of "$helper"
    [ "$code" = 6 ]
    is_dead "$(command_of first)"
}

@test "a node that restarts in time costs nothing" {
    lock first l --ttl $((10 * slowness))s
    eventually holds_lock first
    kill_node node1
    start_node node1
    lease=$(ctl leader l -o json | jq -r .lease)
    remaining() { ctl call lease_show "{\"lease\":\"$lease\"}" | scalar remaining_ms; }
    left=$(remaining)
    renewed() {
        local before=$left
        left=$(remaining)
        [ "$left" -gt "$before" ]
    }
    eventually renewed
    touch go-first
    end_of "$helper"
    [ "$code" = 0 ]
    expect 1 ctl leader l
}

@test "-w waits through an outage at the call, and no longer than it says" {
    start_node node2 --join "$(invite node1)"
    eventually has_voters node1 2
    export DISTDB_NODE=node1
    ctl fault isolate
    background "$bin/distdbctl" lock l -w $((60 * slowness)) --timeout $((300 * slowness))ms -- true
    began=$(now_ms)
    expect 69 ctl lock l -w $((15 * slowness / 10)).$((15 * slowness % 10)) -- true
    has_passed "$began" $((1000 * slowness))
    refute has_passed "$began" $((20000 * slowness))
    expect 68 ctl --node mistyped lock l -w 1h -- true
    ctl fault heal
    wait "$helper"
}
