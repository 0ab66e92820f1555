#!/usr/bin/env bats
# Commands of etcdctl and Consul, and arguments that are probably mistakes. Each suggestion is
# pasted into a shell, and must do what was meant.

load common

mode=raft

prepare() {
    start_single
    export PATH=$bin:$PATH
    printf 'put %s\n' 'cfg/a 1' 'cfg/b 2' 'cfg0 3' | ctl batch >/dev/null
}

# Runs the command that the last message ends with. $value stands in for a value that it hides.
paste_it() {
    local command=${stderr##*use: }
    VALUE=${value-} bash -o pipefail -c "${command##*did you mean: }"
}

# Expects a refusal, and runs what it suggests.
instead() {
    expect 2 ctl "$@"
    [[ -z $output && ${#stderr_lines[@]} == 1 && $stderr == *'use: distdbctl '* ]]
    expect 0 paste_it
}

# Expects an exit code, the same stdout as with -q, and one warning.
warns() {
    local code=$1 quiet
    shift
    expect "$code" ctl -q "$@" </dev/null
    [ -z "$stderr" ]
    quiet=$output
    expect "$code" ctl "$@" </dev/null
    [[ $output == "$quiet" && ${#stderr_lines[@]} == 1 && -n $stderr ]]
}

@test "etcdctl's ways to read and write keys work" {
    [ "$(ctl get cfg/ --prefix)" = $'cfg/a\t1\ncfg/b\t2' ]
    [ "$(ctl get --prefix cfg --keys-only --limit 2)" = $'cfg/a\ncfg/b' ]
    [ "$(ctl get cfg/ --prefix --print-value-only --rev 2)" = 1 ]
    [ "$(ctl get cfg/b --from-key --count-only --consistency s)" = 2 ]
    [ "$(ctl get cfg/a cfg0 --keys-only)" = $'cfg/a\ncfg/b' ]
    [ "$(ctl get cfg/a --keys-only)$(ctl get cfg --keys-only)" = cfg/a ]
    [ "$(ctl set cfg/a 9 --prev-kv)" = 1 ]
    expect 10 ctl get cfg/a --rev=0
    stderr=${stderr_lines[0]}
    [ "$(paste_it)" = 9 ]
    expect 3 ctl mk cfg/a 1
    expect 3 ctl update nope 1
    [ "$(ctl watch cfg/ --prefix --rev 5 --prev-kv --count 1)" = $'put\tcfg/a\t9\t1' ]
    [ "$(ctl kv get -recurse cfg/b)" = $'cfg/b\t2' ]
    [ "$(ctl del cfg/ --prefix)" = 2 ]
    [ "$(ctl rm cfg0)" = 1 ]
    expect 0 ctl batch <<<$'set p/a 1\nget p/ --prefix --keys-only\ndel p/ --prefix'
    [ "${lines[1]} ${lines[2]}" = $'ok\tp/a ok\t1' ]
}

@test "a range may span modes" {
    ctl mode set cfg/c/ causal
    ctl put cfg/c/1 x
    ctl put cfg/c/2 y
    [ "$(ctl list --start cfg/b --end cfg/c/2 --values)" = $'2\nx' ]
    [ "$(ctl list cfg/ --start cfg/c/2 --count)" = 1 ]
    [ "$(ctl list --start z --end a --count)" = 0 ]
}

@test "etcdctl's ways to lock and to operate work" {
    expect 7 ctl lock l sh -c 'distdbctl leader l && exit 7'
    lease=$(ctl lease grant 60 -w simple)
    ctl put k v --lease="$lease"
    ctl lease keep-alive --once "$lease"
    [[ $(ctl lease timetolive "$lease" --keys) == "$lease"*$'\nk' ]]
    [ "$(ctl compaction 3 --physical)" = 3 ]
    [[ $(ctl endpoint status -w table) == *node1* ]]
    ctl endpoint health
    ctl snapshot save saved.db
    ctl snapshot status saved.db
    ctl backup verify saved.db
    [ "$(ctl snapshot --help)" = "$(ctl help etcdctl)" ]
}

@test "suggestions keep every byte of the arguments, and the node" {
    start_node node2 --bootstrap
    value=$'it\'s $(date) ~ {a,b} !\n\e[2J \xff\\'
    instead --node node2 put --endpoints=localhost:2379 -- '-k *' "$value"
    [ "$(ctl --node node2 get -- '-k *')" = "$value" ]
    lacks node1 k
    instead get --node node2 --prefix -w json -- -k
    [ "$(jq -r .key <<<"$output")" = '-k *' ]
}

@test "suggestions for keys do what the other tool would" {
    instead get cfg/b cfg1
    [ "$output" = $'cfg/b\t2\ncfg0\t3' ]
    expect 0 ctl get cfg --prefix --sort-by=MODIFY --order=DESCEND --limit=2
    [ "$output" = $'cfg0\t3\ncfg/b\t2' ]
    echo text >'a file'
    instead kv put k '@a file'
    ctl get k -o raw | cmp - 'a file'
    value='a"\d b' instead put k 'a"\d' b
    holds node1 k 'a"\d b'
    ctl put k VALUE
    instead rm k --with-value secret
    lacks node1 k
    value=first instead mk --in-order /jobs first
    instead queue take jobs cat
    [ "$output" = first ]
    ctl put 'cfg/a\ b' 4
    instead del cfg/a cfg/b
    instead rm -r cfg
    [ "$output $(ctl list cfg --keys)" = '1 cfg0' ]
    expect 0 ctl del cfg --prefix --prev-kv
    [ "$output" = $'cfg0\t3' ]
}

@test "suggestions for locks and for the cluster do what the other tool would" {
    instead lock --ttl 5 l echo -n held
    [ "$output" = held ]
    instead lock -n 2 l distdbctl leader l
    instead member add node2 --peer-urls=http://node2:2380
    [[ $output == distdb1_* && $(ctl member invitations) == *node2* ]]
    instead endpoint hashkv
    [ "$output" = "$(state_hash node1)" ]
    instead alarm list
    instead auth enable
    instead role grant-permission ops readwrite cfg/ --prefix
    [[ $output == *$'@ops\tread,write\tcfg/'* ]]
    instead role revoke-permission ops cfg/ --prefix
    [[ $output != *@ops* ]]
}

@test "a node that is not on this machine leads to --host" {
    expect 68 ctl --node web2 get k
    [[ $stderr == *node1*'use --host web2' ]]
    expect 68 ctl --runtime-dir nowhere --node web2 --timeout 50ms get k
    [[ $stderr == *'use --host web2' ]]
    expect 2 ctl --node root@web2:7101 get k
    [[ $stderr == *'use --host root@web2' ]]
    kill_node node1
    expect 68 ctl --node node1 --timeout 50ms get k
    [[ $stderr != *--host* ]]
}

@test "a prefix or a pattern in place of a key gets a warning" {
    for key in cfg/ 'cfg/*'; do
        warns 1 get "$key"
        [ "$(paste_it)" = $'cfg/a\t1\ncfg/b\t2' ]
    done
    warns 0 list 'cfg/*' --keys
    [ "$(paste_it)" = $'cfg/a\ncfg/b' ]
    expect 1 ctl export 'cfg/*'
    [[ $stderr == *wildcards* ]]
    warns 1 delete --prefix '*'
    [[ $stderr != *'did you mean'* ]]
    warns 1 del 'cfg/a*' --prefix
    [ "$(paste_it)" = 1 ]
    warns 1 --node node1 delete cfg/
    [[ $stderr == *'distdbctl --node node1 delete --prefix cfg/' ]]
    [ "$(paste_it) $(ctl list --keys)" = '1 cfg0' ]
    expect 2 ctl watch 'cfg/*' --from 1 --count 1
    [ "$(paste_it)" = $'put\tcfg/a\t1' ]
}

@test "a file in place of a prefix, a value or a transaction gets a warning" {
    expect 1 ctl export keys.json
    [[ $stderr == *stdout* ]]
    ctl export >keys.json
    warns 0 put k keys.json
    [[ $stderr == *'<FILE' && $(ctl get k) == keys.json ]]
    warns 0 list other.txt
    echo 'put t 1' >buy
    run --separate-stderr ctl txn buy
    stderr=${stderr_lines[0]}
    paste_it
    holds node1 t 1
    expect 2 ctl backup restore
    [[ ! -e restore && $stderr == *./restore ]]
    expect 2 ctl mode set 'seen/*' causal
    paste_it
    [[ $(ctl mode list) == *$'seen/\tcausal'* ]]
}

@test "ordinary commands get no warning" {
    echo text | tee app.json >port
    for command in 'put dir/ x' 'put dir/a x' 'put glob/* x' 'put site.example/a x' 'get dir/' \
        'get glob/*' 'list glob/*' 'list none/' 'list none' 'export cfg/' 'export site.example/' \
        'get none' 'get none/' 'get cfg' 'delete none' 'delete --prefix none/' \
        'delete dir/' 'put k port' 'put k other.json' "put k $PWD/app.json" 'put k -- app.json' \
        'put k @channel' 'put k a=b' 'put dc=example' 'put app.json' 'backup ./list' 'watch glob/* --initial --count 1'; do
        read -ra words <<<"$command"
        run --separate-stderr ctl "${words[@]}" <app.json
        [[ $status -le 1 && -z $stderr ]] || { echo "$command: $stderr" && false; }
    done
}
