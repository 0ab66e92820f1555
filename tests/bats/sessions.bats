#!/usr/bin/env bats
# Sessions: a script never reads older data than it has seen, at any node.

load common

mode=raft

prepare() {
    session=$dir/session
}

# Runs distdbctl in the session.
in_session() {
    DISTDB_SESSION=$session ctl "$@"
}

# The revision that the session has seen.
seen() {
    jq .revision "$session"
}

@test "X5: what was written through one node is read through any other" {
    start_cluster 3
    for i in {1..60}; do
        in_session --node node$((i % 3 + 1)) put key "value$i"
        [ "$(in_session --node node$((i * 2 % 3 + 1)) get key)" = "value$i" ]
        in_session --node node$((i * 7 % 3 + 1)) -o json list >>listed
    done
    jq -es 'map(.value) == [range(1; 61) | "value\(.)"]' listed
    [ "$(seen)" = 61 ]
}

@test "a session is served by the node that is asked, and says so" {
    start_cluster 3
    in_session --node node1 put key value
    DISTDB_SESSION=$session ctl --node node2 batch <<<'get key' | grep -qx $'ok\tvalue'
    served=$(ctl --node node2 call get '{"key":"key","read":"session"}' | jq -r .header.served)
    [ "$served" = session ]
    expect 0 ctl --node node2 get key --read session
    [ "$output" = value ]
}

@test "X5, X6: a node that is behind waits until the deadline, and serves once it is not" {
    start_cluster 3 --enable-faults
    behind=$(other_than "$(leader node1)")
    in_session --node "$(leader node1)" put key old
    in_session --node "$behind" get key
    ctl --node "$behind" fault isolate >/dev/null
    in_session --node "$(other_than "$behind")" put key new
    expect_answer 69 in_session --node "$behind" --timeout $((500 * slowness))ms -o json get key
    [ "$(jq -r .code <<<"$stderr")" = behind ]
    [ "$(jq -r .applied <<<"$stderr")" = no ]
    [ "$(ctl --node "$behind" get key --read stale)" = old ]
    [ "$(in_session --node "$behind" get key --read stale)" = old ]
    background in_session --node "$behind" get key >late
    ctl --node "$behind" fault heal >/dev/null
    wait "$helper"
    [ "$(<late)" = new ]
}

@test "C17: branches of a script that run side by side merge, and tear nothing" {
    start_cluster 3
    export DISTDB_SESSION=$session
    seq 60 |
        parallel -j 12 "$bin/distdbctl --node node{= \$_ = \$_ % 3 + 1 =} put key{} {}"
    [ "$(seen)" = 61 ]
    [ "$(wc -l <"$session")" = 1 ]
    for node in node1 node2 node3; do
        [ "$(in_session --node $node list --count)" = 60 ]
    done
    [ "$(find "$dir" -maxdepth 1 -name 'session*' | wc -l)" = 1 ]
}

@test "a batch in a session sees what its lines before have written" {
    start_cluster 3
    follower=$(other_than "$(leader node1)")
    for i in {1..200}; do
        echo "put key $i"
        echo "get key"
    done >input
    in_session --node "$follower" batch -f input | awk 'NR % 2 == 0' >values
    seq 200 | sed $'s/^/ok\t/' | cmp - values
    [ "$(seen)" = 201 ]
}

@test "a file that is no session stays as it is, and nothing is asked" {
    start_single
    echo "not a session" >"$session"
    cp "$session" before
    expect 65 in_session put key value
    [[ $stderr == *"$session"*"not a usable session file"* ]]
    cmp "$session" before
    expect 1 ctl get key
    expect 73 ctl --session "$dir/nowhere/session" put key value
    expect 1 ctl get key
    expect 65 ctl --session /dev/null put key value
    expect 0 ctl --session '' put key value
    expect 0 ctl --session "$dir/nowhere/session" status
}

@test "an empty file is a session that has seen nothing, as mktemp makes it" {
    start_single
    session=$(mktemp -p "$dir")
    expect 0 in_session put key value
    jq -e '.version == 1 and .context == "" and .revision == 2' "$session"
    [ "$(stat -c %a "$session")" = 600 ]
}

@test "a session has seen what it has imported, and what it has waited for" {
    start_cluster 3 --enable-faults
    ctl --node node1 mode set c/ causal
    is_told() { ctl --node node3 mode list | grep -q ^c/; }
    eventually is_told
    for key in k c/k; do
        ctl --node node1 put $key old
        wait_for node3 key $key
        ctl --node node3 fault isolate >/dev/null
        echo "{\"key\":\"$key\",\"value\":\"new\"}" >line
        in_session --node node1 import line --on-conflict overwrite
        expect 69 in_session --node node3 --timeout $((300 * slowness))ms get $key
        ctl --node node1 put $key-2 v
        rm "$session"
        in_session --node node1 wait key $key-2
        expect 69 in_session --node node3 --timeout $((300 * slowness))ms get $key-2
        ctl --node node3 fault heal >/dev/null
        rm "$session"
    done
}

@test "a session reads what it has written, however late a node hears of the key's mode" {
    start_cluster 3 --enable-faults
    slow=$(other_than "$(leader node1)")
    for name in node1 node2 node3; do
        [ "$name" = "$slow" ] || ctl --node "$name" fault delay "$slow" $((100 * slowness))ms >/dev/null
    done
    near=$(other_than "$slow")
    ctl --node "$near" mode set q/ causal >/dev/null
    in_session --node "$near" put q/x value
    [ "$(in_session --node "$slow" get q/x)" = value ]
    in_session --node "$near" put q/y value
    [ "$(in_session --node "$slow" list --count)" = 2 ]
    in_session --node "$near" delete q/x >/dev/null
    expect 124 in_session --node "$slow" --timeout $((1 * slowness))s wait key q/x
}
