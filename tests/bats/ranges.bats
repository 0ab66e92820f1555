#!/usr/bin/env bats
# Ranges, general transactions, long values and client URLs, in real clusters.

load common

mode=raft

# The result of an operation, through a filter of jq.
result() {
    ctl call "$1" "$2" | jq -cr ".result | $3"
}

@test "a checksum continues from one scan to the next, and is refused where it would be partial" {
    start_single
    export DISTDB_NODE=node1
    printf 'put %s v\n' a b c | ctl batch
    first=$(result scan '{"end":"b","checksum":0}' .checksum)
    whole=$(result scan '{"prefix":"","checksum":0}' '[.checksum, .items[].key, .items[].value]')
    [ "$whole" = "[$(result scan "{\"start\":\"b\",\"checksum\":$first}" .checksum),\"c\",null]" ]
    expect 65 ctl call scan '{"prefix":"","checksum":0,"limit":1}'
    [[ $output == *'`checksum` and `limit`'* ]]
    expect 65 ctl call transact '{"then":[{"op":"scan","key":"a","checksum":0}]}'
    [[ $output == *'accepts no `checksum`'* ]]
}

@test "a general transaction through a follower is done once, and sees only keys in raft mode" {
    start_cluster 3
    DISTDB_NODE=$(other_than "$(leader)")
    export DISTDB_NODE
    ctl mode set b/ causal
    printf 'put %s v\n' a b/k c d | ctl batch
    asked='{"request":{"client":"00112233445566778899aabbccddeeff","seq":1},
        "if":[{"start":"a","target":"version","is":"=","to":1}],
        "then":[{"op":"delete_range","start":"a","end":"d","previous":true},{"op":"transact",
            "if":[{"key":"a","target":"value","is":"=","to":"v"}],"then":[{"op":"scan","prefix":""}]}]}'
    keys='[.duplicate, (.results | .[0].previous, .[1].results[0] | [.items[].key])]'
    [ "$(result transact "$asked" "$keys")" = '[null,["a","c"],["d"]]' ]
    [ "$(result transact "$asked" "$keys")" = '[true,["a","c"],["d"]]' ]
    holds "$DISTDB_NODE" b/k v
    expect 65 ctl call transact '{"then":[{"op":"put","key":"b/k","value":"w"}]}'
    [[ $output == *mode_mismatch* ]]
    expect 65 ctl call scan '{"key":"a","revision":99}'
    [[ $output == *'"future"'* ]]
    expect 65 ctl call get '{"key":"a","revision":99}'
    [[ $output == *'"bad_request"'* ]]
}

@test "a fenced transaction runs no branch after the next holder, and can count keys" {
    start_single
    export DISTDB_NODE=node1
    old=$(ctl lock job -- printenv DISTDB_TOKEN)
    new=$(ctl lock job -- printenv DISTDB_TOKEN)
    steps='"counts":[{"prefix":"a/","count":0}],"then":[{"op":"incr","key":"a/1"}],"else":[{"op":"incr","key":"b"}]'
    run ctl call transact_fenced "{\"fence\":$old,$steps}"
    [[ $output == *'"applied":"no"'* && $(ctl list) == '' ]]
    [ "$(result transact_fenced "{\"fence\":$new,$steps}" .succeeded)" = true ]
    [ "$(result transact_fenced "{$steps}" .succeeded)" = false ]
    holds node1 a/1 1
    holds node1 b 1
    expect 65 ctl call txn '{"fence":1}'
    [[ $output == *transact_fenced* ]]
}

@test "on an isolated node, no read of a session is older than the session's own write" {
    start_cluster 3 --enable-faults
    first=$(leader node1)
    behind=$(other_than "$first")
    ctl --node "$first" put k old
    holds "$behind" k old
    ctl --node "$behind" fault isolate
    export DISTDB_SESSION=$BATS_TEST_TMPDIR/session
    ctl --node "$first" put k new
    expect 69 ctl --node "$behind" --timeout $((300 * slowness))ms list --reverse --read session
    expect 69 ctl --node "$behind" --timeout $((300 * slowness))ms get k --at now --read session
    ctl --node "$behind" fault heal
    [[ $(ctl --node "$behind" list --reverse --read session) == *new ]]
}

@test "put_many gives each put a revision, and stores all or none" {
    start_single
    export DISTDB_NODE=node1
    ctl mode set c/ causal
    lease=$(result put '{"key":"own","value":"v","ttl_ms":600000}' .lease)
    before=$(of node1 status revision)
    expect 65 ctl call put_many '{"puts":[]}'
    expect 65 ctl call put_many '{"puts":[{"key":"a","value":"0"},{"key":"c/k","value":"0"}]}'
    [[ $output == *mode_mismatch* ]]
    # The first put would end the lease that the second one names.
    run ctl call put_many '{"puts":[{"key":"own","value":"0"},{"key":"a","value":"0","lease":"'"$lease"'"}]}'
    [[ $output == *lease_lost* ]]
    holds node1 own v
    asked='{"once":"id","puts":[{"key":"a","value":"1"},{"key":"b","value":"2"},{"key":"a","value":"3"}]}'
    [ "$(result put_many "$asked" '[.revision, .duplicate]')" = "[$((before + 3)),null]" ]
    [ "$(result put_many "$asked" '[.revision, .duplicate]')" = "[$((before + 3)),true]" ]
    [ "$(result scan '{"end":"c"}' "[.items[] | [.value, .create_revision - $before, .version]]")" = '[["3",1,2],["2",2,1]]' ]
    [ "$(result get "{\"key\":\"a\",\"revision\":$((before + 2))}" .value)" = 1 ]
}

@test "every member shows the client URLs of all, until a member is removed" {
    start_cluster 3
    export DISTDB_NODE=node1
    ctl --node node3 call member_urls '{"urls":["http://127.0.0.1:23793"]}'
    expect 65 ctl call member_urls '{"urls":["127.0.0.1:2379"]}'
    ctl put synced yes
    [ "$(result members '{}' '[.members[].client_urls]')" = '[null,null,["http://127.0.0.1:23793"]]' ]
    ctl member remove node3
    [ "$(result members '{}' '[.members[].client_urls]')" = '[null,null]' ]
}

@test "a value of 1.5 MiB passes followers, watches, a backup and a restart" {
    start_cluster 2
    export DISTDB_NODE=node2
    head -c 1572864 /dev/urandom >long
    ctl put k <long
    ctl put k --previous -o raw <long >before
    cmp before long
    echo >>long
    expect 65 ctl put k <long
    truncate -s -1 long
    ctl watch k --from 3 --previous --count 1 -o json | jq -r .previous_b64 | base64 -d | cmp - long
    ctl backup saved
    start_node new --restore saved
    kill_node new
    start_node new
    ctl --node new get k -o raw | cmp - long
}

@test "after a restore, revisions of the old cluster are compacted, and earlier ones are kept" {
    start_single
    printf 'put k %s\n' one two | ctl batch
    ctl backup saved
    printf 'put k %s\n' lost lost | ctl batch
    kill_node node1
    start_node new --restore saved
    export DISTDB_NODE=new
    ctl put k three
    for asked in 'watch {"key":"k","from":6}' 'get {"key":"k","revision":4}'; do
        [ "$(ctl call "${asked%% *}" "${asked#* }" | jq -r .error.code)" = compacted ]
    done
    [ "$(ctl watch k --from 2 --count 3 -o json | jq -r .value | xargs)" = 'one two three' ]
}

@test "the commands take ranges, sort, nest, and keep values and leases" {
    start_single
    ctl lease grant 1h --id 1a
    printf 'put %s\n' 'c 1 --lease 1a' 'a 2' 'b 3' 'c 4 --keep-lease' 'a --keep-value --lease 1a' | ctl batch
    [ "$(ctl list --sort-by mod --reverse --limit 2 -o json | jq -r '.value + .lease[-2:]' | xargs)" = '21a 41a' ]
    expect 1 ctl put missing --keep-value
    expect 3 ctl put a 5 --keep-lease --if-value 9
    [ "$(ctl watch --start b --end c --initial --count 1)" = $'put\tb\t3' ]
    [ "$(ctl watch --start b --from 3 --count 2 | xargs)" = 'put b 3 put c 4' ]
    [ "$(ctl txn 'delete --end b --previous; if exists a then get a; list --start c end' | xargs)" = \
        'delete 1 a 2 if true get list c 4' ]
    expect 2 ctl delete --start ''
    head -c 1500000 /dev/zero | tr '\0' v >long
    ctl put b <long
    ctl put c <long
    [ "$(ctl delete --start b --previous | cut -c 1-3 | xargs)" = 'b v c v' ]
    expect 1 ctl delete --end z
    expect 65 ctl txn 'if absent a then delete --start a --end end'
    # With --once, an answer has 64 KiB: a value that is left out must not look like a missing key.
    ctl put m <long
    expect 65 ctl txn --once t 'get m; touch m'
    expect 65 ctl put m short --keep-lease --previous --once p -o json
    [[ $stderr == *'"applied":"yes"'* ]]
}

@test "access rules hold for ranges, for nested transactions and for client URLs" {
    setpriv --reuid nobody true 2>/dev/null || skip "only root can act as other users"
    chmod a+x "$BATS_RUN_TMPDIR"
    start_node node1 --bootstrap --socket-mode 0666
    wait_for node1 leader
    printf 'put %s v\n' app/k secret | ctl batch
    ctl access allow nobody read,write app/ --yes
    ask() {
        printf '%s\n' "$@" | setpriv --reuid nobody socat -t "$WAIT_SECONDS_MAX" - "UNIX-CONNECT:$(socket node1)" |
            jq -c '.error.code // .result.count // .ok' | xargs
    }
    urls='{"op":"member_urls","urls":["http://127.0.0.1:2379"]}'
    [ "$(ask '{"op":"scan","start":"a"}' '{"op":"delete_range","start":"app/"}' "$urls" \
        '{"op":"transact","else":[{"op":"transact","then":[{"op":"scan","key":"secret"}]}]}' \
        '{"op":"transact","if":[{"start":"a","target":"mod","is":">","to":0}]}' \
        '{"op":"delete_range","start":"app/a","end":"app0"}')" = '1 denied denied denied denied true' ]
    ctl access allow nobody write distdb/client-urls
    [ "$(ask "$urls")" = true ]
    [ "$(ctl members | cut -f 6 | xargs)" = 'client_urls http://127.0.0.1:2379' ]
}
