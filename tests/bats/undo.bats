#!/usr/bin/env bats
# Finding and undoing a mistake: history, diff, revert, backup export and import.

load common
load jobs

mode=raft

prepare() {
    start_single
    export DISTDB_NODE=node1
}

puts() {
    printf 'put %s\n' "$@" | ctl batch >/dev/null
}

lease_of() {
    ctl get "$1" -o json | jq -r .lease
}

@test "a cut history says so, and has the oldest value that can be restored" {
    puts 'app/port good' 'other 1' 'app/port bad'
    expect 0 ctl history app/port
    [ -z "$stderr" ]
    ctl compact 3
    expect 0 ctl history app/port
    [[ $output == $'2\tput\t-\t-\tgood\n4\t'*bad && $stderr == *'begins at revision 3'* ]]
    expect 0 ctl history --prefix app/ -o json
    [[ $(jq -r .value <<<"$output") == $'good\nbad' && $stderr == *'begins at revision 3'* ]]
    expect 0 ctl batch <<<'history app/port'
    [[ $stderr == *'begins at revision 3'* ]]
    expect 10 ctl diff '1h ago'
    expect 10 ctl revert app/port 1
    ctl revert app/port 2
    [ "$(ctl get app/port)" = good ]
}

@test "the history of a prefix has deleted keys, and none of other modes" {
    puts 'app/b 1' 'app/a 2' 'apple 3'
    ctl delete app/b
    ctl mode set app/seen/ causal
    puts 'app/seen/x 1'
    expect 0 ctl history --prefix app/
    [ "$(cut -f 1,2,5,6 <<<"$output" | xargs)" = '2 put app/b 1 3 put app/a 2 5 delete app/b' ]
    [ "$(ctl history --prefix app/ --limit 2 | cut -f 1 | xargs)" = '3 5' ]
    expect 0 ctl revert --prefix app/ 2
    [[ $stderr == *causal* && $(ctl list app/ | xargs) == 'app/b 1 app/seen/x 1' ]]
}

@test "the history of a prefix has the changes of keys that have left raft mode since" {
    puts 'app/seen/x 1' 'app/a 2' 'other 3' 'other 4'
    ctl delete app/seen/x
    ctl mode set app/seen/ causal
    expect 0 ctl history --prefix app/
    [ "$(cut -f 2,5 <<<"$output" | xargs)" = 'put app/seen/x put app/a delete app/seen/x' ]
    ctl compact 5
    expect 0 ctl history --prefix app/ --limit 2
    [ "$(cut -f 2,5 <<<"$output" | xargs)" = 'put app/a delete app/seen/x' ]
}

@test "a prefix is reverted in one revision, also to a time" {
    puts 'app/a 1' 'app/b 2' 'app/same 3'
    good=$(ctl history app/same | cut -f 3)
    ctl txn 'delete app/a; put app/b bad; put app/c new; put other 1'
    expect 1 ctl diff "$good" --prefix app/
    [ "$output" = "$(ctl diff 4 --prefix app/)" ]
    expect 0 ctl diff 4 "$good"
    changes=$'+\tapp/a\t1\n~\tapp/b\tbad\t2\n-\tapp/c\tnew'
    [ "$(ctl revert --prefix app/ 4 --dry-run -v)" = "$changes" ]
    [ "$(ctl revert app/b "$good" --dry-run -v)" = $'~\tapp/b\tbad\t2' ]
    [ "$(ctl revert --prefix app/ "$good" -v)" = "$changes" ]
    [ "$(ctl list -o json | jq .mod_revision | xargs)" = '6 6 4 5' ]
    expect 1 ctl revert --prefix misspelt/ 4
    expect 2 ctl revert --prefix app/
    [[ $stderr == *"history --prefix app/"* ]]
    expect 2 ctl revert --prefix '' 1
    expect 2 ctl revert app/a soon
}

@test "revert says that it deletes a key, and does not take a prefix for one" {
    puts 'app/a 1' 'port 80'
    ctl delete --prefix app/
    expect 1 ctl revert app/ 2
    [[ $stderr == *'--prefix app/'* ]]
    expect 0 ctl revert port 1
    [[ -z $output && $stderr == *deletes* ]]
}

@test "revert keeps a lease, or says that it can't" {
    good=$(ctl put app/k good --ttl 1h -v)
    for what in app/k --prefix=app/; do
        ctl put app/k bad --ttl 1h
        lease=$(lease_of app/k)
        ctl revert "$what" "$good"
        [[ $(ctl get app/k) == good && $(lease_of app/k) == "$lease" ]]
    done
    good=$(ctl put app/k good --lease "$lease" -v)
    ctl lease revoke "$lease"
    expect 0 ctl revert --prefix app/ "$good"
    [[ -z $output && $stderr == *'app/k is not restored'* ]]
    expect 65 ctl revert app/k "$good"
    lacks node1 app/k
}

@test "backup export prints what export printed, without a daemon" {
    ctl mode set c/ causal
    ctl mode set s/ causal --resolver set
    ctl mode set b/ broadcast
    puts 'a 1' 'b/k 2' 'c/k 3' "z \$'\\xff'"
    ctl add s/k y x
    ctl export >wanted
    ctl backup file
    job backup --follow folder
    eventually ctl backup show folder
    good=$(ctl put a 2 --ttl 1h -v)
    ctl delete a
    is_deleted() { ctl backup verify folder | grep -qx "revision.$((good + 1))"; }
    eventually is_deleted
    expect 1 ctl backup export folder --prefix a
    export DISTDB_NODE=none
    ctl backup export file | cmp - wanted
    ctl backup export folder --at "$good" --prefix a | jq -se '.[0] | .value == "2" and .ttl_ms > 3e6'
    expect 66 ctl backup export file --at '1h ago'
    expect 7 ctl backup export <(head -c -9 file)
    [ -z "$output" ]
}

@test "backup export without a path writes no file" {
    expect 2 ctl backup export --prefix app/
    expect 2 ctl backup export
    [ ! -e export ]
    ctl snapshot save export
    ctl backup verify ./export
}

@test "import stores nothing behind a conflict" {
    seq -f 'K%g=old' 10000 22000 | ctl import --prefix env/
    for key in K10000 K22000; do
        expect 3 ctl import --prefix env/ <<<"$key=new"$'\nZ=1'
        [[ $stderr == *"line 1, key env/$key"* ]]
    done
    expect 3 ctl import <(printf '{"key":"env/%s","value":"1"}\n' A A Z)
    expect 1 ctl get env/Z
}

@test "revert names the revision to use if it has none, or that of the delete" {
    ctl put other v
    last=$(ctl put k precious -v)
    ctl put other w
    ctl delete k
    deleted=$(ctl history k | tail -n 1 | cut -f 1)
    expect 2 ctl revert k
    [[ $stderr == *"distdbctl revert k $last"* ]]
    expect 0 ctl revert k "$deleted"
    [[ $stderr == *'nothing to change'*"distdbctl revert k $last"* ]]
    expect 1 ctl get k
    expect 2 ctl revert never
    [[ $stderr == *'--rev or --at'* ]]
}
