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
