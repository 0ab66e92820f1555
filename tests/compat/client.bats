#!/usr/bin/env bats
# The released client's example programs, built with this tree's library into DISTDB_EXAMPLES.

load ../bats/common

mode=raft
examples=$DISTDB_EXAMPLES

prepare() {
    start_single
    wait_for node1 synced
    DISTDB_SOCKET=$(socket node1)
    export DISTDB_SOCKET
}

@test "config_watcher prints the keys, and each change" {
    ctl put config/color blue
    background "$examples/config_watcher" config/ >printed
    eventually grep -Fx '{"config/color": "blue"}' printed
    ctl txn 'if exists config/color then delete config/color; put config/size 2 end'
    eventually grep -Fx '{"config/size": "2"}' printed
    [ "$(wc -l <printed)" = 2 ]
}

@test "counter applies each increment once" {
    expect 0 "$examples/counter" visits 100
    [[ $output == 'visits is 100,'* ]]
    [ "$(ctl get visits)" = 100 ]
}

@test "leader_election leads, and writes with its token" {
    background "$examples/leader_election" web1 >printed
    eventually ctl get worker
    [ "$(ctl get worker)" = web1 ]
    [ "$(ctl leader primary)" = web1 ]
    grep '^web1 leads with token [0-9]' printed
}

@test "web_service migrates, registers, leads and follows its flags, until it is told to stop" {
    background "$examples/web_service" a 192.0.2.1:80 >printed
    eventually grep -Fx leading printed
    [ "$(ctl get schema)" = 2 ]
    [ "$(ctl get services/web/a)" = 192.0.2.1:80 ]
    [ "$(ctl leader primary)" = a ]
    ctl put flags/greeting hi
    eventually grep -Fx 'greeting: hi' printed
    ctl put flags/stop yes
    wait "$helper"
    lacks node1 services/web/a
}

@test "throughput writes with both clients" {
    for driver in tokio blocking; do
        [ "$("$examples/throughput" $driver "$slowness")" -gt 0 ]
    done
}
