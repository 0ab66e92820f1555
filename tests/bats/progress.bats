#!/usr/bin/env bats
# Members that are connected, but catching up or stalled: what probes, guards, locks and watches say.

load common

mode=raft

# No election disturbs these tests on a busy machine.
CALM=(--enable-faults --election-timeout 10s)

# says NODE PATTERN COMMAND...: whether its output has a line like this, whatever its exit code.
says() {
    ctl --node "$1" "${@:3}" >said 2>&1 || true
    grep -qE "$2" said
}

put_megabytes() {
    head -c 1000000 /dev/zero | tr '\0' v >value
    for ((n = 0; n < $1; n++)); do ctl --node node1 put "long/$n" <value; done
}

# Hangs a follower's disk. The leader then sends it 8 MiB, and nothing after that.
stall() {
    ctl --node "$1" fault disk 60s
    put_megabytes 10
}

@test "a restarted voter is neither ready nor healthy until it has caught up" {
    start_cluster 3 "${CALM[@]}"
    kill_node node3
    ctl --node node1 put short 1
    put_megabytes 4
    ctl --node node1 fault rate node3 30K
    start_node node3 "${CALM[@]}"
    eventually says node3 '^node3 is catching up' ready
    for node in node1 node2 node3; do
        eventually says $node 'node3 is catching up' health
        expect 7 ctl --node $node health
        says $node '^distdb_member_behind.member="node3",state="catching_up". 1' metrics
    done
    expect 7 ctl --node node3 explain
    refute ctl --node node3 wait synced --timeout $((300 * slowness))ms
    refute ctl --node node2 wait members=3 --timeout $((300 * slowness))ms
    says node1 'node3 is catching up; writes would stop' member remove node2 --dry-run
    says node1 'node3 is catching up' member transfer node3 --timeout $((2 * slowness))s
    kill_node node2
    eventually says node1 "^writes don't work.*until a voter has caught up" explain --for write
    ctl --node node1 fault heal
    wait_for node3 synced
    ctl --node node3 get long/3 --read stale -o raw | cmp - value
}

@test "a voter is not removed if the others need a disk that has hung in an idle cluster" {
    start_cluster 3 "${CALM[@]}"
    says node1 'writes go on' member remove node3 --dry-run
    ctl --node node2 fault disk 60s
    says node1 'node2 .*; writes would stop' member remove node3 --dry-run
    expect 69 ctl --node node1 member remove node3
    ctl --node node1 put a 1
    ctl --node node1 member remove node2
    ctl --node node1 put a 2
}

@test "a stalled voter is replaced, but not by an observer whose disk hangs" {
    start_cluster 3 --enable-faults --election-timeout $((2 * slowness))s --seat-after $((2 * slowness))s
    for node in node4 node5; do
        start_node $node --join "$(invite node1)" --enable-faults --election-timeout $((2 * slowness))s
    done
    wait_for node1 members=5
    ctl --node node3 fault disk 60s
    ctl --node node4 fault disk 60s
    ctl --node node1 put a 1
    eventually says node1 '^node3.*observer' members
    says node1 '^node5.*follower' members
    says node1 '^node4.*observer' members
}

@test "a leader with a hung disk and one link hands over" {
    start_cluster 3 --enable-faults --election-timeout $((2 * slowness))s
    ctl --node node1 fault partition node3
    ctl --node node1 fault disk 60s
    ctl --node node2 put a 1
    ctl --node node3 put a 2
}

@test "a leader with a hung disk goes on serving reads if no other majority exists" {
    start_cluster 3 "${CALM[@]}"
    ctl --node node1 put a 1
    kill_node node3
    ctl --node node1 fault disk 60s
    refute ctl --node node2 put b 1 --timeout $((1 * slowness))s
    eventually says node2 "^writes don't work.*no majority that can store" explain --for write
    holds node2 a 1
    [ "$(leader node2)" = node1 ]
}

@test "all members report the leader's quota, and only that" {
    start_single "${CALM[@]}" --quota 1M
    start_node node2 --join "$(invite node1)" "${CALM[@]}"
    eventually has_voters node1 2
    head -c 100000 /dev/zero >value
    while ctl --node node2 put "key$((++count))" <value; do :; done
    ctl --node node2 put small 1
    eventually says node2 "don't work.*quota of node1, the leader" explain
    for node in node1 node2; do
        expect 7 ctl --node $node health
        expect 7 ctl --node $node explain --for write
        expect 0 ctl --node $node explain --for read
    done
    ctl --node node1 member transfer node2
    put_megabytes 1
    eventually ctl --node node1 health
    expect 0 ctl --node node1 explain
}

@test "a waiter on a stalled node gets its lock, and the next one after it" {
    start_cluster 3 "${CALM[@]}"
    background ctl --node node1 lock job --ttl 60s -- sh -c 'touch held; exec tail -f /dev/null'
    holder=$helper
    eventually test -e held
    background ctl --node node3 lock job --ttl 60s -- sh -c 'echo stalled >>order'
    eventually says node1 '^distdb_lock_claims 2' metrics
    background ctl --node node2 lock job --ttl 60s -- sh -c 'echo sound >>order'
    stall node3
    eventually says node3 '"ready":false' call status
    expect 9 ctl --node node3 lock job -w $((2 * slowness))s -E 9 -- true
    kill -TERM -- "-$holder"
    eventually grep -qs sound order
    [ "$(<order)" = $'stalled\nsound' ]
    eventually grep -q 'WARN.*stalled' node3.log
}

# Starts a cluster in which the user nobody may write.
start_with_user() {
    setpriv --reuid nobody true 2>/dev/null || skip "only root can act as other users"
    chmod a+x "$BATS_RUN_TMPDIR"
    cp "$bin/distdbctl" .
    DISTDB_SOCKET_MODE=0666 start_cluster 3 "${CALM[@]}"
    ctl --node node3 access allow --yes nobody read,write app/
    ctl --node node3 access allow nobody admin
    ctl --node node3 access allow daemon read app/
    as_nobody put app/a 1
}

as_nobody() {
    setpriv --reuid nobody ./distdbctl --node node3 "$@"
}

refuses_nobody() {
    as_nobody call put '{"key":"app/a","value":"2"}' >answer || true
    jq -e '.error | .code == "not_ready" and .applied == "no"' answer
    holds node1 app/a 1
}

@test "a node that lags serves users until the rules change, and tells waiters of their locks" {
    start_with_user
    lease=$(ctl --node node1 call lease_grant '{"ttl_ms":600000}' | scalar lease)
    ctl --node node1 call lock "{\"name\":\"job\",\"lease\":\"$lease\"}"
    background ctl --node node3 lock job --ttl 60s -- touch ran
    eventually says node3 '^distdb_lock_claims 2' metrics
    ctl --node node1 fault rate node3 50K
    put_megabytes 6
    eventually says node3 'node3 is catching up' health
    as_nobody put app/a 1
    own=$(as_nobody call lease_grant '{"ttl_ms":600000}' | scalar lease)
    ctl --node node1 access remove nobody
    refuses_nobody
    as_nobody call lease_keep_alive "{\"lease\":\"$own\"}" | is_ok
    expect 69 as_nobody call member_seats '{"seats":5}'
    ctl --node node1 lease revoke "$lease"
    eventually test -e ran
    expect 0 ctl --node node3 ready
}

@test "a stalled node refuses the writes of users, whose permissions it does not know" {
    start_with_user
    stall node3
    eventually says node3 'only root' explain
    refuses_nobody
    ctl --node node3 put app/a 3
}

@test "watches on a stalled node do not claim to be current" {
    start_cluster 3 "${CALM[@]}"
    ctl --node node3 put k 1
    background ctl --node node3 watch k --initial --require-quorum >seen
    eventually test -s seen
    says node3 '"fresh":true' call progress
    stall node3
    eventually says node3 '"fresh":false' call progress
    refute wait "$helper"
    eventually says node3 '"ready":false.*"progress":"stalled"' call status
    eventually says node2 'peer node3 +stalled' explain
    says node1 '^node3 .*stalled' top -d 100ms
}
