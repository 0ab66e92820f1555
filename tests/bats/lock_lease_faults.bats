#!/usr/bin/env bats
# `lock --lease` while nodes fail, and the manual's recipe for rebooting one machine at a time.

load common
load locks
load agents

start_nodes() {
    start_cluster 3
    export DISTDB_NODE=node1
}

# Lease a holds the lock l. Lease b waits for it in the background, with these flags.
hold_and_wait() {
    ctl lease grant 1h --id a
    ctl lease grant 1h --id b
    ctl lock l --lease a
    background eval "exec $bin/distdbctl lock l --lease b $* >token 2>said"
    eventually wait_behind l 1
}

@test "a waiter keeps its position when the leader, which is its node, is killed" {
    first=$(leader node1)
    DISTDB_NODE=$(other_than "$first")
    hold_and_wait --node "$first,$DISTDB_NODE"
    waiter=$helper
    ctl lease grant 1h --id c
    background "$bin/distdbctl" lock l --lease c
    eventually wait_behind l 2
    kill_node "$first"
    ctl lease revoke a
    end_of "$waiter"
    [ "$code" = 0 ]
    [ "$(cat token)" = "$(ctl leader l -o json | scalar token)" ]
}

@test "a waiter whose node hangs withdraws its claim through another node" {
    DISTDB_NODE=$(leader node1)
    hung=$(other_than "$DISTDB_NODE")
    hold_and_wait --node "$hung,$DISTDB_NODE"
    kill -STOP "${pids[$hung]}"
    kill -TERM "$helper"
    end_of "$helper"
    [ "$code" = 143 ]
    kill -CONT "${pids[$hung]}"
    ctl --node "$hung" lease revoke a
    expect 1 ctl leader l
}

@test "giving up without a majority exits with 74, and a repetition finds out" {
    hold_and_wait --timeout $((2 * slowness))s
    kill -STOP "${pids[node2]}" "${pids[node3]}"
    kill -TERM "$helper"
    end_of "$helper"
    [ "$code" = 74 ]
    grep 'may hold the lock' said
    [ ! -s token ]
    # This command claims nothing, because it cannot even renew the lease.
    expect 69 ctl lock other --lease b -w 1s
    kill -CONT "${pids[node2]}" "${pids[node3]}"
    expect 4 ctl lock l --lease b -n
    wait_behind l 0
}

@test "another user's lease is refused" {
    ctl access allow role:web lock
    start_agent web1 --join "$(invite node1 --agent web)"
    ctl lease grant 1h --id a
    expect 77 ctl --node web1 lock l --lease a
    expect 1 ctl leader l
}

# run_unit NAME HOST: runs the commands of one of the recipe's units, and records a reboot.
run_unit() {
    local unit=$DESTDIR/etc/systemd/system/$1.service
    sed -n "s/%H/$2/; s|/bin/systemctl reboot|echo $2 >>rebooted|; s/^ExecStart=//p" "$unit" | sh -e
}

@test "the manual's units reboot one machine at a time" {
    export PATH=$bin:$PATH DESTDIR=$dir/root
    sed -n '/^### Rebooting one machine/,/^## /p' "$root/distdbctl/manual/commands/coordinate.md" |
        awk '/^```/ { is_code = !is_code; next } is_code && !/^systemctl/' |
        sed -E "s#([ =])/(usr/local/bin|etc/systemd)/#\1$DESTDIR/\2/#" >recipe
    mkdir -p "$DESTDIR"/{usr/local/bin,etc/systemd/system}
    sh -e recipe
    eventually ctl health
    # A boot without the lock.
    run_unit reboot-unlock node2
    DISTDB_NODE=node2 run_unit locked-reboot node2
    DISTDB_NODE=node3 background run_unit locked-reboot node3
    next=$helper
    eventually wait_behind reboot 1

    address=$(address node2)
    kill_node node2
    DISTDB_NODE=node2 background run_unit reboot-unlock node2
    eventually sees_down node1 node2
    [ "$(ctl leader reboot)" = node2 ]
    [ "$(cat rebooted)" = node2 ]

    listen=$address start_node node2
    end_of "$next"
    [ "$code" = 0 ]
    [ "$(paste -sd ' ' rebooted)" = 'node2 node3' ]
    [ "$(ctl leader reboot)" = node3 ]
    # A unit that is started again before the reboot still has its lock.
    DISTDB_NODE=node3 run_unit locked-reboot node3
}
