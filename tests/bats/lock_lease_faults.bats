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

# Installs the manual's recipe. The host name of MACHINE is in the file `name.MACHINE`, if that
# exists. A reboot is noted in `rebooted`, or in `refused` while the file `inhibited` exists.
install_reboot_recipe() {
    export PATH=$dir/fake:$bin:$PATH DESTDIR=$dir/root
    sed -n '/^### Rebooting one machine/,/^## /p' "$root/distdbctl/manual/commands/coordinate.md" |
        awk '/^```/ { is_code = !is_code; next } is_code && !/^systemctl/' |
        sed -E "s#([ =])/(usr/local/bin|etc/systemd)/#\1$DESTDIR/\2/#; s#/bin/systemctl#systemctl#" >recipe
    mkdir -p fake "$DESTDIR"/{usr/local/bin,etc/systemd/system}
    cat >fake/hostname <<'END'
#!/bin/sh
{ cat "name.$MACHINE" 2>/dev/null || echo "$MACHINE"; } | tee -a "names.$MACHINE"
END
    cat >fake/systemctl <<'END'
#!/bin/sh
[ ! -e inhibited ] || { echo "$MACHINE" >>refused; exit 1; }
echo "$MACHINE" >>rebooted
END
    chmod +x fake/*
    sh -e recipe
    eventually ctl health
}

# run_unit NAME MACHINE: runs the commands of one of the recipe's units.
run_unit() {
    sed -n 's/^ExecStart=//p' "$DESTDIR/etc/systemd/system/$1.service" |
        env -u DISTDB_NODE MACHINE="$2" sh -e
}

@test "the manual's units reboot one machine at a time" {
    install_reboot_recipe
    # A boot without the lock.
    run_unit reboot-unlock node2
    run_unit locked-reboot node2
    background run_unit locked-reboot node3
    next=$helper
    eventually wait_behind reboot 1

    address=$(address node2)
    kill_node node2
    background run_unit reboot-unlock node2
    eventually sees_down node1 node2
    [ "$(ctl leader reboot)" = node2 ]
    [ "$(cat rebooted)" = node2 ]

    listen=$address start_node node2
    end_of "$next"
    [ "$code" = 0 ]
    [ "$(paste -sd ' ' rebooted)" = 'node2 node3' ]
    [ "$(ctl leader reboot)" = node3 ]
    # A unit that is started again before the reboot still has its lock.
    run_unit locked-reboot node3
}

@test "machines that get their host names late in the boot share no reboot lease" {
    install_reboot_recipe
    run_unit locked-reboot node2
    echo localhost | tee name.node2 >name.node3
    background run_unit reboot-unlock node2
    background run_unit locked-reboot node3
    next=$helper
    eventually grep -q localhost names.node2
    eventually grep -q localhost names.node3
    rm name.node3
    eventually wait_behind reboot 1
    [ "$(ctl leader reboot)" = node2 ]
    [ "$(cat rebooted)" = node2 ]
    rm name.node2
    end_of "$next"
    [ "$(paste -sd ' ' rebooted)" = 'node2 node3' ]
}

@test "an inhibited reboot is retried, but only with the lock" {
    install_reboot_recipe
    touch inhibited
    background run_unit locked-reboot node2
    next=$helper
    eventually test -e refused
    # The machine's lease ends, and the lock passes on.
    ctl lease grant 1h --id a
    background ctl lock reboot --lease a
    eventually wait_behind reboot 1
    ctl lease revoke "$(ctl leader reboot -o json | jq -r .lease)"
    end_of "$helper"
    eventually wait_behind reboot 1
    rm inhibited
    [ ! -e rebooted ]
    ctl lease revoke a
    end_of "$next"
    [ "$(cat rebooted)" = node2 ]
    [ "$(ctl leader reboot)" = node2 ]
}
