#!/usr/bin/env bats
# The store's operations on queues: what they cost, and the upgrade that brings them.

load common
load locks
load jobs
load traffic

start_nodes() {
    export DISTDB_NODE=node1
}

# Starts the only voter of a cluster that release 0.8.0 has recorded.
start_at_version_6() {
    tar --extract --gzip --no-same-owner --file "$root/tests/compat/releases/8f3de1c0/data.tar.gz" ./data-restored
    export DISTDB_NODE=restored
    start_node restored --moved
    wait_for restored leader
    for observer in old-observer new-observer; do ctl member remove $observer --force; done
    [ "$(of restored status raft.cluster_version)" = 6 ]
}

# costs ENTRIES COMMAND...: whether the command adds at most so many entries to the log. The leader
# may add one of its own meanwhile, so call this with `eventually`.
costs() {
    local before
    before=$(of node1 status last_index)
    "${@:2}" >/dev/null || return
    [ $(($(of node1 status last_index) - before)) -le "$1" ]
}

finds_nothing() {
    expect 1 ctl --node "$1" queue take empty -n -- true
}

@test "a push is one request and one entry, and an item two entries" {
    start_single
    start_relay node1
    eventually costs 1 ctl queue push jobs a
    ctl --socket relay.sock queue push jobs b
    eventually has_requests 1 queue_push
    has_lines sent 1
    push_and_take() { ctl queue push more a && ctl queue take more -n --ttl 1h -- true; }
    eventually costs 3 push_and_take
    [ -z "$(ctl lease list -o json)" ]
}

@test "a take that finds nothing writes no entry, also through a follower" {
    start_cluster 3
    for node in node1 node2; do eventually costs 0 finds_nothing $node; done
}

@test "a take through a follower that is behind gets the item that was just pushed" {
    start_cluster 3 --enable-faults --election-timeout 20s
    ctl fault delay node3 300ms --out
    for item in a b; do
        ctl queue push jobs $item
        [ "$(ctl --node node3 queue take jobs -n -- cat)" = $item ]
    done
}

@test "a repeated take gets the same item, although none is free any more" {
    start_cluster 3
    ctl queue push jobs a
    take='{"op":"queue_take","queue":"jobs","ttl_ms":600000,"request":{"client":"'$(printf %032d 1)'","seq":1}}'
    first=$(say node1 <<<"$take" | jq -c .result.item)
    [ "$(jq -r .value <<<"$first")" = a ]
    [ "$(say node2 <<<"$take" | jq -c .result.item)" = "$first" ]
    [ "$(ctl get queue/jobs/tries/000000000001)" = 1 ]
}

@test "a take that times out at a frozen node costs its item no try" {
    start_single
    ctl queue push jobs a
    kill -STOP "${pids[node1]}"
    # With a timeout of the user's, the worker would give up.
    background env -u DISTDB_TIMEOUT "$bin/distdbctl" queue take jobs --tries 1 --ttl 1h -- tee item 2>said
    eventually grep -q 'waiting to resume' said
    kill -CONT "${pids[node1]}"
    eventually grep -qsx a item
}

@test "a batch pushes items in order, but not with --once" {
    start_single
    expect 0 ctl batch <<<$'queue push jobs a\nqueue push jobs "b c"\nget queue/jobs/last'
    [ "$output" = $'ok\t000000000001\nok\t000000000002\nok\t2' ]
    expect 2 ctl batch <<<'queue push jobs d --once id'
    expect 2 ctl batch <<<'queue push jobs'
    [ "$(ctl queue list jobs | cut -f 4)" = $'a\nb c' ]
}

@test "a take in a batch sees the push before it, and not the one after it" {
    start_single
    take='{"op":"queue_take","queue":"jobs","ttl_ms":600000}'
    expect 0 ctl batch <<<"$(printf '%s\n' 'queue push jobs a' "$take" "$take" 'queue push jobs b')"
    [ "$(grep '^{' <<<"$output" | jq -r .result.item.value | xargs)" = 'a null' ]
}

@test "batch and import of 10,000 keys take fewer than 1,000 entries, also under a lock" {
    start_cluster 3
    seq -f 'put plain/%g v' 10000 >plain
    seq -f 'put absent/%g v --if-absent' 2000 >absent
    costs 999 ctl batch --file plain
    costs 199 ctl --node node2 batch --file absent
    costs 999 ctl lock l --ttl 1h -- "$bin/distdbctl" batch --file plain
    ctl export plain/ >exported
    ctl delete --prefix plain/
    costs 999 ctl import <exported
    [ "$(ctl list plain/ --count)" = 10000 ]
}

@test "each conditional put of a batch has its own outcome and revision" {
    start_single
    expect 3 ctl batch <<<"$(printf 'put %s --if-absent\n' 'a 1' 'a 2' 'b 3')"
    [ "$(cut -f 1,2 <<<"$output" | xargs)" = 'ok 2 error condition_failed ok 3' ]
    holds node1 a 1
}

@test "a running worker goes on across upgrade finalize, and --once is remembered" {
    start_at_version_6
    start_relay restored
    : >'done'
    job --socket relay.sock queue take work --loop -- sh -c 'cat >>done; echo >>done'
    ctl queue push work a --once first
    ctl queue push work b
    eventually has_lines 'done' 2
    [ -z "$(requests queue_finish)" ]

    ctl upgrade finalize
    ctl queue push work a --once first
    # The worker may take one more item with a ticket, if it was looking for one during the upgrade.
    for item in c d; do ctl queue push work $item; done
    eventually has_lines 'done' 4
    eventually has_requests 1 queue_finish
    [ "$(xargs <'done')" = 'a b c d' ]
}

@test "at version 6, an item is delayed, returned and moved as it is later" {
    start_at_version_6
    for _ in 6 7; do
        ctl queue push work a
        expect 9 ctl queue take work --retry-after 1h -- sh -c 'exit 9'
        ctl queue push work b
        rm -f started
        job queue take work -- sh -c 'touch started; read -r _ <never'
        eventually test -e started
        kill "$helper"
        end_of "$helper"
        expect 9 ctl queue take work --tries 1 -- sh -c 'exit $((8 + DISTDB_TRY))'
        [ "$(ctl queue list work | cut -f 2- | xargs)" = 'delayed 1 a' ]
        [ "$(ctl queue list work.failed | cut -f 2- | xargs)" = 'waiting 0 b' ]
        for queue in work work.failed; do ctl delete --prefix queue/$queue/; done
        ctl upgrade finalize
    done
}
