#!/usr/bin/env bats
# What a stop does to a job's pipelines, daemons and traps, and how a worker drains.

load common
load locks
load jobs
load programs

prepare_pipeline() {
    printf '#!/bin/sh\necho half; touch began; exec tail -f never\n' >dump
    # Stores its input as complete if that input ends, even after a signal.
    cat >upload <<'END'
#!/usr/bin/env python3
import os, signal, sys
if os.environ.get("IS_DEAF"): signal.signal(signal.SIGTERM, signal.SIG_IGN)
source = open(sys.argv[1], "rb") if sys.argv[1:] else sys.stdin.buffer
open("reading", "w").close()
data = source.read()
open("stored", "wb").write(data)
END
    chmod +x dump upload
}

# start_pipeline WRAPPER ARGUMENTS...
start_pipeline() {
    rm -f began reading
    wrap "$@"
    eventually test -e began -a -e reading
}

# `python3 launcher forward|keep CMD` survives TERM, and forwards it or not.
write_launcher() {
    cat >launcher <<'END'
import signal, subprocess, sys
child = subprocess.Popen(sys.argv[2:])
forward = lambda *_: child.terminate()
signal.signal(signal.SIGTERM, forward if sys.argv[1] == "forward" else lambda *_: None)
open("ready", "w").close()
child.wait()
END
}

stop_wrapper() {
    kill "-${signal:-TERM}" "$wrapper"
    end_of "$helper"
}

@test "a stop gives no reader of data the end of its input" {
    prepare_pipeline
    for line in './dump | ./upload' './dump | gzip | ./upload' './dump > >(./upload)' \
        './dump | tee >(./upload) >copy' 'exec > >(./upload); ./dump; exit' \
        './upload < <(./dump); exit' '{ ./upload; exit; } < <(./dump)' \
        'mkfifo pipe; ./dump >pipe & ./upload <pipe' 'timeout 1h ./dump | timeout 1h ./upload' \
        'exec > >(cat >log) 2>&1; trap "exit 0" TERM; ./dump | ./upload'; do
        echo "$line"
        start_pipeline 'lock l' -- bash -c "$line"
        stop_wrapper
        [ ! -e stored ]
    done
}

@test "nor does a stop by INT, or of another command" {
    prepare_pipeline
    signal=INT
    for name in "${WRAPPERS[@]}" 'watch app/A --initial'; do
        start_pipeline "$name" -- sh -c './dump | ./upload'
        stop_wrapper
        [ ! -e stored ]
        signal=TERM
    done
}

@test "a reader that outlives TERM is killed, also if an argument names its pipe" {
    prepare_pipeline
    IS_DEAF=1 start_pipeline 'lock l' -- bash -c './dump | ./upload & ./upload <(./dump); exit'
    eventually eval '[ "$(pgrep -cf "python3 ./upload" -s "$wrapper")" = 2 ]'
    began=$(now_ms)
    stop_wrapper
    has_passed "$began" 11000
    [ ! -e stored ]
    grep -q 'killed python.* (pid .* 10s after SIGTERM' said
}

@test "KILL gives no reader the end of its input" {
    prepare_pipeline
    for _ in 1 2 3; do
        start_pipeline "lock l$RANDOM" -- sh -c 'echo $$ >group; ./dump | timeout 1h ./upload'
        kill -KILL "$wrapper"
        eventually refute pgrep -s "$wrapper" -r R,S,D,T
        [ ! -e stored ]
    done
}

@test "a log ends, and so does the pipe of a program's own child or of a trap" {
    cat >parent <<'END'
import signal, subprocess
child = subprocess.Popen("gzip >log.gz; true", shell=True, stdin=subprocess.PIPE)
signal.signal(signal.SIGTERM, lambda *_: (child.communicate(b"cleaned\n"), exit()))
open("began", "w").close()
signal.pause()
END
    for line in 'exec > >(sed s/ing/ed/ | gzip >log.gz) 2>&1; trap "echo cleaning; exit" TERM
            touch began; tail -f never & wait' \
        'trap "echo cleaned | gzip >log.gz; exit" TERM; touch began; tail -f never' \
        'exec python3 parent'; do
        rm -f began log.gz
        wrap 'lock l' -- bash -c "$line"
        eventually test -e began
        stop_wrapper
        [ "$(gunzip <log.gz)" = cleaned ]
    done
}

@test "a stop spares the daemons that a job has started, and no other process" {
    for name in "${JOB_WRAPPERS[@]}" "lock outer -- $bin/distdbctl lock l"; do
        wrap "$name" -- sh -c 'setsid -f ./server orphan; setsid ./server child &
            nohup ./server background >/dev/null & ./server a; exit'
        eventually test -s pid-orphan -a -s pid-child -a -s pid-background -a -s pid-a
        helpers+=("$(<pid-orphan)" "$(<pid-child)")
        touch go
        stop_wrapper
        [[ $(sort finished | xargs) == 'a background' && ! -e got-orphan && ! -e got-child ]]
        refute is_dead "$(<pid-orphan)"
        refute is_dead "$(<pid-child)"
    done
}

@test "so does the KILL that ends the stop after a lost lock" {
    wrap 'lock l' --ttl $((3 * slowness))s -- sh -c 'echo $DISTDB_LEASE >lease
        setsid -f ./server daemon; ./server a; exit'
    eventually test -s pid-daemon -a -s pid-a
    helpers+=("$(<pid-daemon)")
    ctl lease revoke "$(<lease)"
    end_of "$helper"
    [[ $code == 6 && ! -e got-daemon ]]
    is_dead "$(<pid-a)"
    refute is_dead "$(<pid-daemon)"
}

@test "what runs under su belongs to the job" {
    [ "$(id -u)" = 0 ] || skip 'it needs root'
    wrap 'lock l' -- sh -c 'su -m -s /bin/sh -c "(./server orphan &); ./server a; exit"; exit'
    eventually test -s pid-orphan -a -s pid-a
    touch go
    stop_wrapper
    has_got a TERM
    has_got orphan TERM
}

@test "a stop reaches a job's trap behind any launcher, and spares the trap's own command" {
    printf '#!/bin/sh\ntrap "./server cleanup; exit" TERM; ./server a; touch next\n' >script
    printf 'all:\n\t./script\n' >Makefile
    write_launcher
    chmod +x script
    for line in 'exec python3 launcher forward ./script' 'exec python3 launcher keep ./script' \
        'python3 launcher keep flock file ./script; exit' 'exec python3 launcher keep make -s' \
        'exec python3 launcher forward make -s' 'exec python3 launcher keep timeout 1h ./script'; do
        echo "$line"
        rm -f ready
        wrap 'lock l' -- sh -c "$line"
        eventually test -s pid-a -a -e ready
        touch go
        kill "$wrapper"
        eventually test -s pid-cleanup
        kill -USR1 "$(<pid-cleanup)"
        eventually is_dead "$wrapper"
        has_got a TERM
        has_got cleanup USR1
        [ ! -e next ]
    done
}

@test "behind a launcher that forwards the signal, a script's cleanup is not signalled again" {
    # An EXIT trap would start at once, and could get the signal that timeout then sends its group.
    printf '#!/bin/bash\ntrap "./server cleanup; touch cleaned; exit" TERM; sh -c "%s"\n' \
        'touch began; exec tail -f never' >script
    printf '#!/bin/sh\ntrap "touch cleaned; exit" TERM; touch began; while :; do /bin/true; done\n' >loop
    write_launcher
    chmod +x script loop
    for line in 'exec timeout 1h ./script' 'timeout 1h ./script; exit' 'exec python3 launcher forward ./script' \
        'exec timeout 1h flock file ./script' 'exec python3 launcher forward timeout 1h flock file ./script'; do
        echo "$line"
        rm -f began ready cleaned
        wrap 'lock l' -- sh -c "$line"
        eventually test -e began
        [[ $line != *launcher* ]] || eventually test -e ready
        kill "$wrapper"
        eventually test -s pid-cleanup
        began=$(now_ms)
        eventually has_passed "$began" 1000
        touch go
        kill -USR1 "$(<pid-cleanup)"
        end_of "$helper"
        [ -e cleaned ]
    done
    # A busy loop looks like a running trap.
    rm began ready cleaned
    wrap 'lock l' -- python3 launcher keep ./loop
    eventually test -e began -a -e ready
    stop_wrapper
    [ -e cleaned ]
}

@test "a stop spares a daemon that the job's trap starts" {
    wrap 'lock l' -- bash -c 'trap "setsid -f ./server a; until [ -s pid-a ]; do :; done; exit" TERM
        sh -c "touch began; exec tail -f never"'
    eventually test -e began
    stop_wrapper
    helpers+=("$(<pid-a)")
    refute is_dead "$(<pid-a)"
    [ ! -e got-a ]
}

@test "if a forwarded signal ends a job's shell, its foreground command does not go on without the lock" {
    for signal in HUP USR1; do
        rm -f go
        wrap 'lock l' -- sh -c "./server $signal; exit"
        eventually test -s pid-$signal
        kill -$signal "$wrapper"
        eventually has_got $signal TERM
        expect 4 ctl lock l -n -- true
        touch go
        end_of "$helper"
    done
}

@test "a SIGHUP that the job has handled does not turn its end into a stop" {
    wrap 'lock l' -- bash -c 'trap "touch reloaded" HUP; ./server a </dev/null & touch began
        until [ -e reloaded ]; do read -rt 0.02 <>never; done; exit 0'
    eventually test -e began -a -s pid-a
    helpers+=("$(<pid-a)")
    kill -HUP "$wrapper"
    end_of "$helper"
    [[ $code == 0 && ! -e got-a ]]
}

@test "a second request to stop a job also stops the sessions that its trap has begun" {
    echo 'import subprocess; subprocess.run(["./server", "a"], start_new_session=True)' >waiter
    wrap 'lock l' -- bash -c 'trap "trap - TERM; python3 waiter; exit" TERM
        sh -c "touch began; exec tail -f never"'
    eventually test -e began
    kill "$wrapper"
    eventually test -s pid-a
    touch go
    stop_wrapper
    has_got a TERM
}

@test "register does not wait for ever for a reader that ignores TERM" {
    prepare_pipeline
    IS_DEAF=1 start_pipeline 'register s v' -- sh -c './dump | ./upload'
    stop_wrapper
    [ ! -e stored ]
}

@test "a service that reads a pipe has as long for its shutdown as without one" {
    wrap 'exec app/ --restart' --kill-after 1h -- sh -c 'tail -f never | ./server $A'
    job register s v -- sh -c 'tail -f never | ./server registered'
    eventually test -s pid-1 -a -s pid-registered
    kill "$helper"
    ctl put app/A 2
    eventually test -s got-1 -a -s got-registered
    began=$(now_ms)
    eventually has_passed "$began" 12000
    touch go
    eventually eval '[ "$(sort finished | xargs)" = "1 registered" ]'
    eventually test -s pid-2
    kill "$wrapper"
    eventually is_dead "$wrapper"
}

@test "a revoked lease lets the trap run, also behind a pipeline" {
    wrap 'elect e v' --ttl $((10 * slowness))s -- sh -c 'echo $DISTDB_LEASE >lease
        trap "touch released; exit" TERM; tail -f never | ./server a'
    eventually test -s pid-a
    touch go
    ctl lease revoke "$(<lease)"
    end_of "$helper"
    [[ $code == 6 && -e released ]]
}

# start_worker FLAGS...: the worker's job ends after `go`, and exits with 0 on TERM.
start_worker() {
    wrap 'queue take jobs' "$@" -- bash -c 'trap "touch got-a; exit 0" TERM INT; echo $PPID >guard
        echo $$ >pid-a; until [ -e go ]; do read -rt 0.02 <>never; done; exit $(<go)'
    eventually test -s pid-a
}

begin_drain() {
    kill "$wrapper"
    eventually grep -q 'stopping after the current item' said
}

@test "a draining worker finishes its item, and takes no other" {
    start_worker --loop --drain 1h
    ctl queue push jobs second
    begin_drain
    touch go
    end_of "$helper"
    [[ ! -e got-a && $(ctl queue list jobs | cut -f 2-) == $'waiting\t0\tsecond' ]]
}

@test "a failure during the drain uses a try" {
    start_worker --drain 1h
    begin_drain
    echo 3 >go.new && mv go.new go
    end_of "$helper"
    [[ $code == 3 && $(ctl queue list jobs | cut -f 3) == 1 ]]
}

@test "a drain ends at its time, or at a second signal that is no repeat" {
    start_worker --drain 1s
    began=$(now_ms)
    stop_wrapper
    has_passed "$began" 990
    [[ $code == 143 && -e got-a ]]
    start_worker --drain 1h
    began=$(now_ms)
    eventually eval 'kill "$wrapper"; test -e got-a'
    has_passed "$began" 990
    end_of "$helper"
    [ "$(ctl queue list jobs | cut -f 2,3 | xargs)" = 'waiting 0 waiting 0' ]
}

@test "an item does not count if its guard has got the signal, too" {
    start_worker --drain 1h
    kill "$wrapper" "$(<guard)" "$(<pid-a)"
    end_of "$helper"
    [[ $code == 143 && $(ctl queue list jobs | cut -f 2,3 | xargs) == 'waiting 0' ]]
}

@test "on a terminal, a signal to the worker's group drains, and Ctrl-C interrupts" {
    echo 'trap "touch got-a; exit 0" TERM INT; echo $$ >pid-a
        until [ -e go ]; do read -rt 0.02 <>never; done; exit 0' >item
    line="echo \$\$ >wrapper.pid; exec $bin/distdbctl queue take jobs --drain 1h -- bash item 2>said"
    mkfifo keys
    ctl queue push jobs item
    for stop in 'printf "\3" >&8' 'kill -- -$(<wrapper.pid); eventually test -s said; touch go'; do
        [ "$(ctl queue list jobs | wc -l)" = 1 ]
        rm -f pid-a got-a said
        background eval 'exec env --default-signal SHELL=bash script -qec "$line" /dev/null <>keys'
        exec 8<>keys
        eventually test -s pid-a
        eval "$stop"
        end_of "$helper"
    done
    [[ ! -e got-a && -z $(ctl queue list jobs) ]]
}
