#!/usr/bin/env bats
# Commands on a prefix select neither more nor less than it seems to, and agree on their flags.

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

@test "a prefix that matches a neighbouring folder is refused, even when its own is empty" {
    good=$(ctl put users/1/name ann -v)
    ctl put users/10/name bob
    ctl backup saved
    for _ in 'with its own folder' without; do
        for command in 'delete --prefix users/1' 'delete --prefix users/1 --previous' \
            'del users/1 --prefix --binary' "txn 'if exists k then else delete --prefix users/1 end'"; do
            eval "expect 65 ctl $command"
            [[ $stderr == *'users/10/name'*'--start users/1 --end users/2' ]]
            expect 65 ctl batch <<<"$command"
        done
        expect 65 ctl export users/1
        expect 65 ctl backup export saved --prefix users/1
        expect 65 ctl revert --prefix users/1 "$good"
        holds node1 users/10/name bob
        run ctl delete --prefix users/1/
    done
    [ "$(ctl txn 'delete --start users/1 --end users/2')" = $'delete\t1' ]
}

@test "a transaction in JSON deletes no neighbour, and not the prefix /" {
    puts 'users/1/name ann' 'users/10/name bob' '/registry/k v'
    for prefix in users/1 /; do
        expect 65 ctl txn '{"then":[{"op":"delete","prefix":"'$prefix'"}]}'
        [[ $stderr == *start*end* ]]
        nested='{"op":"transact","then":[{"op":"delete_range","prefix":"'$prefix'"}]}'
        expect 65 ctl txn '{"op":"transact","then":['"$nested"']}'
        [[ $stderr == *start*end* && $(ctl list --count) == 3 ]]
    done
    ctl txn '{"then":[{"op":"delete","prefix":"users/1/"}]}'
    ctl txn '{"op":"transact","then":[{"op":"delete_range","start":"/","end":"0"}]}'
    [ "$(ctl list)" = $'users/10/name\tbob' ]
}

@test "a neighbour is found in each mode, among binary keys, and after many plain keys" {
    for other in causal broadcast; do
        ctl mode set $other/ $other
        ctl put $other/1-old/k v
        expect 65 ctl delete --prefix $other/1
    done
    ctl put --binary 'files/10/\xff' v
    expect 65 ctl delete --prefix files/1
    fill node1 1001
    ctl put keyring/k v
    expect 65 ctl delete --prefix key
    puts 'db 1' 'db/port 1' 'dbus 1'
    expect 65 ctl delete --prefix db
    # A line of a batch sees the lines before it.
    expect 65 ctl batch <<<$'put new/10/k v\ndelete --prefix new/1\nget new/10/k'
    [ "${lines[2]}" = $'ok\tv' ]
}

@test "a prefix with one reading needs no slash" {
    puts 'app 1' 'app/p/x 1' 'user1 1' 'user2 2' 'a-/x 1' 'a-b/x 1'
    for prefix in app user a-; do
        expect 0 ctl export $prefix
        expect 0 ctl delete --prefix $prefix
        [[ $output == 2 && -z $stderr ]]
    done
}

@test "the search for neighbours lets no session delete a value that it has not seen" {
    ctl mode set seen/ causal
    ctl --session session put seen/a1 mine
    ctl put seen/a2 theirs
    [ "$(ctl --session session delete --prefix seen/a)" = 1 ]
}

@test "a slash alone deletes nothing" {
    ctl put /registry/k v
    echo 'a: 1' >f.yaml
    expect 2 ctl delete --prefix /
    expect 2 ctl delete --prefix '\x2f' --binary
    expect 2 ctl batch <<<'delete --prefix /'
    expect 2 ctl apply f.yaml --prefix / --prune
    expect 65 ctl txn 'delete --prefix /'
    [ "$(ctl delete --start / --end 0)" = 1 ]
}

@test "the lines of a batch get the hint about hidden keys" {
    puts 'app/web/port 80' 'app/db/password x' 'apple 1'
    allow read app/web/
    ctl mode set app/web/seen/ causal
    for line in 'diff 1 --prefix app/' 'conflicts list app/'; do
        run --separate-stderr limited batch <<<"$line"
        [[ $stderr == *'only a part of the prefix "app/"'* && $output != error* ]]
        run --separate-stderr limited batch <<<"${line}web/"
        [ -z "$stderr" ]
    done
}

@test "a user who may only write deletes a prefix" {
    puts 'app/a 1' 'apple 1'
    allow write app/
    expect 0 limited delete --prefix app/
    [[ $output == 1 && -z $stderr ]]
}

@test "a prefix that is readable only in part is refused, or shown with a hint" {
    puts 'app/web/port 80' 'app/db/password x'
    allow read app/web/
    ctl mode set app/web/seen/ causal
    echo web/port: 80 >f.yaml
    while read -r code command; do
        read -ra words <<<"$command"
        expect "$code" limited "${words[@]/@/app/}"
        [[ $stderr == *'prefix "app/"'* && $output != *password* && $output != *'"end"'* ]]
        expect 0 limited "${words[@]/@/app/web/}"
        [[ $stderr != *prefix* ]]
    done <<END
77 export @
77 export @ --format env
77 revert --prefix @ 3
77 apply f.yaml @ --dry-run --prune
0 apply f.yaml @ --dry-run
0 diff 3 --prefix @
0 diff now --prefix @
0 history --prefix @
0 conflicts list @
END
    expect 77 limited export
    expect 0 limited list app/
    [[ -z $stderr && $output == $'app/web/port\t80' ]]
    # A prefix with several modes is deleted key by key, which needs a complete list.
    allow write app/
    expect 77 limited delete --prefix app/
    holds node1 app/web/port 80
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
    expect 65 limited revert app/k "$good"
    [[ $stderr == *'never expire'*"another user's"* ]]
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
