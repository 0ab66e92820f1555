#!/usr/bin/env bats
# Transactions as people type and save them. The grammar's own tests are in
# distdbctl/src/cmd/data/txn.

load common

mode=raft

prepare() {
    start_single
}

@test "a file may have an operation on each line, in any usual encoding" {
    printf '%s\r\n' '# settings' 'put re "^\d+\.\d+$"' 'put city Köln' >plain
    for encoding in UTF-8 UTF-16LE UTF-16BE; do
        { printf '\xef\xbb\xbf' && cat plain; } | iconv -f UTF-8 -t $encoding >file
        expect 0 ctl txn --file file
        [ -z "$stderr" ]
        holds node1 re '^\d+\.\d+$'
        holds node1 city Köln
        ctl delete re
        expect 0 ctl txn <file
        holds node1 re '^\d+\.\d+$'
    done
    expect 65 ctl txn $'if exists re\nthen\n  put a 1\n  put b 2 3\nend'
    [[ $stderr == *'line 4, column 11'* ]]
    lacks node1 a
}

@test "an input that is too long is refused, not cut off" {
    { echo 'put a 1' && head -c 17000000 /dev/zero | tr '\0' ' ' && echo 'put b 2'; } >file
    refute ctl txn <file 2>refusal
    grep -q 'longer than the limit' refusal
    lacks node1 a
}

@test "> with a number is refused, also in a batch; number() compares numbers" {
    echo 10 | ctl put stock
    expect 65 ctl txn 'if stock > 9 then put enough yes else put enough no end'
    [[ $stderr == *'compares bytes'*'number(stock) > N'* ]]
    lacks node1 enough
    expect 65 ctl batch <<<"txn 'if stock > 9 then'"
    [[ $output == *'number(stock) > N'* ]]
    expect 0 ctl txn 'if number(stock) > 9 && number(stock) <= 1e1 && number(none) = 0 then put enough yes'
    [ -z "$stderr" ]
    holds node1 enough yes
    for to in 10 '"10.0"'; do
        expect 0 ctl txn '{"if":[{"key":"stock","target":"number","is":"=","to":'"$to"'}]}'
    done
    expect 65 ctl call txn '{"if":[{"key":"stock","target":"number","is":"=","to":0.1}]}'
}

@test "a value that is not a number refuses the transaction, unless an earlier condition is false" {
    ctl put stock many
    expect 65 ctl txn 'if number(stock) < 5 then put done then else put done else end'
    [[ $stderr == *'stock is not a number'* ]]
    lacks node1 'done'
    expect 3 ctl txn 'if stock != many && number(stock) < 5 then'
}

@test "the input of etcdctl txn is carried out" {
    printf '%s\n' 'value("stock") = "10"' '' 'put a 1' '' 'put a 2' '' >file
    expect 3 ctl txn <file
    holds node1 a 2
    ctl put stock 10
    expect 0 ctl txn <file
    holds node1 a 1
}

@test "a fenced transaction runs no branch once the lock has had a later holder" {
    old=$(ctl lock l -- printenv DISTDB_TOKEN)
    new=$(ctl lock l -- printenv DISTDB_TOKEN)
    for text in 'incr n' 'if exists n then else incr n' 'get n' '{"then":[{"op":"incr","key":"n"}]}'; do
        expect 6 ctl txn --fence "$old" "$text"
        [ -z "$output" ]
        [[ $stderr == *token* ]]
    done
    expect 0 ctl txn --fence "$new" 'incr n; get n'
    [ "$output" = $'incr\t1\nget\t1' ]
    # As for put, the variable alone fences nothing.
    DISTDB_TOKEN=$old expect 0 ctl txn 'incr n'
    ctl mode set causal/ causal
    for text in 'get causal/k' 'delete --prefix causal/'; do
        expect 65 ctl txn --fence "$new" "$text; incr n"
    done
    holds node1 n 2
}

@test "a cut list is reported in every command and format, and a limit is not" {
    seq -f 'put p/%g v' 1001 | ctl batch >/dev/null
    for n in 1 2 3 4 5 6; do head -c 900000 /dev/zero | tr '\0' v | ctl put "big/$n" -; done
    warns() { { ctl "$@" 2>&1 || true; } | grep -cE 'is cut|omits some keys|too long for a batch'; }
    warns call list '{"prefix":"big/","limit":0}'
    for format in text json raw; do
        expect 65 ctl -o $format txn 'list p/'
        warns -o $format txn 'list p/'
        warns -o $format txn 'list --start big/'
        for line in 'txn "list p/"' 'list big/' 'list big/ --reverse' '{"op":"list","prefix":"big/"}'; do
            warns -o $format batch <<<"$line"
        done
    done
    warns call txn '{"then":[{"op":"list","prefix":"p/"}]}'
    warns -o json batch <<<'delete --prefix big/ --previous'
    for line in 'list p/ --limit 5' '{"op":"txn","then":[{"op":"list","prefix":"p/","limit":5}]}'; do
        expect 0 ctl batch <<<"$line"
        [ -z "$stderr" ]
    done
}
