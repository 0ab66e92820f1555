#!/usr/bin/env bats
# A job ends when its command has ended and its output is written. Other processes keep running, as
# under `flock -o`, and are free of the job's lock.

load common
load locks
load jobs
load programs

# A shell line that waits for the file `go`.
AWAIT_GO='until [ -e go ]; do read -rt 0.02 <>never; done'

prepare_job() {
    export PATH=$bin:$PATH
    # Makes a write after `go`, and notes its exit code.
    printf '#!/bin/bash\necho $$ >pid-late; %s\n"$@"; echo $? >code.new; mv code.new code\n' \
        "$AWAIT_GO" >late
    chmod +x late
}

# late_write_exits_with CODE: lets the lock l pass on, and then lets ./late write.
late_write_exits_with() {
    eventually test -s pid-late
    helpers+=("$(<pid-late)")
    ctl lock l -- true
    touch go
    eventually test -s code
    [ "$(<code)" = "$1" ]
}

@test "a job does not wait for its background processes, and leaves them running" {
    for name in "${JOB_WRAPPERS[@]/--per 1d/--force}"; do
        for line in 'nohup ./server a >/dev/null 2>&1 &' '(./server a; kill $$) &' \
            'python3 -c "import subprocess; subprocess.Popen([\"./server\", \"a\"])"' \
            'echo x | ./server a </dev/null &' 'echo x | setsid ./server a &' \
            'exec 5< <(echo x); (./server a; exit) &' './server a <>never &'; do
            wrap "$name" -- bash -c "$line"
            end_of "$helper"
            eventually test -s pid-a
            refute is_dead "$(<pid-a)"
            [[ $code == 0 && ! -e got-a && ! -s said ]]
            kill -KILL "$(<pid-a)"
        done
    done
}

@test "a job does not wait for a reader of a pipe that it has inherited" {
    echo cron | ctl lock l -- bash -c './server a <&0 >/dev/null 2>&1 &'
    ctl lock l -- bash -c './server b <&7 >/dev/null 2>&1 &' 7< <(echo other)
    eventually test -s pid-a -a -s pid-b
    kill -KILL "$(<pid-a)" "$(<pid-b)"
}

@test "a job does not wait for the readers in a background loop" {
    wrap 'lock l' -- sh -c '(echo $$; while :; do echo x | timeout 5 tail -f never; done) >/dev/null &
        echo $$ >group'
    end_of "$helper"
    helpers+=("$(<group)")
    [ "$code" = 0 ]
}

@test "a job waits for readers that feed each other, or use a FIFO" {
    printf '#!/bin/bash\n%s\nexec "$@"\n' "$AWAIT_GO" >slow
    chmod +x slow
    for line in 'echo data > >(./slow tee >(./slow gzip >dump.gz) >/dev/null)' \
        'echo data | tee >(./slow gzip >dump.gz) >(./slow cat >copy) >/dev/null' \
        'rm -f pipe; mkfifo pipe; ./slow gzip <pipe >dump.gz & echo data >pipe'; do
        echo "$line"
        rm -f dump.gz
        wrap 'lock l' -- bash -c "$line"
        eventually grep -q 'has ended; waiting for .*</dev/null or setsid' said
        touch go
        end_of "$helper"
        [[ $code == 0 && $(gunzip <dump.gz) == data ]]
    done
}

@test "a job goes on waiting for a reader that closes its stdin" {
    mkfifo gate gate2
    echo 'import os; open("gate").read(); os.close(0); open("gate2").read(); open("written", "w")' >closer
    wrap 'lock l' -- bash -c 'echo data > >(exec python3 closer)'
    eventually grep -q 'has ended; waiting for python' said
    : >gate
    closed_at=$(now_ms)
    eventually has_passed "$closed_at" 2000
    expect 4 ctl lock l -n -- true
    : >gate2
    end_of "$helper"
    [[ $code == 0 && -e written ]]
}

@test "a job names a reader that it leaves behind with a live writer" {
    wrap 'lock l' -- bash -c 'exec > >(exec gzip >log.gz); ./server a &'
    end_of "$helper"
    eventually test -s pid-a
    helpers+=("$(<pid-a)")
    [ "$code" = 0 ]
    grep -q 'ends without waiting for gzip (pid .*wait$' said
}

@test "a process that outlives a job is free of its lock, with each kind of write" {
    prepare_job
    for write in 'put k v' 'incr n' 'put k v --once id'; do
        rm -f code go pid-late
        ctl lock l -- sh -c "./late distdbctl $write &" >/dev/null 2>&1
        late_write_exits_with 0
    done
    holds node1 n 1
}

@test "a process that outlives the job of a queue's item is free of the item" {
    prepare_job
    ctl queue push jobs item
    ctl queue take jobs -- sh -c './late distdbctl incr n &' >/dev/null 2>&1
    late_write_exits_with 0
}

@test "a batch that outlives its job goes on in order, under the lock that remains" {
    prepare_job
    mkfifo lines
    exec 8<>lines
    echo 'put k first' >&8
    job lock outer -- bash -c 'distdbctl lock l -- bash -c "distdbctl batch --file lines >answers &
        until [ -s answers ]; do read -rt 0.02 <>never; done"; touch began; '"$AWAIT_GO" 8>&-
    eventually test -e began
    ctl lock l -- true
    printf '%s\n' 'put k a' 'put k b' 'put k c --once id' 'incr n' 'get k' >&8
    eventually has_lines answers 6
    [[ $(tail -n 1 answers) == *c ]]
    kill -STOP "$helper"
    ctl lease revoke "$(ctl leader outer -o json | scalar lease)"
    ctl lock outer -- true
    echo 'put k late' >&8
    eventually has_lines answers 7
    holds node1 k c
    holds node1 n 1
    exec 8>&-
}

@test "the survivor of a command that is killed, or of a holder and its guard, stays fenced" {
    prepare_job
    # A subshell kills them, because the command dies with its guard.
    for victims in '$$' '$PPID $(ps -o ppid= -p $PPID)'; do
        rm -f code go pid-late
        wrap 'lock l' --ttl $((2 * slowness))s -- bash -c "./late distdbctl put k v &
            until [ -s pid-late ]; do read -rt 0.02 <>never; done
            set -- $victims; [ \$1 = \$\$ ] || kill -STOP \$@; (kill -KILL \$@); read -r <>never"
        end_of "$helper"
        late_write_exits_with 6
    done
}

@test "the guard of an ended job keeps no pipe of the caller, and ends with the last process" {
    output=$(ctl lock l -- sh -c './server a >/dev/null 2>&1 & echo $PPID' 2>&1 3>&- 4>&-)
    eventually test -s pid-a
    eventually grep -qx distdbctl-ended "/proc/$output/comm"
    refute grep -q server "/proc/$output/cmdline"
    kill -KILL "$(<pid-a)"
    eventually is_dead "$output"
}

@test "a stop reaches the leftovers of a nested job" {
    wrap 'lock outer' -- sh -c '"$0" lock l -- sh -c "./server a &"; touch began; tail -f never' "$bin/distdbctl"
    eventually test -e began -a -s pid-a
    touch go
    kill "$wrapper"
    end_of "$helper"
    has_got a TERM
}

@test "a caller of once gives up behind a hung run, unless it has -w or --force" {
    job once n --per 1s -- ./work first
    eventually holds_lock first
    job once n --per 1s -w 1h -- true
    job once n --force -- true
    began=$(now_ms)
    expect 7 ctl once n --per 1s -E 0 -- touch ran
    has_passed "$began" 59000
    [[ $stderr == *'gave up after 1m'*'once/n is held by'*lease* && ! -e ran ]]
    eventually wait_behind once/n 2
}
