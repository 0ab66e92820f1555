#!/usr/bin/env bats
# A command under lock, once, elect, register, queue take or exec --restart behaves as if it were
# run directly: it keeps its descriptors, gets its signals, and has the time to end.

load common
load locks
load jobs
load programs

@test "a job's process substitution finishes before the lock is released" {
    for wrapper in "${JOB_WRAPPERS[@]}"; do
        rm -f dump.gz
        ctl queue push jobs item
        # shellcheck disable=SC2086
        expect 0 ctl $wrapper -- bash -c 'seq 1000 | tee >(read -rt 0.3 <>never; gzip >dump.gz) >copy'
        [[ $(gunzip <dump.gz | wc -l) == 1000 && -z $stderr ]]
    done
}

@test "the command gets its caller's descriptors, and LISTEN_PID if that named distdbctl" {
    for wrapper in "${WRAPPERS[@]}" 'exec app/ --restart --rollout r' \
        "exec app/ --restart -- $bin/distdbctl register s v"; do
        ctl queue push jobs item
        # shellcheck disable=SC2086
        expect 0 sh -c 'LISTEN_PID=$$ exec "$@"' - "$bin/distdbctl" $wrapper -- \
            sh -c 'cat "$0"; [ "$LISTEN_PID" = $$ ]' <(echo substituted)
        [ "$output" = substituted ]
    done
    expect 0 env LISTEN_PID=1 "$bin/distdbctl" lock l -- printenv LISTEN_PID
    [ "$output" = 1 ]
}

@test "only the command holds its caller's descriptors, not distdbctl, a guard or a check" {
    for wrapper in 'lock l' 'once n --force' 'elect e v' 'queue take jobs' \
        'register s v --check ./check --check-timeout 1h'; do
        printf '#!/bin/sh\ntouch checking; exec tail -f never\n' >check && chmod +x check
        rm -f pid-a checking
        ctl queue push jobs item
        # shellcheck disable=SC2086
        background sh -c 'exec 9>held; flock 9; exec "$@"' - "$bin/distdbctl" $wrapper -- \
            sh -c 'flock -n held true || touch was-held; exec ./server a 9>&-'
        eventually test -s pid-a
        rm was-held
        [[ $wrapper != register* ]] || eventually test -e checking
        eventually flock -n held true
        kill -KILL "$(<pid-a)"
        end_of "$helper"
    done
}

@test "exec --restart keeps the descriptors for each start, and gives its checks none" {
    echo '[ ! -e /proc/$$/fd/7 ] || touch leaked; touch checked' >check
    job exec app/ --restart --rollout r --check 'sh check' --min-healthy 0 -- \
        sh -c 'echo $A >&7; exec tail -f never' 7>>runs
    eventually test -e checked
    ctl put app/A 2
    eventually has_lines runs 2
    [ ! -e leaked ]
}

@test "the ssh of --host keeps no descriptor of the caller" {
    mkdir path
    printf '#!/bin/sh\n[ ! -e /proc/$$/fd/7 ] || touch leaked\nexec "%s" bridge\n' \
        "$bin/distdbctl" >path/ssh
    chmod +x path/ssh
    PATH=$PWD/path:$PATH ctl --host there lock l -- sh -c 'echo kept >&7' 7>out
    [[ $(<out) == kept && ! -e leaked ]]
    run --separate-stderr env PATH="$PWD/nothing" "$bin/distdbctl" --host there get k
    expect "$status" env PATH="$PWD/nothing" "$bin/distdbctl" --host there lock l -- true
    [[ $stderr == *"can't run ssh"* ]]
}

@test "other signals reach the command once, and not its workers" {
    for name in "${WRAPPERS[@]}"; do
        wrap "$name" -- sh -c './server worker & exec ./server a'
        eventually test -s pid-a -a -s pid-worker
        expected=''
        for signal in HUP USR1 ALRM PWR RTMIN WINCH; do
            kill -s $signal "$wrapper"
            expected+=" $signal"
            eventually has_got a "${expected# }"
        done
        [ ! -e got-worker ]
        kill "$wrapper"
        eventually has_got worker TERM
        touch go
        end_of "$helper"
        # These two record finished work, so they fail after an interruption.
        if [[ $name == @(once|queue)* ]]; then ((code > 128)); else [ "$code" = 0 ]; fi
    done
}

@test "a command starts with the real-time signals that its caller has blocked, and no others" {
    blocked=(grep SigBlk /proc/self/status)
    for block in --block-signal=ALRM --block-signal=RTMIN+1; do
        expect 0 env $block "$bin/distdbctl" lock l -- "${blocked[@]}"
        [ "$output" = "$(env $block "${blocked[@]}")" ]
    done
}

@test "a standby survives the signals for its service, and takes over later" {
    job elect e first -- ./work first
    eventually holds_lock first
    job elect e second -- ./work second
    standby=$helper
    eventually wait_behind e 1
    job queue take jobs --loop -- sh -c 'cat >>taken'
    eventually eval 'ctl list queue/jobs/ | grep -q .'
    for signal in HUP USR1 USR2 ALRM RTMIN; do
        kill -s $signal "$standby" "$helper"
    done
    touch go-first
    eventually holds_lock second
    ctl queue push jobs item
    eventually grep -qs item taken
}

@test "a standby ends on a HUP that comes after its terminal is gone, as from a nested shell" {
    job elect e first -- ./work first
    eventually holds_lock first
    background env SHELL=bash script -qec \
        "set -m; $bin/distdbctl elect e second -- true & echo \$! >standby.pid; wait" /dev/null
    eventually wait_behind e 1
    helpers+=("$(<standby.pid)")
    kill -KILL "$helper"
    has_no_terminal() { [[ $(ps -o tty= -p "$(<standby.pid)") != *pts* ]]; }
    eventually has_no_terminal
    kill -HUP "$(<standby.pid)" || true
    eventually wait_behind e 0
}

@test "a stop waits for a server inside a script, and says so" {
    for name in "${WRAPPERS[@]}" "exec app/ --restart -- $bin/distdbctl register s v"; do
        wrap "$name" -- sh -c './server a; echo never'
        eventually test -s pid-a
        kill "$wrapper"
        eventually grep -q "has ended; waiting for server (pid $(<pid-a))" said
        [[ $name != lock* ]] || expect 4 ctl lock l -n -- true
        [[ $name != *register* ]] || [ "$(ctl list services/ --count)" = 0 ]
        touch go
        end_of "$helper"
        [[ $code == 143 && $(<finished) == a ]]
        has_got a TERM
    done
}

@test "a service that has left the script's session gets TERM" {
    wrap 'elect e v' -- sh -c 'setsid ./server a; echo never'
    eventually test -s pid-a
    kill "$wrapper"
    eventually has_got a TERM
    touch go
    end_of "$helper"
    [ "$(<finished)" = a ]
}

@test "--stop-signal goes to the command alone, and its orphans then get TERM" {
    for name in "${SERVICES[@]}"; do
        wrap "$name" --stop-signal sigInt -- sh -c './server worker & exec ./server a'
        eventually test -s pid-a -a -s pid-worker
        kill "$wrapper"
        eventually has_got a INT
        [ ! -e got-worker ]
        touch go
        end_of "$helper"
        [[ $code == 0 && $(xargs <finished) == 'a worker' ]]
        has_got worker TERM
    done
}

@test "a restart and a lease that can't be renewed send --stop-signal, too" {
    wrap 'exec app/ --restart' --stop-signal 3 --kill-after 1h -- sh -c 'exec ./server $A'
    eventually test -s pid-1
    ctl put app/A 2
    eventually has_got 1 QUIT
    touch go
    eventually test -s pid-2
    kill "$wrapper"
    end_of "$helper"
    wrap 'elect e v' --stop-signal USR1 --ttl $((4 * slowness))s -- ./server a
    eventually test -s pid-a
    kill -STOP "${pids[node1]}"
    end_of "$helper"
    [ "$code" = 6 ]
    has_got a USR1
}

@test "--stop-signal is refused if it names no signal, or nothing would send it" {
    expect 2 ctl register s v --stop-signal TERN -- true
    [[ $stderr == *'not a signal'* ]]
    expect 2 ctl exec app/ --stop-signal INT -- true
    expect 2 ctl elect e v --stop-signal INT
}

@test "a command that outlives QUIT causes a warning" {
    wrap 'exec app/ --restart' -- ./server a
    eventually test -s pid-a
    kill -QUIT "$wrapper"
    eventually grep -q 'warning: .* after SIGQUIT.*thread dump' said
    touch go
    end_of "$helper"
}

@test "register removes its key when the command ends, before its leftovers have ended" {
    wrap 'register s v' -- sh -c './server a; echo never'
    eventually test -s pid-a
    eventually eval 'ctl list services/ | grep -q .'
    kill -KILL "$(ps -o ppid= -p "$(<pid-a)")"
    end_of "$helper"
    [[ $code == 137 && $(ctl list services/ --count) == 0 && ! -e finished ]]
    grep -q 'killed what the command left running: server' said
}

@test "exec --restart leaves a daemon running if its command ends by itself" {
    ctl exec app/ --restart -- sh -c 'setsid ./server a & until [ -s pid-a ]; do :; done' &>out 3>&- 4>&-
    helpers+=("$(<pid-a)")
    refute is_dead "$(<pid-a)"
    [ ! -e got-a ]
}

@test "if exec --restart is killed, its command gets the time to stop" {
    wrap 'exec app/ --restart' --stop-signal INT -- ./server a
    eventually test -s pid-a
    kill -KILL "$wrapper"
    eventually has_got a INT
    touch go
    eventually test -s finished
}

@test "a restart ends the command's daemons, but not the logger or the ssh of exec" {
    mkdir path
    printf '#!/bin/sh\necho $$ >>ssh.pids\nexec "%s" bridge\n' "$bin/distdbctl" >path/ssh
    chmod +x path/ssh
    touch go
    PATH=$PWD/path:$PATH background sh -c './server logger & exec "$@"' - "$bin/distdbctl" \
        --host there exec app/ --restart --rollout r -- sh -c 'setsid -f ./server $A; exec tail -f never'
    eventually test -s pid-1 -a -s pid-logger
    eventually ctl get rollout/r/good
    ctl put app/A 2
    eventually test -s pid-2
    helpers+=("$(<pid-2)")
    [[ $(<finished) == 1 && ! -e got-logger ]]
    refute is_dead "$(head -n 1 ssh.pids)"
    ctl wait rollout r
}

@test "on a terminal, a command below two wrappers gets TERM once" {
    for inner in 'exec app/ --restart' 'register s v'; do
        rm -f got-a pid-a go
        background env SHELL=bash script -qec \
            "echo \$\$ >wrapper.pid; exec $bin/distdbctl lock l -- $bin/distdbctl $inner -- ./server a" /dev/null
        eventually test -s pid-a
        inner_pid=$(pgrep -P "$(pgrep -P "$(<wrapper.pid)")")
        kill "$(<wrapper.pid)"
        eventually test -s got-a
        kill -USR1 "$inner_pid"
        eventually has_got a 'TERM USR1'
        touch go
        end_of "$helper"
    done
}

@test "a job that survives QUIT and then succeeds keeps its output" {
    wrap 'once n --per 1d' -- bash -c 'trap "" QUIT
        exec > >(cat >raw; read -rt 0.3 <>never; gzip <raw >dump.gz); echo data; ./server a'
    eventually test -s pid-a
    kill -QUIT "$wrapper"
    echo QUIT >got-a
    eventually eval '[ "$(grep -c "^S..Pnd:.0*$" /proc/$wrapper/status)" = 2 ]'
    touch go
    end_of "$helper"
    [[ $code == 131 && $(gunzip <dump.gz) == data ]]
}

@test "a hook that times out is stopped, but not the daemon that it has started" {
    echo text >template
    expect 124 ctl render template file --once --command-timeout "${slowness}s" --reload \
        'setsid -f ./server daemon >/dev/null 2>&1; setsid ./server child >/dev/null 2>&1; echo never'
    helpers+=("$(<pid-daemon)")
    is_dead "$(<pid-child)"
    has_got child TERM
    refute is_dead "$(<pid-daemon)"
    [ ! -e got-daemon ]
}

@test "the leftovers of a crashed command end before a rollout starts it again" {
    wrap 'exec app/ --restart' --rollout r --kill-after 1h -- sh -c '[ $A = 1 ] || {
        setsid -f ./server a; until [ -s pid-a ]; do :; done; exit 3; }
        echo 1 >>runs; exec tail -f never'
    eventually ctl get rollout/r/good
    ctl put app/A 2
    eventually has_lines runs 2
    is_dead "$(<pid-a)"
    grep -q 'killed what the command left running: server' said
    refute grep -e --kill-after said
}

@test "as process 1, a wrapper reaps the orphans of its command and of others" {
    container=(unshare --user --map-root-user --pid --fork --kill-child --mount-proc)
    "${container[@]}" true 2>/dev/null || skip 'it needs a PID namespace'
    # The first orphan is an inherited child of process 1, and the second is the command's.
    cat >orphans <<'END'
(true & echo $! >second)
echo >gate
while [ -e "/proc/$(cat first)" ] || [ -e "/proc/$(cat second)" ]; do read -rt 0.02 <>never; done
exit 0
END
    mkfifo gate
    for name in 'exec app/ --restart' 'exec app/ --restart --rollout r' 'register s v'; do
        # shellcheck disable=SC2086
        timeout "$WAIT_SECONDS_MAX" "${container[@]}" sh -c 'cat gate & echo $! >first; exec "$@"' - \
            "$bin/distdbctl" $name -- bash orphans
    done
}

@test "a service warns if systemd expects notifications" {
    for name in "${SERVICES[@]}"; do
        # shellcheck disable=SC2086
        expect 0 env NOTIFY_SOCKET="$PWD/notify" "$bin/distdbctl" $name -- true
        [[ $stderr == *warning:*Type=exec* ]]
    done
    expect 0 env NOTIFY_SOCKET="$PWD/notify" "$bin/distdbctl" exec app/ -- true
    [ -z "$stderr" ]
}
