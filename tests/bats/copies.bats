#!/usr/bin/env bats
# Copies of data directories, and clients or nodes that remember a former cluster.

load common

mode=raft

# Ends node1, and keeps what it has stored.
copy_node1() {
    kill_node node1
    cp -a data-node1 copy
    start_node node1
}

@test "after a restore whoever has seen more is refused at once" {
    start_single
    ctl put key old
    copy_node1
    ctl --session session put key new
    ctl watch key --from 3 --count 1 --cursor cursor
    kill_node node1
    rm -r data-node1
    mv copy data-node1
    start_node node1 --moved
    expect 65 ctl --session session get key
    [[ $stderr == *'revision 3'*'older copy'*'new session'* ]]
    expect 65 ctl watch key --cursor cursor
    [[ $stderr == *'revision 3'*'older copy'*'remove cursor'* ]]
    [ "$(ctl get key)" = old ]
}

@test "a session of another cluster is refused at once" {
    for mode in causal raft; do
        start_node "$mode" --bootstrap
        ctl --node "$mode" --session "session-$mode" put key value
    done
    expect 65 ctl --node raft --session session-causal get key
    [[ $stderr == *session-causal*cluster* ]]
    expect 65 ctl --node causal --session session-raft put key value
    expect 65 ctl --node causal --session session-raft batch <<<'get key'
    expect 0 ctl --node causal --session session-causal get key
}

@test "two nodes that go on from one data directory are told apart by the first peer" {
    start_cluster 2
    copy_node1
    ctl --node node1 put key value # So both are connected.
    rm copy/LOCK                   # Where the whole machine was copied, it does not tell.
    helpers+=("${pids[node1]}")
    data_dir=copy DISTDB_RUNTIME_DIR=$dir/other spawn_node node1
    eventually grep -q 'is its data directory a copy' node1.log
    eventually grep -q 'is its data directory a copy' node2.log
}

@test "a backup that is put back into its own directory is a copy as well" {
    start_single
    kill_node node1
    cp -a data-node1 backup
    rm -r data-node1/*
    cp -a backup/. data-node1
    expect 78 "$bin/distdbd" --node node1 --data-dir data-node1 --listen 127.0.0.1:0
    [[ $stderr == *copy*--moved* ]]
}

@test "a watch that runs ends where an older copy takes the cluster's place" {
    start_single
    ctl put key 0
    copy_node1
    for i in 1 2 3; do ctl put key "$i"; done
    background ctl --timeout $((20 * slowness))s watch key --from 5 2>err
    eventually eval 'ctl put key new && ctl status -o json | jq -e ".revision >= 7"'
    kill_node node1
    rm -r data-node1
    mv copy data-node1
    start_node node1 --moved
    status=0
    wait "$helper" || status=$?
    [ "$status" = 65 ]
    grep -q 'older copy' err
}

@test "a node whose files are deleted refuses writes, and a backup saves its memory" {
    mode=raft start_single
    ctl --node node1 put k kept
    rm -r data-node1
    eventually refute ctl --node node1 health
    expect_answer 69 ctl --node node1 put k lost --timeout $((300 * slowness))ms
    [[ $stderr == *'deleted or replaced'* ]]
    [[ $(ctl --node node1 call transact '{"then":[{"op":"scan","key":"k"}]}') == *kept* ]]
    ctl --node node1 backup saved
    mode=raft start_node new --restore saved
    eventually holds new k kept
}

@test "a node whose log is truncated refuses writes" {
    mode=raft start_single
    ctl --node node1 put k kept
    truncate --size 0 data-node1/wal-*
    eventually refute ctl --node node1 health
    expect_answer 69 ctl --node node1 put k lost --timeout $((300 * slowness))ms
    [ "$(ctl --node node1 get k --read stale)" = kept ]
}

# Talks to node $1 on stdin and stdout, and truncates its log between two requests.
change_after_truncation() {
    echo '{"op":"put","key":"k","value":"kept"}'
    read -r _
    for file in "data-$1"/wal-*; do : >"$file"; done
    echo '{"op":"member_seats","seats":5}'
    head -n 1 >answer
}

@test "a change of the members that finds the log truncated is not confirmed" {
    mkfifo replies
    # A node that has noticed the loss by itself refuses the change before it begins.
    for name in node{1..30}; do
        start_node "$name" --bootstrap
        # shellcheck disable=SC2094 # It is a pipe.
        change_after_truncation "$name" <replies | say "$name" >replies
        cat answer
        grep -q 'deleted or replaced' answer
        grep -q '"applied":"no"' answer || break
        kill_node "$name"
    done
    grep -q '"applied":"unknown"' answer
}

@test "a segment that is overwritten with an older copy is noticed" {
    mode=raft start_single --segment-size 64K
    ctl put k old
    cp data-node1/wal-0000000000000001 older
    ctl put k kept
    # A copy that lacks only writes since the last check can be missed.
    eventually eval 'dd if=older of=data-node1/wal-0000000000000001 conv=notrunc && ! ctl health'
    eventually grep -q 'wal-0000000000000001 was truncated, deleted or replaced' node1.log
    [ "$(ctl get k --read stale)" = kept ]
}

@test "a truncated file is noticed although it is not being written" {
    for file in wal-0000000000000001 node key; do
        name=n-${file:0:3}
        mode=raft start_node "$name" --bootstrap --segment-size 64K
        for i in 1 2 3; do ctl --node "$name" put "k$i" "$(printf %040000d 0)"; done
        ctl --node "$name" health
        truncate --size 0 "data-$name/$file"
        eventually grep -q "$file was truncated, deleted or replaced" "$name.log"
        refute ctl --node "$name" health
    done
}

@test "a truncated segment is noticed although it is only reserved" {
    mode=raft start_single --segment-size 64K
    ctl --node node1 put k "$(printf %034000d 0)"
    eventually test -e data-node1/wal-0000000000000002
    truncate --size 0 data-node1/wal-0000000000000002
    eventually grep -q 'wal-0000000000000002 was truncated' node1.log
    refute ctl --node node1 health
}

@test "a voter without its log no longer counts for a majority" {
    mode=raft
    start_cluster 2
    ctl --node node1 put k kept
    eventually holds node2 k kept
    rm data-node2/wal-*
    eventually grep -q 'deleted or replaced' node2.log
    refute ctl --node node1 put k lost --timeout $((1 * slowness))s
    ctl --node node2 backup --read stale saved
    [ "$(ctl --node node2 get k --read stale)" = kept ]
}

# Deletes the files of a node, and waits until it has noticed.
lose_files() {
    rm -r "data-$1"
    eventually grep -q 'deleted or replaced' "$1.log"
}

@test "every report of a node that has lost its files says so" {
    mode=raft start_single
    wait_for node1 synced
    lose_files node1
    expect 7 ctl status -o json
    jq -e '.ready == false and (.reason | contains("deleted or replaced"))' <<<"$output"
    expect 7 ctl members
    expect 7 ctl explain
    expect 69 ctl wait synced
    ctl top -d 100ms | grep '^! lost files: on node1'
    ctl metrics | grep -x 'distdb_ready 0'
}

@test "a node that has lost its files refuses at once what its memory can't answer" {
    mode=raft
    start_cluster 3
    ctl --node node3 put k kept
    eventually holds node3 k kept
    lose_files node3
    for command in 'put k lost' 'get k' 'lock name -- true' 'backup saved' 'watch k'; do
        # shellcheck disable=SC2086  # A command is several words.
        expect 69 timeout "$WAIT_SECONDS_MAX" "$bin/distdbctl" --node node3 --timeout $((60 * slowness))s $command
        [[ $stderr == *'deleted or replaced'*'--read stale'* ]]
    done
    ctl --node node3 backup --read stale saved
    [ "$(ctl --node node3 get k --read stale)" = kept ]
    ctl --node node3,node1 lock name -- true
    expect 7 ctl --node node3 status -o json
    jq -e 'all(.peers[]; .reason == "this node has lost its files")' <<<"$output"
}

@test "a backup of the only member does not wait for its lost files" {
    mode=raft start_single
    ctl put k kept
    lose_files node1
    timeout "$WAIT_SECONDS_MAX" "$bin/distdbctl" --timeout $((60 * slowness))s backup saved
}

@test "a watch leaves a node that has lost its files, or fails if it has no other" {
    for mode in broadcast causal raft; do
        start_node "$mode-1" --bootstrap
        start_node "$mode-2" --join "$(invite "$mode-1")"
        start_node "$mode-3" --join "$(invite "$mode-1")"
        wait_for "$mode-3" members=3
        [ "$mode" = broadcast ] || eventually has_voters "$mode-1" 3
        ctl --node "$mode-1" put k before
        background ctl --node "$mode-3,$mode-1" watch k --initial >"$mode.moved"
        background ctl --node "$mode-3" watch k --initial >"$mode.alone" 2>why
        eventually grep -q before "$mode.moved"
        eventually grep -q before "$mode.alone"
        lose_files "$mode-3"
        eventually grep -q 'deleted or replaced' why
        status=0
        wait "$helper" || status=$?
        [ "$status" = 69 ]
        ctl --node "$mode-1" put k after
        eventually grep -q after "$mode.moved"
    done
}
