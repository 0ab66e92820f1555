#!/usr/bin/env bats
# Runs a member with a real limit of 256 MiB for longer than clients are remembered. That takes six
# minutes, so only `make bench-small` runs it.

load ../bats/common
load ../bats/machine

mode=raft
seconds=${LOOP_SECONDS:-360}
export BATS_TEST_TIMEOUT=$((seconds + 240))

prepare() {
    can_mount
    export DISTDB_NODE=node1
}

teardown() {
    stop_nodes
    [ ! -d "${group:-}" ] || rmdir "$group"
}

@test "two shell loops of put run beside a lock, with no refusal and no kill" {
    limit_really 256
    start_single
    bin=$real
    [ "$(of node1 status raft.quota_bytes)" = $((64 << 20)) ]
    cat >loops <<'END'
loop() {
    while ((SECONDS < $2)); do "$ctl" put "$1" v || exit; done
}
loop a "$1" & first=$!
loop b "$1" & second=$!
while ((SECONDS < $1)); do
    "$ctl" lock other -- sleep 1 && "$ctl" health >health || exit
done
wait $first && wait $second
END
    # Each put has the default timeout, as in a user's script.
    ctl=$bin/distdbctl ctl lock job -- env -u DISTDB_TIMEOUT bash loops "$seconds"
    echo "# $(of node1 status revision) revisions; $(of node1 status usage | jq -c .)" >&3
    [ "$(ctl metrics | awk '/^distdb_request_failures_total.*(overloaded|quota)/ { n += $2 } END { print n + 0 }')" = 0 ]
    [ "$(of node1 status incarnation)" = 1 ]
}
