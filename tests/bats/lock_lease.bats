#!/usr/bin/env bats
# `lock --lease` without faults: the lock outlasts the command, and ends with the user's lease.

load common
load locks

# Grants a lease of an hour for each of these ids.
grant() {
    local id
    for id; do ctl lease grant 1h --id "$id" >/dev/null; done
}

# Starts `lock l --lease ID` in the background, with its stdout in the file token-ID.
start_waiter() {
    background eval "exec env --default-signal=INT $bin/distdbctl lock l --lease $* >token-$1"
}

is_held_by() {
    [[ $(ctl leader l -o json | scalar lease) =~ ^0*$1$ ]]
}

@test "the lock is held after the command has exited, until its lease is revoked" {
    grant a b
    expect 0 ctl lock l --lease a --value web1 </dev/null
    [ -z "$stderr" ]
    first=$output
    [ "$(ctl leader l -o json | scalar token)" = "$first" ]
    [ "$(ctl leader l)" = web1 ]
    start_waiter b
    eventually wait_behind l 1
    ctl lease revoke a
    end_of "$helper"
    [ "$code" = 0 ]
    [ "$(cat token-b)" -gt "$first" ]
    is_held_by b
    expect 6 ctl put k v --fence "$first"
}

@test "the lock ends when its lease expires" {
    ctl lease grant $((2 * slowness))s --id a
    ctl lock l --lease a
    expect 0 ctl lock l -- true
    expect 6 ctl lock l --lease a
    [ -z "$output" ]
    expect 1 ctl lease show a
}

@test "a repeated command prints the same token, whatever its flags, and renews the lease" {
    grant a b
    token=$(ctl lock l --lease a)
    start_waiter b
    eventually wait_behind l 1
    for flags in '' -n '-w 0' '-w 1ms' '--value other'; do
        # shellcheck disable=SC2086
        expect 0 ctl lock l --lease a $flags
        [ "$output" = "$token" ]
    done
    expect 0 ctl lock l --lease a -o json
    [ "$output" = "{\"token\":$token,\"lease\":\"000000000000000a\"}" ]
    is_held_by a
    wait_behind l 1
}

@test "the lease is renewed while the command waits, and has its full TTL afterwards" {
    grant a
    ctl lock l --lease a
    ctl lease grant $((2 * slowness))s --id b
    began=$(now_ms)
    start_waiter b
    eventually has_passed "$began" $((4500 * slowness))
    wait_behind l 1
    ctl lease revoke a
    end_of "$helper"
    [ "$code" = 0 ]
    [ "$(ctl lease show b -o json | scalar remaining_ms)" -gt $((1400 * slowness)) ]
}

@test "-n, -w and signals leave the queue, and keep the lease with its keys" {
    grant a b
    ctl lock l --lease a --value web1
    ctl put k v --lease b
    expect 4 ctl lock l --lease b -n
    [[ -z $output && $stderr == *'held by web1'* ]]
    expect 9 ctl lock l --lease b -w 1ms -E 9
    expect 4 ctl lock l --lease b -w 300ms -o json
    [ "$(jq -r .code <<<"$stderr")" = busy ]
    wait_behind l 0
    for signal in INT TERM HUP; do
        start_waiter b
        eventually wait_behind l 1
        kill "-$signal" "$helper"
        end_of "$helper"
        [ "$code" = $((128 + $(kill -l $signal))) ]
        wait_behind l 0
    done
    holds node1 k v
    ctl lease revoke a
    expect 1 ctl leader l
}

@test "a killed command keeps its position for a repetition, and -n gives it up at once" {
    grant a b c
    ctl lock l --lease a
    count=0
    for id in b c; do
        start_waiter $id
        eventually wait_behind l $((++count))
        kill -KILL "$helper"
    done
    start_waiter b
    ctl lease revoke a
    end_of "$helper"
    [ "$code" = 0 ]
    is_held_by b
    expect 4 timeout "$WAIT_SECONDS_MAX" "$bin/distdbctl" lock l --lease c -n --timeout 1h
    wait_behind l 0
}

@test "a waiter whose claim another command has withdrawn rejoins the queue" {
    grant a b
    ctl lock l --lease a
    start_waiter b
    eventually wait_behind l 1
    expect 4 ctl lock l --lease b -n
    eventually wait_behind l 1
    ctl lease revoke a
    end_of "$helper"
    [ "$code" = 0 ]
}

@test "a lease that ends while the command waits is not replaced" {
    grant a b
    ctl lock l --lease a
    start_waiter b
    eventually wait_behind l 1
    ctl lease revoke b
    end_of "$helper"
    [ "$code" = 6 ]
    [ ! -s token-b ]
    wait_behind l 0
}

@test "a lock that is granted before the command gives up is kept and reported" {
    grant a b
    ctl lock l --lease a
    start_waiter b
    eventually wait_behind l 1
    kill -STOP "$helper"
    ctl lease revoke a
    kill -TERM "$helper"
    kill -CONT "$helper"
    end_of "$helper"
    [ "$code" = 0 ]
    [ "$(cat token-b)" = "$(ctl leader l -o json | scalar token)" ]
}

@test "--slots and --shared count leases, and a shared lock is not reported as exclusive" {
    grant a b c
    ctl lock l --lease a --slots 2
    ctl lock l --lease a --slots 2
    ctl lock l --lease b --slots 2
    expect 4 ctl lock l --lease c --slots 2 -n
    ctl lock s --lease a --shared
    ctl lock s --lease b --shared
    expect 4 ctl lock s --lease a
    [[ -z $output && $stderr == *'together with others'* ]]
    [ "$(ctl leader s -o json | scalar holders)" = 2 ]
    ctl lease revoke a
    expect 0 ctl lock l --lease c --slots 2 -n
}

@test "--lease conflicts with a command and --ttl, but a command may have a --lease of its own" {
    grant a
    expect 2 ctl lock l --lease a -- true
    expect 2 ctl lock l --lease a true
    expect 2 ctl lock l --lease a -c true
    expect 2 ctl lock l --lease a --ttl 10s
    expect 1 ctl leader l
    expect 0 ctl lock l "$bin/distdbctl" put k v --lease a
    holds node1 k v
    expect 0 ctl lock list --lease a
    ctl mode set loose/ broadcast
    expect 65 ctl lock loose/l --lease a
}

@test "an unlogged lease holds a lock like any other" {
    ctl call lease_grant_unlogged '{"ttl_ms":3600000,"lease":"a"}'
    ctl lock l --lease a
    is_held_by a
}
