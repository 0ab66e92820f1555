#!/usr/bin/env bats
# Commands on a prefix say if it selects more or less than it seems to, and agree on their flags.

load common

mode=raft

prepare() {
    start_single --socket-mode 0666
    export DISTDB_NODE=node1
}

puts() {
    printf 'put %s\n' "$@" | ctl batch >/dev/null
}

# Lets `limited` run distdbctl as a user with these rights for this prefix.
allow() {
    setpriv --reuid nobody true 2>/dev/null || skip "only root can act as other users"
    chmod a+x "$BATS_RUN_TMPDIR"
    # The user may not be allowed to enter the checkout.
    [ -e distdbctl ] || ln "$bin/distdbctl" . 2>/dev/null || cp "$bin/distdbctl" .
    ctl access allow --yes 70001 "$@" >/dev/null
}

limited() {
    setpriv --reuid 70001 --regid 70000 --clear-groups ./distdbctl "$@"
}

@test "a prefix that matches keys inside and outside its folder gets a warning" {
    for other in app app-staging/port application/new; do
        good=$(ctl put app/port 1 -v)
        for command in 'export app' 'export app --format env' 'exec app -- true' \
            "revert --prefix app $good --dry-run" 'delete --prefix app --previous' 'delete --prefix app'; do
            read -ra words <<<"$command"
            puts 'app/port 2' "$other 2"
            expect 0 ctl "${words[@]}"
            [[ $stderr == *"outside app/, such as $other;"* ]]
        done
        [ "$output" = 2 ]
    done
    # Keys that exist only in the past count, too.
    expect 0 ctl revert --prefix app $((good + 2))
    [[ $stderr == *'such as application/new;'* && $(ctl list --count) == 2 ]]
    puts 'app/p/x 1' 'user1 1' 'user2 2' 'db/x 1' 'a-/x 1' 'a-b 1'
    for prefix in app/ user db a-; do
        expect 0 ctl export $prefix
        [ -z "$stderr" ]
    done
}

@test "the lines of a batch get the warnings about prefixes" {
    puts 'app/web/port 80' 'app/db/password x' 'apple 1'
    allow read app/web/
    ctl mode set app/web/seen/ causal
    for line in 'diff 1 --prefix app/' 'conflicts list app/'; do
        run --separate-stderr limited batch <<<"$line"
        [[ $stderr == *'only a part of the prefix "app/"'* && $output != error* ]]
        run --separate-stderr limited batch <<<"${line}web/"
        [ -z "$stderr" ]
    done
    puts 'db/port 1' 'dbus 1'
    expect 0 ctl batch <<<'delete --prefix db'
    [[ $stderr == *'outside db/, such as dbus;'* && $output == $'ok\t2' ]]
}

@test "a user who may only write deletes a prefix as before" {
    puts 'app/a 1' 'apple 1'
    allow write app
    expect 0 limited delete --prefix app
    [[ $output == 2 && -z $stderr ]]
}

@test "a result that may lack hidden keys gets a warning, except that of list" {
    puts 'app/web/port 80' 'app/db/password x'
    allow read app/web/
    ctl mode set app/web/seen/ causal
    echo web/port: 80 >f.yaml
    for command in 'export @' 'export @ --format env' 'diff 3 --prefix @' 'diff now --prefix @' \
        'history --prefix @' 'revert --prefix @ 3' 'apply f.yaml @ --dry-run' 'conflicts list @'; do
        read -ra words <<<"$command"
        expect 0 limited "${words[@]/@/app/}"
        [[ $stderr == *'only a part of the prefix "app/"'* && $output != *password* ]]
        expect 0 limited "${words[@]/@/app/web/}"
        [[ $stderr != *'only a part'* ]]
    done
    expect 0 limited export
    [[ $stderr == *'only a part'* && $output == "$(ctl export app/web/)" ]]
    expect 0 limited list app/
    [[ -z $stderr && $output == $'app/web/port\t80' ]]
    # A prefix with several modes is deleted key by key.
    allow write app/
    expect 0 limited delete --prefix app/
    [[ $stderr == *'only a part'* ]]
}

@test "edit and revert keep the TTL that another user gave a key" {
    good=$(ctl put app/k good --ttl 1h -v)
    lease=$(ctl get app/k -o json | jq .lease)
    allow read app/
    mkdir -m 777 drafts
    export TMPDIR=$PWD/drafts VISUAL='echo edited >'
    expect 77 limited edit app/k
    allow write app/
    limited edit app/k
    ctl get app/k -o json | jq -e ".value == \"edited\" and .lease == $lease"
    VISUAL='./distdbctl put app/k theirs --keep-lease; echo mine >' expect 3 limited edit app/k
    limited revert app/k "$good"
    ctl get app/k -o json | jq -e ".value == \"good\" and .lease == $lease"
    limited revert app/k "$good" --once id
    limited revert app/k "$good" --once id -o json | jq -e .duplicate
    ctl delete app/k
    expect 0 limited revert app/k "$good"
    [[ $stderr == *'becomes permanent'*"another user's"* ]]
}

@test "apply and exec take the prefix in both ways, and revert takes --rev and --at" {
    ctl apply - app/ --from env <<<A=1
    ctl apply - --prefix app/ --from env <<<A=2
    [ "$(ctl exec --prefix app/ -- printenv A)$(ctl exec app/ -- printenv A)" = 22 ]
    expect 2 ctl exec --prefix app/ env
    [[ $stderr == *'use: distdbctl exec app/ -- env' ]]
    touch f.yaml
    expect 2 ctl apply app/ f.yaml
    [[ $stderr == *'the file comes first'* ]]
    expect 2 ctl exec -- true
    expect 2 ctl exec app/ --prefix app/ -- true
    expect 2 ctl apply - --from env </dev/null
    time=$(ctl history app/A | tail -n 1 | cut -f 3)
    ctl revert app/A --rev 2
    holds node1 app/A 1
    ctl revert --prefix app/ --at "$time"
    holds node1 app/A 2
    expect 2 ctl revert app/A 2 --rev 3
    expect 2 ctl revert --rev 3
}

@test "a command without its group is named, and -h has the commands for configuration" {
    for meant in 'member agents' 'member invite' 'queue push' 'upgrade finalize'; do
        expect 2 ctl --node node1 "${meant#* }"
        [[ $stderr == *"use: distdbctl $meant" ]]
    done
    [ "$(ctl -h | grep -cE '^ +(apply|exec|backup) ')" = 3 ]
}
