#!/usr/bin/env bats
# exec --rollout. The machines are processes that share a node.

load common
load jobs
load agents
load rollout

mode=raft

prepare() {
    write_service
    export DISTDB_NODE=node1
}

@test "one machine restarts at a time, and takes the newest state at its turn" {
    start_single
    CHECK_TIMEOUT=1h start_machines a b c
    touch hold.2
    ctl put app/V 2
    eventually grep -q ' 2$' runs
    first=$(machines_with 2)
    ctl put app/V 3
    rm hold.2
    for name in a b c; do
        eventually grep -qx "$name 3" runs
        [ "$(values_of $name)" = "$([ $name = "$first" ] && echo 1 2 3 || echo 1 3)" ]
    done
    eventually is_idle
    [ "$(ctl list rollout/web/ --keys | grep -v /units/)" = rollout/web/good ]
    # A key that gives no variable needs no turn.
    ctl put app/PATH /none
    all_say 'PATH, which is protected' a b c
    has_lines runs 7
}

@test "a failed check halts the rollout until the record is deleted, or the keys change" {
    start_single
    start_machines a b
    good=$(ctl put app/V 1 -v)
    ctl put app/V bad-secret
    all_say 'halted.*the check failed: exit code 1' a b
    first=$(machines_with bad-secret)
    runs_with "$first" '1 bad-secret 1'
    [[ $(ctl get rollout/web/failed) == *"${machines[$first]} at node1"*'the check failed'* ]]
    [[ $(ctl list rollout/) != *secret* ]]

    # Neither the same value again nor a new machine spreads it.
    ctl put app/V bad-secret
    start_machine c
    all_say 'starting with revision.*halted' c
    all_say '^distdbctl: rollout web is halted' c
    runs_with c 1
    [ "$(machines_with bad-secret)" = "$first" ]

    ctl delete rollout/web/failed
    eventually has_record failed
    eventually is_idle
    [ "$(grep -c bad-secret runs)" = 2 ]

    ctl revert --prefix app/ "$good"
    eventually refute has_record failed
    has_lines runs 7
    ctl put app/V bad-secret
    eventually has_record failed
    eventually is_idle
    [ "$(grep -c bad-secret runs)" = 3 ]
}

@test "without a check, an exit during the turn halts the rollout" {
    start_single
    ctl put app/V 1
    for name in a b; do
        background "$bin/distdbctl" exec app/ --restart --rollout web -- sh service $name 2>$name.said
        eventually runs_with $name 1
    done
    ctl put app/V crash
    all_say 'halted.*exited with code 3' a b
    runs_with "$(machines_with crash)" '1 crash 1'
    ctl put app/V 2
    eventually grep -qx 'a 2' runs
    eventually grep -qx 'b 2' runs
    refute has_record failed
}

@test "a state that passed on one machine and failed on the next is not the last good one" {
    start_single
    start_machines a
    start_machine b
    eventually runs_with b 1
    kill -STOP "${machines[b]}"
    ctl put app/V 2
    eventually runs_with a '1 2'
    eventually is_idle
    touch sick.b.2
    kill -CONT "${machines[b]}"
    eventually has_record failed
    start_machine c
    eventually runs_with c 1
    all_say halted a
    # The revert needs a turn only where the change had passed.
    ctl put app/V 1
    eventually runs_with a '1 2 1'
    # Nor does the failed state become the last good one during that turn.
    start_machine d
    eventually grep -q '^d ' runs
    runs_with d 1
    runs_with b '1 2 1'
}

@test "a machine that was sick before its turn halts nobody, and keeps the change" {
    start_single
    start_machines a
    touch sick.a
    ctl put app/V 2
    all_say 'failed before the change' a
    runs_with a '1 2'
    refute has_record failed
    start_machine b
    eventually runs_with b '1 2'
    rm sick.a
    ctl wait rollout web
    runs_with a '1 2'
}

@test "SIGTERM during a turn halts nobody, but SIGKILL does" {
    start_single
    CHECK_TIMEOUT=1h start_machines a b c
    touch hold.2
    ctl put app/V 2
    eventually has_lines runs 4
    first=$(machines_with 2)
    kill "${machines[$first]}"
    wait "${machines[$first]}" || [ $? = 143 ]
    eventually has_lines runs 5
    second=$(tail -n 1 runs | cut -c 1)
    refute has_record failed

    kill -KILL "${machines[$second]}"
    # As systemd would.
    start_machine "$second"
    all_say 'halted.*died or lost contact' "$second" "$(tr -d "$first$second" <<<abc)"
    runs_with "$second" '1 2 1'
    [ "$(machines_with 2)" = "$first $second" ]
}

@test "a lost lock or majority stops no service, and a late pass ends the halt" {
    start_cluster 3
    CHECK_TIMEOUT=1h start_machines a b
    touch hold.2
    ctl put app/V 2
    eventually has_lines runs 3
    first=$(machines_with 2)
    ctl lease revoke "$(ctl leader rollout/web/lock -o json | jq -r .lease)"
    eventually has_record failed
    kill -STOP "${pids[node2]}" "${pids[node3]}"
    rm hold.2
    eventually refute ctl ready
    kill -CONT "${pids[node2]}" "${pids[node3]}"
    eventually runs_with "$(tr -d "$first" <<<ab)" '1 2'
    runs_with "$first" '1 2'
    eventually is_idle
    refute has_record failed
}

@test "a failed turn goes back without a daemon, and is recorded later" {
    start_single
    ctl put app/V 1
    DISTDB_TIMEOUT=1s CHECK_TIMEOUT=$((2 * slowness))s start_machine a
    eventually has_record good
    ctl put app/V bad
    eventually runs_with a '1 bad'
    kill_node node1
    eventually has_lines runs 3
    all_say "can't record" a
    start_node node1
    eventually has_record failed
    [[ $(ctl get rollout/web/failed) == *'the check failed'* ]]
}

@test "a halt outlasts compaction; a first start warns only if the good state is lost" {
    start_single
    start_machines a
    ctl put other 1
    ctl compact "$(ctl put other 2 -v)"
    ctl put app/V bad
    eventually has_record failed
    start_machine b
    eventually runs_with b 1
    ctl compact "$(ctl put other 3 -v)"
    start_machine c
    eventually runs_with c bad
    all_say 'warning: the last good revision of web is compacted.*halted' c
    all_say '^distdbctl: rollout web is halted' b
    runs_with b 1
    has_record failed
}

@test "the records outlast compaction after their values are written again" {
    start_single
    start_machines a
    ctl put app/V bad
    eventually has_record failed
    eventually record_is_since failed "$(ctl put app/V bad -v)"
    ctl put app/V 1
    eventually refute has_record failed
    stop_machine a
    ctl compact "$(ctl put other 1 -v)"
    ctl put app/V 2
    start_machine b
    eventually grep -q '^b ' runs
    [[ $(values_of b) == 1* ]]
}

@test "a first start takes an untried repair if the last good state fails" {
    start_single
    CHECK_TIMEOUT=1h start_machines a
    # The process dies in the turn of another change, which leaves its marker.
    touch hold.2
    ctl put app/V 2
    eventually runs_with a '1 2'
    kill -KILL "${machines[a]}"
    touch crash.1
    ctl put app/V 3
    start_machine a
    eventually runs_with a '1 2 1 3'
}

@test "a first start that fails does not take a change that was halted meanwhile" {
    mkfifo end
    start_single
    start_machines a
    kill -STOP "${machines[a]}"
    ctl put app/V crash
    background "$bin/distdbctl" exec app/ --restart --rollout web --check false --check-timeout 1h \
        -- sh -c 'echo "b $V" >>runs; cat end; exit 9'
    eventually runs_with b 1
    kill -CONT "${machines[a]}"
    eventually has_record failed
    : >end
    wait "$helper" || [ $? = 9 ]
    runs_with b 1
}

@test "a rollout works through an agent, with the permissions of the manual" {
    start_single
    ctl access allow role:web read app/
    token=$(invite node1 --agent web)
    start_agent web1 --join "$token"
    expect 77 ctl --node web1 exec app/ --restart --rollout web -- true
    ctl access allow role:web read rollout/web/
    for permission in lock write; do
        expect 77 ctl --node web1 exec app/ --restart --rollout web -- true
        [[ $stderr == *"lacks the right $permission"* ]]
        ctl access allow role:web $permission rollout/web/
    done
    ctl put app/V 1
    start_machine a --node web1
    eventually has_record good
    ctl put app/V bad
    eventually has_record failed
    [[ $(ctl get rollout/web/failed) == *' at web1'* ]]
    ctl put app/V 2
    eventually runs_with a '1 bad 1 2'
    eventually is_idle
    refute grep -i 'denied\|retrying' a.said
}

@test "a rollout refuses keys outside raft mode, and a prefix that has its records" {
    start_single
    ctl mode set app/x/ causal
    for prefix in app/ app/x/; do
        run ! ctl exec $prefix --restart --rollout web -- touch ran
        [[ $output == *'raft mode'* ]]
    done
    expect 2 ctl exec rollout/ --restart --rollout web -- touch ran
    expect 2 ctl exec b/ --rollout web -- touch ran
    expect 2 ctl exec b/ --restart --check true -- touch ran
    [ ! -e ran ]
}

@test "nothing is stopped for a change that can't be started" {
    start_single
    ctl put app/V 1
    mkdir programs
    ln -s /bin/sh programs/shell
    { echo "#!$PWD/programs/shell" && cat service; } >programs/serve
    chmod +x programs/serve
    PATH=$PWD/programs:$PATH
    # The kernel allows a quarter of this for all arguments and variables.
    ulimit -s 1024
    background "$bin/distdbctl" exec app/ --restart --allow PATH -- serve a 2>a.said
    background "$bin/distdbctl" exec app/ --restart --allow PATH --rollout web -- serve b 2>b.said
    eventually has_lines runs 2
    # In one revision, because one or two of them would fit.
    printf 'put app/BIG%s %0100000d\n' 1 0 2 0 3 0 | ctl txn
    all_say 'too long.*keeps its old variables' a b
    ctl put app/PATH /none
    ctl delete --prefix app/BIG
    all_say "can't run serve: No such file" a b
    rm programs/shell
    ctl put app/V 2
    ctl delete app/PATH
    all_say "can't run .*/shell: No such file" a b
    has_lines runs 2
    ln -s /bin/sh programs/shell
    ctl put app/V 3
    eventually runs_with a '1 3'
    eventually runs_with b '1 3'
}
