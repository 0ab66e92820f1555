#!/usr/bin/env bats
# Binary keys beside the programs of a release, which are in DISTDB_RELEASED_BIN.

load ../bats/common
load gateway

mode=raft
released=$DISTDB_RELEASED_BIN

@test "binary keys wait for the finalization, and released clients keep working beside them" {
    [ -e "$released/distdb-etcd" ] || skip 'the release has no gateway'
    export DISTDB_NODE=node1
    old() { "$released/distdbctl" "$@"; }
    all='"key":"AA==","range_end":"AA=="'
    put_binary() { fetch /v3/kv/put --data '{"key":"YQD/","lease":7}'; }
    has_only_text() {
        eventually fetch /readyz --fail
        [[ $(put_binary) == *'a binary key needs version 3'*'upgrade finalize'* ]]
        fetch /v3/kv/range --fail-with-body --data '{"key":"YQD/"}'
        expect 76 ctl import "$root/tests/bats/etcd/binary.json"
        ctl import "$root/tests/bats/etcd/binary.json" --partial
        ctl delete /odd/fine
        ctl put a 1 --lease 7
        [ "$(ctl export | wc -l)" = 2 ]
        [[ $(fetch /v3/lease/timetolive --data '{"ID":7,"keys":true}') == *'["YQ=="]'* ]]
        [[ $(fetch /v3/kv/deleterange --data "{$all}") == *'"deleted":"1"'* ]]
    }
    bin=$released start_single
    ctl lease grant 1h --id 7
    start_gateway node1
    has_only_text
    kill_node node1
    start_node node1
    has_only_text
    background fetch /v3/watch --no-buffer --data "{\"create_request\":{$all}}" --output events
    eventually grep -q created events
    background "$released/distdbctl" backup --follow continuous
    eventually old backup verify continuous
    ctl upgrade finalize
    from=$(put_binary | jq -r .header.revision)
    eventually grep -q YQD/ events

    old put ab 2 --lease 7
    [[ $(old list) = $'ab\t2' && $(old list --reverse) = $'ab\t2' && $(old list --count) = 1 ]]
    [[ $(old diff 1) = $'+\tab\t2' && $(old lease show 7) == *$'\nab' && $(old export | wc -l) = 2 ]]
    [ "$(old watch --from "$from" --count 1)" = $'put\tab\t2' ]
    [[ $(old txn 'list a') == *$'ab\t2' ]]
    old backup full
    is_in() { [[ $(ctl backup export "$1") == *'"key_b64":"YQD/"'* ]]; }
    is_in full
    eventually is_in continuous
    bin=$released start_gateway node1
    [[ $(fetch /v3/kv/range --data "{$all}") == *'"YWI="'*'"count":"1"'* ]]
    [[ $(fetch /v3/lease/timetolive --data '{"ID":7,"keys":true}') == *'["YWI="]'* ]]
    background fetch /v3/watch --no-buffer --output old-events \
        --data "{\"create_request\":{$all,\"start_revision\":$from}}"
    eventually grep -q YWI= old-events
    [ "$(old delete --prefix a --previous)" = $'ab\t2' ]
    [ "$(ctl list --binary --count)" = 0 ]
}
