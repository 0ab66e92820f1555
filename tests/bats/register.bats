#!/usr/bin/env bats
# register: two processes for one key, shutdown, and a check that fails intermittently.
# register_render.bats has the faults.

load common
load locks
load jobs
load traffic

start_nodes() {
    start_single --fsync never
    export DISTDB_NODE=node1 DISTDB_TOKEN=none
}

key=services/web/node1

# The kinds and values of all changes of the key, in one line.
changes() {
    ctl put services/web/zzz end
    background "$bin/distdbctl" watch services/web/ --prefix --from 1 >changes
    eventually grep -q zzz changes
    grep -v zzz changes | cut -f 1,3 | paste -sd ' ' | tr '\t' =
}

@test "the watch of an entry at its only node asks for no progress, and outlasts the silence" {
    start_relay node1
    job --socket relay.sock register web a --ttl 1h -- ./work service
    eventually holds node1 $key a
    eventually has_requests 1 watch
    [[ $(requests watch) != *progress* ]]
    # Longer than a client waits for progress.
    expect 124 ctl wait key never --timeout 4s
    ctl delete $key
    eventually holds node1 $key a
    [ "$(requests watch | wc -l)" = 1 ]
}

@test "a second one that fails at once never removes the entry of the first" {
    job register web first --ttl 1h -- ./work first
    eventually holds_lock first
    expect 3 ctl register web second --ttl 1h -- sh -c 'exit 3'
    expect 3 ctl register web second --ttl 1h --check false -- sh -c 'exit 3'
    expect 3 ctl register web second --ttl 1h --check true -- sh -c 'exit 3'
    holds node1 $key first
    changes >all
    # On a slow machine, a second one may outlast its trial period.
    [[ $(<all) =~ ^put=first( put=second put=first)*$ ]]
}

@test "a second one that lasts takes over, and hands the entry back when it ends" {
    job register web first --ttl 1h -- ./work first
    eventually holds_lock first
    job register web second --ttl 1h -- tail -f never
    eventually holds node1 $key second
    eventually grep -q -e '--host.*--instance.*agent' said
    kill "$helper"
    end_of "$helper"
    changes >all
    [ "$(<all)" = 'put=first put=second put=first' ]
}

@test "an entry that somebody else removes is back long before the next renewal" {
    job register web a --ttl 1h -- ./work service
    eventually holds_lock service
    ctl delete $key
    eventually holds node1 $key a
}

@test "on TERM the entry goes first, and the service gets the signal after --drain" {
    cat >service <<EOF
trap '"$bin/distdbctl" list services/ --count >listed; exit 5' TERM
touch up
tail -f never & wait
EOF
    for drain in 0 1; do
        rm -f up listed
        job register web a --ttl 1h --drain $drain -- sh service
        eventually test -e up
        began=$(now_ms)
        kill "$helper"
        end_of "$helper"
        [[ $code = 5 && $(<listed) = 0 ]]
        has_passed "$began" $((drain * 990))
    done
    refute grep KillMode said
}

@test "a service that gets the signal too, as without KillMode=mixed, causes a warning" {
    # A unit has no terminal, but the tests may have one.
    background setsid --wait sh -c 'echo $$ >pid; exec "$@"' - "$bin/distdbctl" \
        register web a --drain 1h -- sh -c 'echo $PPID $$ >others; exec tail -f never' 2>said
    eventually test -s others
    cat pid others | xargs kill
    end_of "$helper"
    [ "$code" = 143 ]
    grep -q 'before --drain was over.*KillMode=mixed' said
}

@test "on a terminal, a signal for the whole job causes no warning, even if stderr is a file" {
    echo 'echo $PPID $$ >others; exec tail -f never' >service
    background env SHELL=bash script -qec \
        "echo \$\$ >pid; exec $bin/distdbctl register web a --drain 1h -- sh service 2>said" /dev/null
    eventually test -s others
    cat pid others | xargs kill
    end_of "$helper"
    [ "$code" = 143 ]
    refute grep KillMode said
}

@test "while it drains, a second TERM changes nothing, HUP is forwarded, and QUIT ends the wait" {
    background env --default-signal "$bin/distdbctl" register web a --drain 1h -- bash -c '
        for s in TERM HUP; do trap "echo $s >>got" $s; done; trap "exit 5" QUIT
        touch up; while :; do read -rt 0.05 <>never; done'
    eventually test -e up
    kill "$helper"
    eventually lacks node1 $key
    kill "$helper"
    kill -HUP "$helper"
    eventually test -s got
    kill -QUIT "$helper"
    end_of "$helper"
    [[ $code = 5 && $(<got) = HUP ]]
}

@test "a service is stopped also if its entry can't be removed" {
    job register web a --ttl $((1 * slowness))s -- ./work service
    eventually holds_lock service
    strike node_stopped
    kill "$helper"
    end_of "$helper"
    [ "$code" = 143 ]
}

@test "--failures counts failures in a row, and lists nothing that has never passed" {
    mkfifo verdicts
    exec 8<>verdicts
    job register web a --ttl 1h --failures 3 --check-every 1ms --check-timeout 1h \
        --check 'echo >>checks; read code <verdicts; exit $code' -- ./work service
    printf '%s\n' 1 >&8
    eventually has_lines checks 2
    lacks node1 $key
    printf '%s\n' 0 1 1 0 1 1 >&8
    eventually has_lines checks 8
    eventually holds node1 $key a
    [ "$(grep -c 'check fails' said)" = 1 ]
    echo 1 >&8
    eventually lacks node1 $key
    expect 2 ctl register web a --failures 3 -- true
}

# A check that notes its pid and its parent's, leaves a process behind, and waits for a verdict.
register_with_check() {
    mkfifo verdicts
    exec 8<>verdicts
    job register web a --ttl 1h --check-every 1ms "$@" --check \
        'setsid tail -f never & echo $$ $PPID $! >>checks; read code <verdicts; exit $code' -- ./work service
    eventually test -s checks
    read -r shell guard leftover <checks
}

@test "checks share one guard, and each ends with all that it has started" {
    register_with_check --check-timeout 1h
    printf '%s\n' 0 3 >&8
    eventually has_lines checks 3
    is_dead "$leftover"
    [ "$(cut -d ' ' -f 2 checks | uniq)" = "$guard" ]
    eventually grep -q 'check fails: exit code 3' said
    read -r shell _ leftover < <(tail -n 1 checks)
    kill -KILL "$helper"
    for pid in "$shell" "$leftover" "$guard"; do eventually is_dead "$pid"; done
}

@test "when the service ends, a check that is under way ends before register does" {
    register_with_check --check-timeout 1h
    touch go-service
    wait "$helper"
    for pid in "$shell" "$leftover" "$guard"; do is_dead "$pid"; done
    refute grep 'check fails' said
}

@test "a check that times out is killed with all that it has started" {
    register_with_check --check-timeout "${slowness}s"
    eventually grep -q 'check fails: it timed out' said
    eventually is_dead "$shell"
    eventually is_dead "$leftover"
}

@test "a check whose guard is killed ends, and the next has a new guard" {
    register_with_check --check-timeout 1h
    # By then it has reported the check's pid.
    eventually grep -q '^State:.S' "/proc/$guard/status"
    kill -KILL "$guard" "$leftover"
    eventually is_dead "$shell"
    echo 0 >&8
    eventually holds node1 $key a
}

@test "a check ends if one signal reaches both register and its guard" {
    register_with_check --check-timeout 1h
    kill -TERM "$guard"
    kill -KILL "$helper"
    for pid in "$shell" "$leftover" "$guard"; do eventually is_dead "$pid"; done
}

@test "a check starts without blocked signals" {
    job register web a --check 'exec grep "^SigBlk" /proc/self/status >>masks' -- ./work service
    eventually test -s masks
    [ "$(head -n 1 masks)" = "$(grep ^SigBlk /proc/self/status)" ]
}

@test "checks go on if register starts with SIGCHLD blocked" {
    background env --block-signal=CHLD "$bin/distdbctl" register web 192.0.2.1:80 \
        --check 'ls -R /proc/self/ >/dev/null; echo >>runs' --check-every 100ms --check-timeout 10m -- tail -f /dev/null
    has_run_often() { [ -e runs ] && [ "$(wc -l <runs)" -ge 5 ]; }
    eventually has_run_often
}
