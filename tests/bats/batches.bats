#!/usr/bin/env bats
# Puts that arrive together share a log entry, and nothing else.

load common

mode=raft

prepare() {
    export DISTDB_NODE=node1
}

# puts FIRST LAST: one request for each number, from a client of its own.
puts() {
    seq "$1" "$2" | jq -c '{id: ., op: "put", key: "k/\(.)", value: "v\(.)",
        request: {client: "\(. + 1e9)0000000000000000000000", seq: 1}}'
}

# send NODE: sends stdin at once, and prints the answers in the order of their ids.
send() {
    cat >requests
    socat -t "$WAIT_SECONDS_MAX" -b 1000000 - "UNIX-CONNECT:$(socket "$1")" <requests | jq -sc 'sort_by(.id)[]'
}

entries() {
    of node1 status last_index
}

@test "each put of a batch has its own revision, at the leader and through a follower" {
    start_cluster 3
    for node in node1 node2; do
        before=$(entries)
        revision=$(of node1 status revision)
        puts "${node#node}001" "${node#node}300" | send $node >answers
        jq .result.revision answers | diff - <(seq $((revision + 1)) $((revision + 300)))
        [ $(($(entries) - before)) -lt 200 ]
    done
    eventually have_one_state node1 node2 node3
}

@test "a retry is executed once: in its own batch, in another, alone, and after a snapshot" {
    start_single --snapshot-every 50
    { puts 1 100 && puts 99 99 | jq -c '.id = 101'; } | send node1 >first
    [ "$(jq -s '[.[].result.revision] | unique | length' first)" = 100 ]
    eventually compgen -G 'data-node1/snapshot-*'
    kill_node node1
    start_node node1
    wait_for node1 leader
    puts 51 150 | send node1 | head -n 50 | jq .result.revision | diff - <(sed -n 51,100p first | jq .result.revision)
    [ "$(puts 7 7 | send node1 | jq .result.duplicate)" = true ]
    [ "$(ctl history --prefix k/ | wc -l)" = 150 ]
}

@test "a continuous backup restores a revision in the middle of a batch" {
    start_single
    background "$bin/distdbctl" backup --follow directory
    eventually ctl backup verify directory
    revision=$(puts 101 300 | send node1 | jq 'select(.id == 200).result.revision')
    has_all() { ctl backup export directory 2>/dev/null | grep -q v300; }
    eventually has_all
    start_node copy --restore directory --at "$revision"
    wait_for copy synced
    ctl --node copy list k/ --keys | diff - <(seq -f k/%.0f 101 200)
}
