#!/usr/bin/env bats
# `lock` and `elect` without a command: exit code 0 means that the lock was held as requested.

load common
load locks

@test "with /dev/null as stdin, as after & in a script, the lock is held until a signal" {
    for command in 'lock l' 'elect l v'; do
        rm -f token
        background eval "exec $bin/distdbctl $command >token 2>errors"
        eventually test -s token
        expect 4 ctl lock l -w 300ms -- true
        kill -TERM "$helper"
        end_of "$helper"
        [[ $code = 143 && ! -s errors ]]
        expect 1 ctl leader l
    done
}

@test "a stdin that has ended, and -- without a command, are refused before the lock is taken" {
    echo text >file
    ctl lease grant 1m --id a
    before=$(ctl call status | jq .result.revision)
    for command in "$bin/distdbctl lock l" "$bin/distdbctl elect l v"; do
        # The last is as under cron: a pipe whose writer is gone.
        for line in "$command --" "$command <file" "$command <." "true | { cat; $command; }"; do
            expect 2 sh -c "$line" </dev/null
            [[ -z $output && $stderr == *CMD* || $stderr == *'no command follows'* ]]
        done
    done
    expect 2 ctl lock l --lease a --
    [ "$(ctl call status | jq .result.revision)" = "$before" ]
}

@test "a stdin that ends during the wait gets no token" {
    lock first l
    eventually holds_lock first
    mkfifo in
    background eval "exec $bin/distdbctl lock l <in >token"
    exec 8>in
    eventually wait_behind l 1
    exec 8>&-
    touch go-first
    end_of "$helper"
    [[ $code = 2 && ! -s token ]]
    expect 0 ctl lock l -n -- true
}

@test "an endless stdin does not keep a signal from releasing the lock" {
    background eval "exec $bin/distdbctl lock l </dev/zero >token"
    eventually test -s token
    kill -TERM "$helper"
    end_of "$helper"
    [ "$code" = 143 ]
    expect 1 ctl leader l
}

@test "a token that nobody reads is a failure" {
    mkfifo out
    # The only reader of the pipe is closed before the command starts.
    expect 73 sh -c "exec 7<>out >out 7<&-; exec $bin/distdbctl lock l" </dev/null
    expect 1 ctl leader l
}

@test "--lease fails if its lease holds the lock in another way, even alone" {
    ctl lease grant 1m --id a
    ctl lock shared --lease a --shared
    ctl lock slots --lease a --slots 1
    for other in shared slots 'shared --slots 2' 'slots --shared'; do
        # shellcheck disable=SC2086
        expect 4 ctl lock $other --lease a
        [[ -z $output && $stderr == *'already holds'* ]]
    done
    ctl lock exclusive --lease a
    expect 0 ctl lock exclusive --lease a --shared
}
