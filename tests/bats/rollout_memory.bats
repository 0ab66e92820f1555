#!/usr/bin/env bats
# Rollouts of changes that exhaust memory. Each machine sees a made-up cgroup, in a mount namespace
# of its own.

load common
load jobs
load rollout

mode=raft

prepare() {
    unshare --mount mount -t tmpfs tmpfs /sys/fs/cgroup 2>/dev/null || skip 'mounting takes root'
    write_service
    export DISTDB_NODE=node1
    start_single
    mkdir sandboxed
    cat >sandboxed/distdbctl <<END
#!/bin/sh
exec unshare --mount sh -ec 'mount --bind "\$CGROUP" /sys/fs/cgroup; exec "\$@"' - '$bin/distdbctl' "\$@"
END
    chmod +x sandboxed/distdbctl
}

# Starts the machines a and b. Their cgroups have had an OOM kill before.
start_units() {
    local name
    ctl put app/V 1
    for name in a b; do
        mkdir "cgroup.$name"
        echo 'oom_kill 1' >"cgroup.$name/memory.events"
        CGROUP=cgroup.$name bin=$PWD/sandboxed CHECK_TIMEOUT=1h start_machine "$name"
    done
    eventually has_record good
    eventually eval '[ "$(ctl rollout web | grep -c healthy)" = 2 ]'
}

count_oom_kill() {
    local file=cgroup.$1/memory.events
    echo "oom_kill $(($(cut -d ' ' -f 2 "$file") + 1))" >count
    mv count "$file"
}

# Changes V to 2, and keeps the first machine in its turn. That machine's name is in $first.
begin_turn() {
    touch hold.2
    ctl put app/V 2
    eventually has_lines runs 3
    first=$(machines_with 2)
}

is_halted_for_memory() {
    expect 7 ctl wait rollout web
    [[ $stderr == *'lack of memory'* ]]
}

@test "a turn fails if systemd stops the unit after an OOM kill" {
    start_units
    begin_turn
    count_oom_kill "$first"
    stop_machine "$first"
    is_halted_for_memory
    [ "$(machines_with 2)" = "$first" ]
}

@test "a turn fails and is rolled back if the service survives an OOM kill" {
    start_units
    begin_turn
    count_oom_kill "$first"
    rm hold.2
    is_halted_for_memory
    eventually runs_with "$first" '1 2 1'
    [ "$(machines_with 2)" = "$first" ]
}

@test "an OOM kill after a turn halts the rollout, even while the stop lasts" {
    sed -i '1i [ "$V" != 2 ] || trap "" TERM' service
    start_units
    touch hold_second.2
    ctl put app/V 2
    eventually has_lines runs 4
    read -r first _ < <(machines_with 2)
    count_oom_kill "$first"
    kill "${machines[$first]}"
    is_halted_for_memory
    kill -0 "${machines[$first]}"
}

@test "a stop without a new OOM kill halts nothing" {
    start_units
    count_oom_kill a
    count_oom_kill b
    begin_turn
    stop_machine "$first"
    rm hold.2
    ctl wait rollout web
}

@test "OOM kills that a service survived before the change, too, halt nothing" {
    start_units
    count_oom_kill a
    count_oom_kill b
    begin_turn
    count_oom_kill "$first"
    rm hold.2
    ctl wait rollout web
}
