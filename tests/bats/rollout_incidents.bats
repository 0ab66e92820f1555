#!/usr/bin/env bats
# exec --rollout while things are already going wrong, and what the other commands say about it.
# distdbctl/src/cmd/jobs/exec/rollout/simulation.rs tries the same in random combinations.

load common
load jobs
load agents
load rollout

mode=raft

prepare() {
    write_service
    export DISTDB_NODE=node1
    start_single
}

good_revision() {
    ctl get rollout/web/good | scalar revision
}

# The process that the service of a machine has become.
service_of() {
    local child
    for child in $(<"/proc/${machines[$1]}/task/${machines[$1]}/children"); do
        if grep -qsx tail "/proc/$child/comm"; then echo "$child" && return; fi
    done
    return 1
}

shows() {
    ctl rollout web | grep -qP "$1"
}

# Halts V=bad, which becomes the revision $bad.
halt() {
    bad=$(ctl put app/V bad -v)
    expect 7 ctl wait rollout web --timeout "${WAIT_SECONDS_MAX}s"
}

complete() {
    expect 0 ctl wait rollout web --timeout "$((2 * WAIT_SECONDS_MAX))s"
}

@test "a fleet whose checks already fail takes the repair" {
    start_machines a b
    first=$(good_revision)
    ctl put app/V 2
    complete
    touch sick.a sick.b
    ctl revert --prefix app/ "$first"
    all_say 'failed before the change.*keeping' a b
    runs_with a '1 2 1'
    runs_with b '1 2 1'
    refute has_record failed
    eventually eval '[ "$(ctl rollout web | grep -c "current.sick")" = 2 ]'
    expect 124 ctl wait rollout web --timeout "$((2 * slowness))s"
    [[ $stderr == *"${machines[a]} at node1 is sick"*'rollout web is running'* ]]
    rm sick.a
    complete
    [[ $stderr == *"${machines[b]} at node1 is sick: the check failed"* ]]
}

@test "a sick machine goes back if its command exits, and tries again once it is healthy" {
    start_machines a
    touch sick.a crash.2
    ctl put app/V 2
    eventually runs_with a '1 2 1'
    eventually shows '\tbehind\tsick'
    refute has_record failed
    rm sick.a crash.2
    complete
    runs_with a '1 2 1 2'
}

@test "good stays until the last machine has passed, also through a revert" {
    CHECK_TIMEOUT=1h start_machines a b c
    first=$(good_revision)
    touch hold_second.2
    ctl put app/V 2
    eventually test -e hold.2
    [ "$(good_revision)" = "$first" ]
    shows '^rollout web is running.*is trying revision'
    ctl put app/V 1
    rm hold.2
    eventually eval '[ "$(wc -l <runs)" -ge 6 ]'
    start_machine d
    eventually grep -q '^d ' runs
    runs_with d 1
    eventually has_lines runs 8
    eventually is_idle
    [ "$(machines_with 2 | wc -w)" = 2 ]
}

@test "a crash after its turn halts the rollout, and exec exits with its code" {
    CHECK_TIMEOUT=1h start_machines a b c
    touch hold_second.2
    ctl put app/V 2
    eventually test -e hold.2
    first=$(machines_with 2 | cut -c 1)
    kill -USR1 "$(service_of "$first")"
    wait "${machines[$first]}" || code=$?
    [ "$code" = $((128 + $(kill -l USR1))) ]
    [[ $(ctl get rollout/web/failed) == *"${machines[$first]} at"*"exited with code $code"* ]]
    start_machine "$first"
    eventually runs_with "$first" '1 2 1'
    rm hold.2
    eventually is_idle
    [ "$(machines_with 2 | wc -w)" = 2 ]
}

@test "an OOM kill halts the rollout, although systemd then sends SIGTERM" {
    CHECK_TIMEOUT=1h start_machines a b
    touch hold.2
    ctl put app/V 2
    eventually has_lines runs 3
    first=$(machines_with 2)
    service=$(eventually service_of "$first")
    kill -STOP "${machines[$first]}"
    kill -KILL "$service"
    kill -TERM "${machines[$first]}"
    kill -CONT "${machines[$first]}"
    expect 7 ctl wait rollout web
    [[ $stderr == *'exited with code 137'* ]]
    eventually is_idle
    [ "$(machines_with 2)" = "$first" ]
}

@test "after an OOM kill at a start, the next start gets the repair" {
    start_machines a
    stop_machine a
    touch hold.1
    ctl put app/V 2
    CHECK_TIMEOUT=1h start_machine a
    eventually runs_with a '1 1'
    service=$(eventually service_of a)
    kill -STOP "${machines[a]}"
    kill -KILL "$service"
    kill -TERM "${machines[a]}"
    kill -CONT "${machines[a]}"
    wait "${machines[a]}" || [ $? = 137 ]
    start_machine a
    eventually runs_with a '1 1 2'
}

@test "a crash after the last turn halts nothing" {
    start_machines a
    ctl put app/V 2
    complete
    kill -KILL "$(service_of a)"
    wait "${machines[a]}" || [ $? = 137 ]
    refute has_record failed
    eventually refute shows "${machines[a]} at"
}

@test "--min-healthy catches a crash that comes later, but does not delay a revert" {
    ctl put app/V 1
    for name in a b; do start_machine $name --min-healthy 1h; done
    eventually has_record good
    ctl put app/V 2
    eventually has_lines runs 3
    first=$(machines_with 2)
    eventually shows "${machines[$first]} at node1\t[0-9]+\tcurrent\thealthy"
    kill -KILL "$(eventually service_of "$first")"
    eventually runs_with "$first" '1 2 1'
    ctl put app/V 3
    eventually grep -q ' 3$' runs
    ctl put app/V 1
    eventually has_lines runs 6
    [ "$(machines_with 2)" = "$first" ]
    expect 2 ctl exec app/ --restart --min-healthy 1s -- true
}

@test "a halt is shown by wait, rollout, explain, apply and revert, with the change's revision" {
    start_machines a b
    first=$(good_revision)
    halt
    [[ $stderr == *"revision $bad failed on"*'the check failed'* ]]
    shows "^rollout web is halted: revision $bad .*last good revision is $first$"
    eventually is_idle
    eventually shows "${machines[a]} at node1\t$first\tbehind\thealthy$"
    [ "$(ctl rollout web -o json | jq -c '[.state, .revision, (.processes | length)]')" = "[\"halted\",$bad,2]" ]
    expect 0 ctl explain
    [[ $output == *'!!  rollout web'*"halted: revision $bad"* ]]

    expect 0 ctl apply - other/ --from env <<<'A=1'
    [[ $stderr != *halted* ]]
    expect 0 ctl apply - app/ --from env <<<'PASSWORD=new'
    [[ $stderr == *'warning: rollout web is halted'* ]]
    # It does not return the earlier halt.
    expect 7 ctl wait rollout web
    [[ $stderr != *"revision $bad failed"* ]]
    deleted=$(ctl put other/B 1 >/dev/null && ctl delete app/PASSWORD -o json | jq .revision)
    ctl put other/B 2
    expect 7 ctl wait rollout web
    [[ $stderr == *"revision $deleted failed"* ]]

    stop_machine a
    stop_machine b
    expect 0 ctl revert app/V "$first"
    [[ $stderr == *'warning: rollout web is halted'* ]]
    expect 1 ctl wait rollout web --timeout "${slowness}s"
    [[ $stderr == *'has no running process'* ]]
    [[ $(ctl explain) != *rollout* ]]
}

@test "wait rollout names a process that lags, and knows no mistyped name" {
    start_machines a b
    eventually shows "${machines[b]} at node1"
    kill -STOP "${machines[b]}"
    ctl put app/V 2
    complete
    [[ $output == 'rollout web is complete at revision '* ]]
    # Its key expires after some time.
    [[ $stderr == *"${machines[b]} at node1 still runs"* ]] || refute shows "${machines[b]} at"
    expect 1 ctl wait rollout wbe --timeout "$((2 * slowness))s"
    [[ $stderr == *'waiting for the first exec --rollout wbe'* ]]
    expect 1 ctl rollout wbe
    expect 2 ctl wait rollout
}

@test "wait rollout logs in only once while it waits for a rollout to appear" {
    mkdir fake
    printf '%s\n' '#!/bin/sh' "echo >>'$PWD/logins'" 'exec sh -c "$4"' >fake/ssh
    chmod +x fake/ssh
    PATH=$PWD/fake:$bin:$PATH expect 1 ctl --host db1 wait rollout web --timeout "$((2 * slowness))s"
    [[ $stderr == *'there is no rollout web'* ]]
    [ "$(wc -l <logins)" = 1 ]
}

@test "keys that give no valid variables halt the rollout without a restart" {
    start_machines a
    printf 'put app/A_B 1\nput app/A-B 2\n' | ctl txn
    expect 7 ctl wait rollout web
    [[ $stderr == *'would both set A_B'* ]]
    ctl delete app/A-B
    complete
    runs_with a '1 1'
}

@test "a power loss in the last turn halts the rollout, also if no process is left" {
    CHECK_TIMEOUT=1h start_machines a b
    touch hold_second.2
    ctl put app/V 2
    eventually test -e hold.2
    last=$(machines_with 2 | cut -c 3)
    kill -KILL "${machines[$last]}"
    eventually has_record failed
    refute has_record trying
    [[ $(ctl get rollout/web/failed) == *'died or lost contact'* ]]

    touch hold.3
    rm hold.2 hold_second.2
    ctl put app/V 3
    eventually grep -q ' 3$' runs
    kill -KILL "${machines[$(machines_with 3)]}"
    expect 7 ctl wait rollout web
    [[ $stderr == *'died or lost contact'* ]]
}

@test "compact warns if it takes the last good state from a halted rollout" {
    start_machines a
    harmless=$(ctl put other 1 -v)
    halt
    expect 0 ctl compact "$harmless"
    [ -z "$stderr" ]
    expect 0 ctl compact "$bad"
    [[ $stderr == *'warning: rollout web is halted'*compacted* ]]
}

@test "a process with another prefix warns, and leaves the halt of the first one alone" {
    start_machines a
    halt
    ctl put staging/V 1
    background "$bin/distdbctl" exec staging/ --restart --rollout web -- sh service s 2>s.said
    all_say 'warning: rollout web is also used with the prefix "app/"' s
    ctl put staging/V 2
    eventually runs_with s '1 2'
    eventually is_idle
    runs_with a '1 bad 1'
    expect 7 ctl wait rollout web
    [[ $stderr == *'with the prefixes "app/" and "staging/"'* ]]
}

@test "wait rollout needs only read; without it, other commands are silent about a halt" {
    ctl access allow role:ci read,write app/
    start_agent ci --join "$(invite node1 --agent ci)"
    start_machines a
    halt
    expect 77 ctl --node ci wait rollout web
    expect 0 ctl --node ci explain
    [[ $output != *rollout* ]]
    expect 0 ctl --node ci apply - app/ --from env <<<'V=2'
    [[ $stderr != *rollout* ]]
    ctl access allow role:ci read rollout/web/
    ctl --node ci wait rollout web
    runs_with a '1 bad 1 2'
}

@test "a second prefix has a halt of its own" {
    start_machines a
    halt
    ctl put staging/V 1
    background "$bin/distdbctl" exec staging/ --restart --rollout web -- sh service s 2>s.said
    eventually has_record good/staging/
    ctl put staging/V crash
    all_say 'retry with distdbctl delete rollout/web/failed/staging/' s
    runs_with s '1 crash 1'
    runs_with a '1 bad 1'
    expect 7 ctl wait rollout web
    [[ $stderr == *"revision $bad failed"* ]]
    ctl put staging/V 2
    eventually runs_with s '1 crash 1 2'
    refute has_record failed/staging/
}

@test "wait rollout succeeds only when both prefixes of a name are complete" {
    start_machines a
    ctl put staging/V 1
    background "$bin/distdbctl" exec staging/ --restart --rollout web -- sh service s 2>s.said
    eventually has_record good/staging/
    complete
    ctl put staging/V crash
    expect 7 ctl wait rollout web --timeout "${WAIT_SECONDS_MAX}s"
    [[ $stderr == *'rollout web is halted: '*'exited'* ]]
}

# Kills the service of a, and waits until exec has exited.
crash_late() {
    # After this, an exit is none at the start.
    touch sick.a
    eventually shows 'current.sick'
    rm sick.a
    eventually shows 'current.healthy'
    kill -KILL "$(service_of a)"
    wait "${machines[a]}" || true
}

crash_twice() {
    start_machines a
    crash_late
    start_machine a
    eventually shows 'current.healthy'
    crash_late
}

@test "a machine in a crash loop starts with the repair, and returns if that fails at once" {
    crash_twice
    ctl put app/V crash
    start_machine a
    all_say 'keeps crashing here' a
    wait "${machines[a]}" || true
    start_machine a
    eventually runs_with a '1 1 crash 1 crash 1'
    eventually has_record failed
}

@test "a failing check halts the rollout, although the machine was in a crash loop" {
    crash_twice
    start_machine a
    eventually shows 'current.healthy'
    halt
    eventually runs_with a '1 1 1 bad 1'
}

@test "a unit that is killed twice as a whole after its turn halts the rollout" {
    start_machines a
    # The test waits for the lock after each turn, like a further machine.
    ctl put app/V 2
    for runs in '1 2' '1 2 1 2'; do
        eventually runs_with a "$runs"
        background "$bin/distdbctl" lock rollout/web/lock -- tail -f /dev/null
        holder=$helper
        eventually eval "ctl get rollout/web/units/crashes/$HOSTNAME | grep -q ${machines[a]}"
        kill -KILL "${machines[a]}" "$(service_of a)"
        wait "${machines[a]}" || true
        kill "$holder"
        refute has_record failed
        start_machine a
    done
    expect 7 ctl wait rollout web --timeout "${WAIT_SECONDS_MAX}s"
    [[ $stderr == *'killed twice after its turn'* ]]
}

@test "compact warns of a rollout that is unfinished while no process runs" {
    start_machines a
    stop_machine a
    expect 0 ctl compact "$(ctl put other 1 -v)"
    [ -z "$stderr" ]
    expect 0 ctl compact "$(ctl put app/V 2 -v)"
    [[ $stderr == *'rollout web is under way'* ]]
}
