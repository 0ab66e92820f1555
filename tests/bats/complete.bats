#!/usr/bin/env bats
# A command takes in all of its input and gives all of its result, or it fails.

load common

mode=raft

prepare() {
    start_single
    export DISTDB_NODE=node1
}

puts() {
    printf 'put %s\n' "$@" | ctl batch >/dev/null
}

@test "the output of a failed command changes nothing" {
    ctl put k old
    for command in 'put k' 'put k -' 'put k --keep-lease' 'queue push q' 'conflicts resolve k' \
        import 'import --from env --partial' txn 'apply - app/ --from yaml'; do
        read -ra words <<<"$command"
        expect 65 ctl "${words[@]}" < <(false)
        expect 65 ctl -q "${words[@]}" </dev/null
    done
    expect 65 ctl txn ''
    [ "$(ctl list)" = $'k\told' ]
    ctl put k ''
    holds node1 k ''
    ctl import <<<'{"end":true,"lines":0}'
}

@test "put without a value does not store the rest of a loop's file" {
    printf '%s\n' 'a 1' b 'c 3' >pairs
    while read -ra pair; do
        ctl put "${pair[@]}" || echo "${pair[0]} $?" >>failed
    done <pairs
    [[ $(<failed) == 'b 65' && $(ctl list) == $'a\t1\nc\t3' ]]
    { read -r && ctl put rest -; } <pairs
    holds node1 rest $'b\nc 3'
}

@test "@FILE is refused if the file exists, unless it follows --" {
    echo text >file
    for command in 'put k' 'queue push q' 'conflicts resolve k'; do
        read -ra words <<<"$command"
        expect 2 ctl "${words[@]}" @file
    done
    expect 2 ctl batch <<<$'put k @file\nput k @file --ttl 1h'
    [ "$(ctl list --count)" = 0 ]
    ctl put a -- @file
    puts 'b -- @file' 'c @channel'
    [ "$(ctl list --values)" = $'@file\n@file\n@channel' ]
}

@test "an export of nothing is marked complete only without a prefix" {
    [ "$(ctl export)" = '{"end":true,"lines":0}' ]
    ctl put app/k v
    ctl backup saved
    for command in 'export ap/' 'export ap/ --format env' 'backup export saved --prefix ap/'; do
        read -ra words <<<"$command"
        expect 1 ctl "${words[@]}"
        [[ -z $output && $stderr == *'"ap/"'* ]]
    done
}

@test "export writes every sibling, and import restores them in their order" {
    ctl mode set seat/ causal
    for value in carol $'\xff' alice; do ctl put seat/7 "$value" --context ''; done
    ctl put seat/8 bob
    ctl export >keys
    ctl backup saved
    ctl backup export saved >saved-keys
    values() { ctl get seat/7 --siblings | cut -f 1 | sort; }
    before=$(values)
    [ "$(wc -l <<<"$before")" = 3 ]
    for file in keys saved-keys; do
        ctl delete --prefix seat/
        ctl --session session import $file
        [[ $(values) == "$before" && $(ctl get seat/7) == alice ]]
        ctl put seat/7 later
        ctl import $file --on-conflict skip
        holds node1 seat/7 later
        ctl import $file --on-conflict overwrite
        [ "$(values)" = "$before" ]
    done
    expect 65 ctl import keys --prefix raft/
    [[ $stderr == *'mode set'* && $(ctl list raft/ --count) == 0 ]]
}

@test "import makes no leased key permanent" {
    ctl put alive/web1 up --ttl 1h
    ctl put port 80
    ctl list -o json >listed
    echo '{"kvs":[{"key":"cG9ydA==","value":"ODA="},{"key":"YQ==","value":"MQ==","lease":7}]}' >etcd
    for file in listed etcd; do
        ctl delete --all
        expect 65 ctl import $file
        [[ $stderr == *--partial* && $(ctl list --count) == 0 ]]
        ctl import $file --partial
        [ "$(ctl list)" = $'port\t80' ]
    done
}

@test "import moves no durable key into broadcast mode, unless its mode is removed" {
    ctl mode set cache/ broadcast
    for from in raft causal; do
        expect 65 ctl import <<<'{"key":"cache/k","mode":"'$from'","value":"v"}'
        [[ $stderr == *'del(.mode)'* && $(ctl list --count) == 0 ]]
    done
    ctl put k v
    ctl export | jq -c 'del(.mode)' | ctl import --prefix cache/
    ctl export cache/ | ctl import --on-conflict overwrite
    holds node1 cache/k v
}

@test "import stores nothing from a file in which a later key is refused" {
    ctl mode set cache/ broadcast
    for fields in '"key":"z","lease":7' '"key":"z","ttl":7' '"key":"cache/z","mode":"raft"' \
        '"key":"z","sibling":true'; do
        printf '{%s,"value":"v"}\n' '"key":"a"' "$fields" >lines
        expect 65 ctl import lines
        expect 65 ctl import <lines
        [[ $stderr == *'line 2'* && $(ctl list --count) == 0 ]]
    done
    # Stdin is read from its position, and the keys before a truncation are rescued.
    printf '%s\n' header '{"key":"a","value":"v"}' '{"key":"z","val' >lines
    { read -r && expect 65 ctl import; } <lines
    [ "$(ctl list)" = $'a\tv' ]
}

@test "exec runs its command with all keys of the folder, or not at all" {
    puts 'app/PORT 80' 'app/2FA on' "app/ ''" 'app-staging/PORT 81' 'dbHOST h'
    [ "$(ctl exec app -- env | grep -E 'PORT=|2FA=' | sort)" = $'2FA=on\nPORT=80' ]
    expect 2 ctl exec '' -- touch ran
    for prefix in none/ db; do
        expect 1 ctl exec $prefix -- touch ran
        expect 1 ctl exec $prefix --restart --rollout r -- touch ran
    done
    for key in app/PATH 'app/a b' 'app/a\x00'; do
        ctl put --binary "$key" x
        expect 65 ctl exec app/ -- touch ran
        expect 65 ctl exec app/ --restart -- touch ran
        ctl delete --binary "$key"
    done
    [ ! -e ran ]
    expect 65 ctl export app --format env
    ctl delete app/2FA
    [ "$(ctl export app --format env)" = PORT=80 ]
}

@test "a running exec --restart keeps its variables while a key can't be one" {
    ctl put app/PORT 80
    # shellcheck disable=SC2016  # The inner shell expands it.
    background "$bin/distdbctl" exec app --restart -- \
        sh -c 'echo "$PORT" >>ports; exec tail -f /dev/null' 2>said
    eventually test -s ports
    ctl txn 'put app/PORT 81; put app/PATH /x'
    eventually grep -q 'PATH.*keeps its old variables' said
    ctl txn 'put app/PORT 82; delete app/PATH'
    eventually grep -q 82 ports
    [ "$(<ports)" = $'80\n82' ]
}

@test "a loop of a template goes through its folder" {
    puts 'services/web/a 1' 'services/web-admin/b 2'
    echo '{{#each services/web}}{{key}}={{value}};{{/each}}{{#each none}}x{{/each}}' >template
    [ "$(ctl render template - --once)" = 'a=1;' ]
    ctl delete services/web/a
    expect 0 ctl render template - --once
    [[ -z $output && -z $stderr ]]
}

@test "watch of a key that ends in a slash watches the prefix" {
    puts 'apple 1' 'app/port 80'
    [ "$(ctl watch app/ --from 1 --count 1 -- printenv DISTDB_KEY)" = app/port ]
    [ "$(ctl watch app/ --binary --initial --count 1)" = $'put\tapp/port\t80' ]
    expect 2 ctl -q watch 'app/*' -- true
}

@test "txn refuses to order a number by its bytes, and prints etcdctl's verdict" {
    ctl put stock 10
    expect 65 ctl txn 'if stock < 5 then put order more end'
    expect 3 ctl txn 'if number(stock) < 5 then put order more end'
    lacks node1 order
    expect 3 ctl txn <<<$'value("stock") = "9"\n\nput a 1\n\nget stock\n'
    [[ $output == $'FAILURE\nget\t10' && -z $stderr ]]
    expect 0 ctl txn <<<$'value("stock") = "10"\n\nput a 1\n'
    [ "$output" = $'SUCCESS\nput' ]
    ctl txn -o json <<<$'value("stock") = "10"\n' | jq -e .succeeded
}

@test "a list that is cut short fails in txn and in batch" {
    fill node1 1001
    for n in 1 2 3 4 5 6; do head -c 900000 /dev/zero | tr '\0' v | ctl put "big/$n"; done
    for format in text json; do
        expect 65 ctl -o $format txn 'list key'
        for line in 'list big/' "txn 'list key'" '{"op":"list","prefix":"big/"}'; do
            ctl -o $format batch <<<"$line" >printed && code=0 || code=$?
            [ "$code" = 65 ]
        done
    done
    expect 0 ctl batch <<<'list key --limit 10'
}

@test "a command for raft mode skips no key of another mode" {
    for other in causal broadcast; do
        ctl mode set app/$other/ $other
        puts 'app/a 1' 'app/z 2'
        [ "$(ctl list app/ --reverse --values)" = $'2\n1' ]
        ctl put app/$other/k 3
        for command in 'list app/ --reverse' 'list --sort-by mod' 'list app/ --binary' \
            'delete --prefix app/ --previous' 'delete --all --previous' 'delete --start app/ --end b'; do
            read -ra words <<<"$command"
            expect 65 ctl "${words[@]}"
            expect 65 ctl batch <<<"$command"
        done
        [ "$(ctl delete --start app/x --end b --previous)" = $'app/z\t2' ]
        [ "$(ctl delete --prefix app/)" = 2 ]
    done
}
