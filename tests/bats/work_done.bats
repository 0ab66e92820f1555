#!/usr/bin/env bats
# Work counts as done only when it is done: an interrupted run is not recorded, a lock lasts until
# its job's output is written, and a stop spares what a program needs to end cleanly.

load common
load locks
load jobs
load programs

# A job that exits with 0 when it is stopped.
TRAPS='trap "exit 0" TERM; touch began; tail -f never'

# Runs a command as a root that may not signal the processes of other users, as below sudo.
WITHOUT_KILL=(setpriv --bounding-set -kill --inh-caps -kill)

# A shell line that starts a process of another user, whose pid goes to the file `other`.
OTHER='echo $$ >other; exec setpriv --reuid 65534 tail -f /dev/null'

needs_root() {
    "${WITHOUT_KILL[@]}" setpriv --reuid 65534 true 2>/dev/null || skip 'it needs root'
}

has_other() {
    [ -s other ] && [ "$(ps -o comm= -p "$(<other)")" = tail ] && helpers+=("$(<other)")
}

# interrupt ARGUMENTS...: stops a distdbctl with $signal or TERM, once its command has created the file
# `began`.
interrupt() {
    rm -f began
    job "$@"
    eventually test -e began
    kill "-${signal:-TERM}" "$helper"
    end_of "$helper"
}

@test "a queue's item stays, uncounted, if its job is stopped and exits with 0" {
    ctl queue push jobs item
    interrupt queue take jobs --tries 1 -- sh -c "$TRAPS"
    [ "$code" = 143 ]
    interrupt queue take jobs --tries 1 --loop -- sh -c "$TRAPS"
    [ "$(grep -c 'was interrupted, and stays in the queue' said)" = 2 ]
    expect 0 ctl queue take jobs --tries 1 --nonblock -- cat
    [ "$output" = item ]
}

@test "a worker repeats an item whose job has exited with 0 on SIGHUP" {
    ctl queue push jobs item
    job queue take jobs --loop --tries 1 -- bash -c '[ ! -e began ] || exec cat >taken
        trap "exit 0" HUP; touch began; while :; do read -rt 0.02 <>never; done'
    eventually test -e began
    kill -HUP "$helper"
    eventually grep -qsx item taken
}

@test "once records no period if its job is stopped and exits with 0, or while its output is read" {
    interrupt once n --per 1d -- sh -c "$TRAPS"
    [ "$code" = 143 ]
    grep -q 'n was interrupted' said
    interrupt once n --force -- sh -c "$TRAPS"
    [ "$code" = 143 ]
    interrupt once n --per 1d -- sh -c 'echo | (while kill -0 $$; do :; done; touch began; tail -f never) &'
    [ "$code" = 143 ]
    signal=HUP interrupt once n --per 1d -- bash -c 'trap "exit 0" HUP; touch began
        while :; do read -rt 0.02 <>never; done'
    expect 0 ctl once n --per 1d -- echo ran
    [ "$output" = ran ]
}

@test "a watch's cursor does not pass a change whose command was stopped and exited with 0" {
    ctl watch app/A --initial --count 1 --cursor cursor
    ctl put app/A 2
    for deliver in each latest batch; do
        interrupt watch app/A --cursor cursor --deliver $deliver -- sh -c "$TRAPS"
    done
    expect 0 timeout "$WAIT_SECONDS_MAX" "$bin/distdbctl" watch app/A --cursor cursor --count 1 -- cat
    [ "$output" = 2 ]
}

@test "render trusts no check or reload that was stopped and exited with 0" {
    echo '{{app/A}}' >template
    interrupt render template file --once --check "$TRAPS"
    [[ $code == 143 && ! -e file ]]
    interrupt render template file --once --reload "$TRAPS"
    [ "$code" = 143 ]
    ctl render template file --once --reload 'touch reloaded'
    [ -e reloaded ]
}

@test "edit stores nothing if the editor was stopped and exited with 0" {
    VISUAL="echo draft >\"\$1\"; $TRAPS; :" TMPDIR=$dir interrupt edit app/A
    [ "$code" = 143 ]
    holds node1 app/A 1
}

@test "a job's lock lasts until its slow process substitution has ended, and says so" {
    for name in "${JOB_WRAPPERS[@]}"; do
        rm -f dump.gz
        wrap "$name" -- bash -c 'echo data > >(until [ -e go ]; do read -rt 0.02 <>never; done; gzip >dump.gz)'
        eventually grep -q 'has ended; waiting for bash (pid' said
        waited_at=$(now_ms)
        eventually has_passed "$waited_at" 1500
        [[ $name != lock* ]] || expect 4 ctl lock l -n -- true
        [[ $name != once* ]] || [ -z "$(ctl get once/n)" ]
        touch go
        end_of "$helper"
        [[ $code == 0 && $(gunzip <dump.gz) == data ]]
    done
    expect 4 ctl once n --per 1d -- true
}

@test "a job's daemon keeps running, even if it leaves the session late" {
    for name in "${JOB_WRAPPERS[@]}"; do
        wrap "$name" -- bash -c '(read -rt 0.3 <>never; exec setsid ./server a) &'
        end_of "$helper"
        eventually test -s pid-a
        helpers+=("$(<pid-a)")
        refute is_dead "$(<pid-a)"
        [[ $code == 0 && ! -e got-a ]]
    done
}

@test "while a job's output is read, a stop or a lost lock ends its leftovers, but not its daemons" {
    for stop in 'kill "$wrapper"' 'ctl lease revoke "$(<lease)"'; do
        wrap 'lock l' --ttl $((3 * slowness))s -- sh -c 'echo $DISTDB_LEASE >lease
            setsid ./server daemon & ./server other & echo | ./server a &'
        eventually grep -q 'waiting for server' said
        helpers+=("$(<pid-daemon)")
        refute grep -qE "pid ($(<pid-daemon)|$(<pid-other))" said
        touch go
        eval "$stop"
        end_of "$helper"
        [[ $code == 143 || $code == 6 ]]
        is_dead "$(<pid-a)"
        is_dead "$(<pid-other)"
        refute is_dead "$(<pid-daemon)"
    done
}

@test "a lost lock spares a job's daemons, even if its guard is paused" {
    wrap 'lock l' --ttl $((3 * slowness))s -- sh -c 'echo $DISTDB_LEASE >lease; echo $PPID >guard
        setsid --fork ./server orphan; setsid ./server child & ./server a'
    for name in orphan child a; do
        eventually test -s "pid-$name"
        helpers+=("$(<"pid-$name")")
    done
    kill -STOP "$(<guard)"
    ctl lease revoke "$(<lease)"
    end_of "$helper"
    [ "$code" = 6 ]
    is_dead "$(<pid-a)"
    refute is_dead "$(<pid-orphan)"
    refute is_dead "$(<pid-child)"
}

@test "TERM goes to a server and not to its workers, also below a script" {
    cat >master <<'END'
import os, signal, subprocess
worker = subprocess.Popen(["./server", "worker"])
signal.signal(signal.SIGTERM, lambda *_: worker.send_signal(signal.SIGUSR1))
open("began", "w").close()
worker.wait()
END
    for name in "${WRAPPERS[@]}" 'watch app/A --initial'; do
        rm -f began
        wrap "$name" -- sh -c 'sh -c "python3 master; exit"; exit'
        eventually test -s pid-worker -a -e began
        kill "$wrapper"
        eventually grep -q 'has ended; waiting for' said
        touch go
        end_of "$helper"
        has_got worker USR1
    done
}

@test "a script's cleanup can still log through tee" {
    for name in "${WRAPPERS[@]}" 'watch app/A --initial'; do
        rm -f began log
        wrap "$name" -- bash -c 'exec > >(tee -a log); trap "read -rt 0.3 <>never; echo cleaned" EXIT
            touch began; tail -f never'
        eventually test -e began -a -e log
        kill "$wrapper"
        end_of "$helper"
        [ "$(<log)" = cleaned ]
    done
}

@test "a trap runs although its foreground child reads a pipe that a stop does not close by itself" {
    for child in './server a < <(tail -f never)' 'tail -f never | ./server a' \
        'flock file ./server a | cat' 'exec 5<>never; ./server a <&5' \
        'exec 5<>never; ./server a <never 5>&-' 'output=$(flock file ./server a)'; do
        wrap 'lock l' -- bash -c "trap 'exit 5' TERM; $child"
        eventually test -s pid-a
        touch go
        kill "$wrapper"
        end_of "$helper"
        [ "$code" = 5 ]
        has_got a TERM
    done
}

@test "a trap runs below make, before the script's next command" {
    printf '#!/bin/sh\ntrap "touch cleaned; exit" TERM INT; ./server a; touch next\n' >script
    chmod +x script
    printf 'all:\n\t./script\n' >Makefile
    for signal in TERM INT; do
        rm -f cleaned
        wrap 'lock l' -- env -u MAKEFLAGS make
        eventually test -s pid-a
        touch go
        kill -s $signal "$wrapper"
        eventually test -e cleaned
        end_of "$helper"
        [ ! -e next ]
        has_got a $signal
    done
}

@test "a job keeps its lock while its leftovers end faster than they can be listed" {
    cat >busy <<'END'
for ((i = 0; i < 300; i++)); do read -rt "$1" <>never & done
SECONDS=0
while ((SECONDS < $1)); do (: &); done &
echo | until ((SECONDS >= $1)) && [[ $(<log) == *'waiting for bash'* ]]; do read -rt 0.1 <>never; done &
END
    ctl lock l --ttl $((6 * slowness))s -- bash busy $((7 * slowness)) 2>log
    grep 'waiting for bash' log
}

@test "a restart waits 90 s by default" {
    ctl exec --help | grep -A 3 -e '--kill-after' | grep -q 90s
}

@test "on a terminal, a job with 1,000 children under timeout is gone before the next holder" {
    cat >many <<'END'
trap '' TERM; exec 9>mutex; flock 9
for ((i = 0; i < 1000; i++)); do read -r <>never & done
touch began; wait
END
    # They have a tenth of the TTL to end. That takes 0.2 s of CPU time, which all tests compete for.
    background env SHELL=bash script -qec "echo \$\$ >wrapper.pid
        exec $bin/distdbctl lock l --ttl $((60 * slowness))s -- bash -c 'timeout 1h bash many; exit'" /dev/null
    eventually test -e began
    helpers+=("$(<wrapper.pid)")
    kill -STOP "$(<wrapper.pid)"
    ctl lock l -- flock -n mutex true
}

@test "a stop reaches a process that /proc hides" {
    needs_root
    hide=(unshare --mount sh -c 'mount -t proc -o hidepid=2,gid=65533 proc /proc && exec "$@"' -
        setpriv --bounding-set -sys_ptrace --inh-caps -sys_ptrace)
    "${hide[@]}" true 2>/dev/null || skip 'it needs to mount /proc'
    background "${hide[@]}" "$bin/distdbctl" lock l -- sh -c '(sh -c "$0" &); tail -f never' "$OTHER" 2>said
    eventually has_other
    kill "$helper"
    end_of "$helper"
    is_dead "$(<other)"
}

@test "a restart waits for a server that it can't kill, and does not call it killed" {
    needs_root
    background "${WITHOUT_KILL[@]}" "$bin/distdbctl" exec app/ --restart --kill-after 100ms -- \
        sh -c '[ $A = 1 ] || exec touch second; sh -c "$0"; exit' "$OTHER" 2>said
    eventually has_other
    ctl put app/A 2
    eventually grep -q "SIGKILL has no effect.*tail (pid $(<other))" said
    [ ! -e second ]
    kill "$(<other)"
    eventually test -e second
    refute grep killed said
}

@test "a lost lock names a process that it can't kill, and a worker takes no further item" {
    needs_root
    ctl queue push jobs first
    ctl queue push jobs second
    background "${WITHOUT_KILL[@]}" "$bin/distdbctl" queue take jobs --loop --ttl $((3 * slowness))s -- \
        sh -c 'echo $DISTDB_ITEM >>items; sh -c "$0"; exit' "$OTHER" 2>said
    eventually has_other
    ctl lease revoke "$(ctl get "queue/jobs/taken/$(<items)" -o json | scalar lease)"
    end_of "$helper"
    [ "$code" = 6 ]
    grep -qF "still runs: tail (pid $(<other))" said
    refute grep -E 'killed|terminated' said
    has_lines items 1
}

@test "a lock is not released beside a process that has survived its guard" {
    needs_root
    background "${WITHOUT_KILL[@]}" "$bin/distdbctl" lock l --ttl 1h -- \
        sh -c 'echo $PPID >guard; sh -c "$0"; exit' "$OTHER" 2>said
    eventually has_other
    kill -KILL "$(<guard)"
    end_of "$helper"
    [ "$code" = 70 ]
    grep -qF "still runs: tail (pid $(<other))" said
    expect 4 ctl lock l -n -- true
}

@test "on a terminal, a server's TERM to its own group does not end a restart" {
    echo 'trap "trap \"\" TERM; kill 0; exit" TERM; echo $A >>runs; tail -f never & wait' >prefork
    for inner in '' "$bin/distdbctl register s v --"; do
        : >runs
        ctl put app/A 1
        background env SHELL=bash script -qec \
            "echo \$\$ >wrapper.pid; exec $bin/distdbctl exec app/ --restart -- $inner sh prefork" /dev/null
        eventually has_lines runs 1
        ctl put app/A 2
        eventually has_lines runs 2
        kill "$(<wrapper.pid)"
        end_of "$helper"
    done
}

@test "as a unit's main process, a service keeps SIGPIPE ignored, and otherwise no command does" {
    ignores_sigpipe=(bash -c '((0x$(grep -oP "SigIgn:\t\K.*" /proc/$$/status) & 1 << 12))')
    for name in "${SERVICES[@]}" 'exec app/' "exec app/ --restart -- $bin/distdbctl register s v" \
        "lock l -- $bin/distdbctl register s v"; do
        # shellcheck disable=SC2086  # These are words.
        expect 0 sh -c 'SYSTEMD_EXEC_PID=$$ exec "$@"' - "$bin/distdbctl" $name -- "${ignores_sigpipe[@]}"
        # shellcheck disable=SC2086
        SYSTEMD_EXEC_PID=1 expect 1 ctl $name -- "${ignores_sigpipe[@]}"
    done
    ctl queue push jobs item
    for name in "${JOB_WRAPPERS[@]}" "exec app/ -- $bin/distdbctl lock l"; do
        # shellcheck disable=SC2086
        expect 1 sh -c 'SYSTEMD_EXEC_PID=$$ exec "$@"' - "$bin/distdbctl" $name -- "${ignores_sigpipe[@]}"
    done
    expect 127 sh -c 'SYSTEMD_EXEC_PID=$$ exec "$@"' - "$bin/distdbctl" elect e v -- ./missing
}

@test "the command can trap a --stop-signal that distdbctl has inherited as ignored" {
    for name in "${SERVICES[@]}"; do
        rm -f pid-a got-a
        # shellcheck disable=SC2086  # These are words.
        background env --ignore-signal=INT,QUIT "$bin/distdbctl" $name --stop-signal QUIT -- ./server a
        eventually test -s pid-a
        touch go
        kill "$helper"
        eventually has_got a QUIT
        end_of "$helper"
    done
}

@test "if exec --restart is killed, a command that has changed its user gets its signal" {
    needs_root
    job exec app/ --restart -- sh -c "$OTHER"
    eventually has_other
    kill -KILL "$helper"
    eventually is_dead "$(<other)"
}
