#!/usr/bin/env bats
# A file system or a log that blocks every write, and a node that must go on answering.

load common

mode=raft

teardown() {
    [ -z "${is_mounted:-}" ] || fsfreeze --unfreeze "$dir/disk" 2>/dev/null || true
    stop_nodes
    [ -z "${is_mounted:-}" ] || umount "$dir/disk"
}

# Only its own file system may be frozen.
mount_disk() {
    mkdir disk
    truncate --size 1G image
    { mkfs.ext4 -q image && mount -o loop image disk; } 2>/dev/null || skip 'mounting takes root'
    is_mounted=true
}

# The log waits in a pipe, whose other end is descriptor 5.
start_with_unread_log() {
    mkfifo pipe
    exec 5<>pipe
    background "$bin/distdbd" --node node1 --listen 127.0.0.1:0 --data-dir data --bootstrap \
        --log-level debug 2>pipe
    eventually answers node1
}

@test "a leader whose file system hangs answers when its log needs a new segment" {
    mount_disk
    mkdir disk/data && ln -s disk/data data-node1
    touch disk/log && ln -s disk/log node1.log
    start_cluster 3 --election-timeout 10s --segment-size 64K
    eventually has_voters node1 3
    value=$(head -c 200000 /dev/zero | tr '\0' v)
    fsfreeze --freeze disk
    for n in 1 2 3 4 5; do printf %s "$value" | ctl --node node1 put "key$n"; done
    ctl --node node1 put old/key 1
    # The audit log has a line for this.
    ctl --node node1 delete --prefix old/
    [ "$(ctl --node node1 get key5 --read stale)" = "$value" ]
    fsfreeze --unfreeze disk
    eventually grep -q 'change requested.*delete' node1.log
    # Only if node1 has stored all earlier entries is there a majority for this one.
    ctl --node node1 member transfer node2
    kill_node node3
    ctl --node node2 put last 1
    kill_node node2
    kill_node node1
    start_node node1
    for n in 1 2 3 4 5; do [ "$(ctl --node node1 get "key$n" --read stale)" = "$value" ]; done
}

@test "a node whose log is not read goes on, and says how many lines it has dropped" {
    start_with_unread_log
    # Each put is logged with its key.
    printf "put %0250d v\n" {1..5000} | ctl batch >/dev/null
    ctl get "$(printf %0250d 5000)"
    timeout "$WAIT_SECONDS_MAX" grep -qE 'dropped log lines.* lines=[1-9]' <&5
}

@test "a node whose log is not read stops on SIGTERM" {
    start_with_unread_log
    printf "put %0250d v\n" {1..500} | ctl batch >/dev/null
    kill -TERM "$helper"
    wait "$helper"
}

@test "a data directory that is replaced by a file counts as lost" {
    start_single
    ctl put k v
    rm -r data-node1
    touch data-node1
    eventually grep -q 'refuses writes' node1.log
    expect 7 ctl health
    refute ctl --timeout $((1 * slowness))s put k w
}
