#!/usr/bin/env bats
# Binary keys beside the programs of a release, which are in DISTDB_RELEASED_BIN.

load ../bats/common
load gateway
load versions

mode=raft
released=$DISTDB_RELEASED_BIN
all='"key":"AA==","range_end":"AA=="'

prepare() {
    export DISTDB_NODE=node1
    read_released_version
}

old() {
    "$released/distdbctl" "$@"
}

put_binary() {
    fetch /v3/kv/put --data '{"key":"YQD/","lease":7}'
}

@test "binary keys wait for the finalization, and released clients keep working beside them" {
    [ -e "$released/distdb-etcd" ] || skip 'the release has no gateway'
    [ "$version" -lt 3 ] || skip 'the release has binary keys'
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

@test "the programs of both versions share binary keys, also across an upgrade" {
    [ "$version" -ge 3 ] || skip 'the release has no binary keys'
    all_see_both() {
        local program url
        for program in old ctl; do
            [ "$($program list --binary --keys)" = $'a\\x00\\xff\nb\\x00' ]
            [ "$($program get --binary 'b\x00')" = 2 ]
            [[ $($program lease show 7 --binary) == *'a\x00\xff'* && -z $($program list) ]]
            $program backup "$program-$1.backup"
            [[ $(old backup export "$program-$1.backup") == *'"key_b64":"YQD/"'* ]]
            [[ $(ctl backup export "$program-$1.backup") == *'"key_b64":"YQD/"'* ]]
        done
        for url in "${urls[@]}"; do
            eventually fetch /readyz --fail
            [[ $(fetch /v3/kv/range --data "{$all}") == *'"YQD/"'*'"YgA="'*'"count":"2"'* ]]
        done
    }
    bin=$released start_single
    ctl lease grant 1h --id 7
    start_gateway node1
    urls=("$url")
    bin=$released start_gateway node1
    urls+=("$url")
    put_binary
    ctl put --binary 'b\x00' 2
    all_see_both released
    kill_node node1
    start_node node1
    all_see_both upgraded
    ctl upgrade finalize
    all_see_both finalized
    old lease revoke 7
    old delete --binary 'b\x00'
    [ "$(ctl list --binary --count)" = 0 ]
}
