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
}

old() {
    "$released/distdbctl" "$@"
}

put_binary() {
    fetch /v3/kv/put --data '{"key":"YQD/","lease":7}'
}

@test "the programs of both versions share binary keys, also across an upgrade" {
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
    version=$(of node1 status raft.cluster_version)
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
