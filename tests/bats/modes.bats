#!/usr/bin/env bats
# How keys are assigned to modes, and how clients see that.

load common

mode=raft

mode_of() {
    ctl --node "$1" call put "{\"key\":\"$2\",\"value\":\"x\"}" | scalar mode
}

has_row() {
    ctl --node "$1" mode list | grep -qx "$2"$'\t'"$3"$'\t'"${4:--}"
}

@test "the mode that a cluster was founded in is that of every key" {
    start_single
    [ "$(ctl mode list)" = $'prefix\tmode\tresolver\n\traft\t-' ]
    [ "$(mode_of node1 any)" = raft ]
    [ "$(of node1 status 'modes[0].mode')" = raft ]
}

@test "a prefix gets a mode of its own, on every node, and the longest counts" {
    start_cluster 3
    expect 0 ctl --node node2 mode set cache/ broadcast
    [[ $output == *$'cache/\tbroadcast'* ]]
    expect 0 ctl --node node3 mode set cache/safe/ raft
    for node in node1 node2 node3; do
        eventually has_row $node cache/ broadcast
        eventually has_row $node cache/safe/ raft
        [ "$(mode_of $node other)" = raft ]
        [ "$(mode_of $node cache)" = raft ]
        [ "$(mode_of $node cache/x)" = broadcast ]
        [ "$(mode_of $node cache/safe/x)" = raft ]
    done
}

@test "a prefix in causal mode has a resolver, and no other has" {
    start_single
    expect 0 ctl mode set presence/ causal
    expect 0 ctl mode set hits/ causal --resolver counter
    has_row node1 presence/ causal siblings
    has_row node1 hits/ causal counter
    [ "$(of node1 status 'modes[1].resolver')" = counter ]
    expect 2 ctl mode set a/ raft --resolver lww
    expect 2 ctl mode set a/ causal --resolver best
    [[ $stderr == *siblings*lww*max*min*counter*set* ]]
    expect 65 ctl call mode_set '{"prefix":"a/","mode":"raft","resolver":"lww"}'
}

@test "the node that was told of a mode goes by it at once" {
    start_cluster 3
    for i in {1..10}; do
        for node in node1 node2 node3; do
            ctl --node $node mode set "$node-$i/" broadcast
            has_row $node "$node-$i/" broadcast
            [ "$(mode_of $node "$node-$i/x")" = broadcast ]
        done
    done
}

@test "keys in broadcast mode are written without a majority, and go to who is connected" {
    start_cluster 3
    ctl --node node1 mode set cache/ broadcast
    for node in node2 node3; do
        eventually has_row $node cache/ broadcast
    done
    ctl --node node1 put cache/a 1
    wait_for node3 key cache/a
    holds node3 cache/a 1
    kill_node node2
    kill_node node3
    expect 0 ctl --node node1 put cache/b 2
    expect 0 ctl --node node1 get cache/b
    run ctl --node node1 --timeout $((1 * slowness))s put other x
    [ "$status" = 69 ] || [ "$status" = 74 ]
}

@test "a dry run changes no mode" {
    start_single
    expect 0 ctl mode set cache/ broadcast --dry-run
    ctl -o json mode set cache/ broadcast --dry-run >reply
    [ "$(jq .changed reply)" = false ]
    [ "$(ctl mode list)" = $'prefix\tmode\tresolver\n\traft\t-' ]
    ctl -o json mode set cache/ broadcast >reply
    [ "$(jq .changed reply)" = true ]
    ctl -o json mode list | jq -e '.modes | length == 2'
}

@test "a mode that there is not is refused, and those that there are are told" {
    start_single
    expect 2 ctl mode set cache/ paxos
    [[ $stderr == *broadcast*raft* ]]
    expect 65 ctl call mode_set '{"prefix":"cache/","mode":"paxos"}'
    [[ $output == *broadcast*raft* ]]
    expect 65 ctl call mode_set '{"mode":"raft"}'
    expect 65 ctl mode set $'a\tb' raft
}

@test "modes outlive a restart of all nodes" {
    start_single
    ctl mode set cache/ broadcast
    kill_node node1
    start_node node1
    wait_for node1 leader
    eventually has_row node1 cache/ broadcast
    [ "$(mode_of node1 cache/x)" = broadcast ]
}

@test "X3: a repeated mode_set is executed once, and its tag fits no other" {
    start_single
    tag='"request":{"client":"00112233445566778899aabbccddeeff","seq":1}'
    expect 0 ctl call mode_set "{\"prefix\":\"a/\",\"mode\":\"broadcast\",$tag}"
    expect 0 ctl call mode_set "{\"prefix\":\"a/\",\"mode\":\"broadcast\",$tag}"
    expect 65 ctl call mode_set "{\"prefix\":\"b/\",\"mode\":\"broadcast\",$tag}"
    refute has_row node1 b/ broadcast
}

@test "what was, is told of the keys in raft mode, whichever modes there are" {
    start_single
    ctl put a old
    rev=$(of node1 status revision)
    ctl mode set c/ causal
    ctl put a new
    ctl put c/a x
    expect 1 ctl diff "$rev"
    [ "$output" = $'~\ta\told\tnew' ]
    expect 0 ctl list --rev "$rev"
    [ "$output" = $'a\told' ]
    expect 0 ctl delete --all
    [ "$output" = 2 ]
    [ "$(ctl list --count)" = 0 ]
}

@test "what a cut-off node was given keeps its mode: nobody else knows that it is there" {
    start_cluster 3 --enable-faults
    ctl mode set c/ causal --node node1
    ctl mode set b/ broadcast --node node1
    eventually has_row node3 b/ broadcast
    ctl --node node3 fault isolate >/dev/null
    links=$(grep -c 'peer connected name=node3' node[12].log)
    expect 0 ctl --node node3 put c/a kept
    expect 0 ctl --node node3 put b/a kept
    for prefix in c/ b/; do
        expect_answer 69 ctl --node node1 --timeout $((4 * slowness))s mode set $prefix raft
        [[ $stderr == *node3*"may hold keys"* ]]
    done
    # A link that is up for a moment would let a change begin, and outlast its timeout.
    [ "$(grep -c 'peer connected name=node3' node[12].log)" = "$links" ]
    ctl --node node3 fault heal >/dev/null
    eventually holds node1 c/a kept
    wait_for node1 members=3
    for prefix in c/ b/; do
        expect 3 ctl --node node1 mode set $prefix raft
        [[ $stderr == *"has keys"* ]]
        ctl --node node3 delete --prefix $prefix
    done
    eventually refute holds node1 c/a kept
    for prefix in c/ b/; do
        expect 0 ctl --node node1 mode set $prefix raft
        [ "$(mode_of node1 ${prefix}a)" = raft ]
    done
    [ "$(ctl --node node3 get c/a)" = x ]
}

@test "a watch of all keys goes on when some of them come to raft mode" {
    mode=causal start_single
    background ctl watch >seen 2>err
    eventually eval 'ctl put x/1 a && [ -s seen ]'
    ctl mode set locks/ raft >/dev/null
    ctl put locks/a held
    ctl put x/2 b
    eventually grep -q $'put\tlocks/a\theld' seen
    eventually grep -q $'put\tx/2\tb' seen
}
