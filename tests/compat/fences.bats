#!/usr/bin/env bats
# Fenced writes in a cluster that the release in DISTDB_RELEASED_BIN has created, before and across
# `upgrade finalize`.

load ../bats/common

mode=raft
released=$DISTDB_RELEASED_BIN

setup_node() {
    bin=$released start_single
    export DISTDB_NODE=node1 PATH=$bin:$PATH
}

upgrade_node() {
    kill_node node1
    start_node node1
    wait_for node1 leader
}

# late JOB COMMAND...: runs COMMAND as if the job whose variables are in the file JOB had started it.
late() {
    env "$(<"$1")" "${@:2}"
}

save_fences() {
    "${@:2}" sh -c "env | grep ^DISTDB_FENCES= >$1"
}

# Each write in raft mode of the saved jobs is refused, and other modes are not.
nothing_late_is_written() {
    local job write
    for job in old new item; do
        for write in 'put k late' 'put k late --once id' 'incr n' 'delete --prefix app/' \
            'delete --start a --end b' 'queue push jobs late'; do
            # shellcheck disable=SC2086
            expect 6 late $job distdbctl $write
        done
        expect 6 late $job distdbctl txn 'put k late'
        expect 6 late $job distdbctl batch <<<$'put k late\nincr n'
        expect 0 late $job distdbctl put causal/k v
    done
    expect 6 late new "$released/distdbctl" incr n
    lacks node1 k
    lacks node1 n
}

@test "a former holder of either version writes nothing, at each stage of the upgrade" {
    setup_node
    ctl mode set causal/ causal
    ctl queue push jobs item
    save_fences old "$released/distdbctl" lock l --
    save_fences new ctl lock l --
    save_fences item ctl queue take jobs --
    ctl lock l -- true
    nothing_late_is_written
    upgrade_node
    nothing_late_is_written
    run ! ctl call incr '{"key":"n","fences":{"token":1}}'
    jq -e '.error | .code == "version" and .applied == "no"' <<<"$output"
    ctl upgrade finalize
    nothing_late_is_written
}

@test "before finalizing, a batch checks its lock again after it has waited" {
    setup_node
    upgrade_node
    printf '%s\n' 'incr n' 'wait key go' 'incr n' >lines
    background ctl lock l -- sh -c 'env | grep ^DISTDB_FENCES= >holder; tail -f /dev/null'
    eventually test -s holder
    background late holder distdbctl batch --file lines
    eventually holds node1 n 1
    ctl lease revoke "$(ctl leader l -o json | jq -r .lease)"
    ctl lock l -- distdbctl put go 1
    refute wait "$helper"
    holds node1 n 1
}

@test "before finalizing, a transaction under a lock has the answer that it has outside" {
    setup_node
    for side in a b; do
        seq -f "put $side/%g v" 3 | ctl batch >/dev/null
        printf '{"then":[%s,%s,%s,%s,%s]}' \
            "{\"op\":\"put\",\"key\":\"$side/1\",\"value\":\"w\",\"previous\":true}" \
            "{\"op\":\"list\",\"prefix\":\"$side/\",\"limit\":2}" "{\"op\":\"get\",\"key\":\"$side/0\"}" \
            "{\"op\":\"incr\",\"key\":\"$side/n\"}" "{\"op\":\"delete\",\"key\":\"$side/2\"}" >$side
    done
    ctl -o json txn --file a >outside
    ctl lock l -- distdbctl -o json txn --file b >inside
    sed -Ei 's|"[ab]/|"|g; s/(revision":)[0-9]+/\1/g' outside inside
    grep -q '"next":"3"' outside
    diff outside inside
}

@test "a write that is repeated after finalizing is applied once" {
    setup_node
    upgrade_node
    token=$(ctl lock explicit -- printenv DISTDB_TOKEN)
    tag='"request":{"client":"0123456789abcdef0123456789abcdef","seq":1}'
    attempt() {
        ctl lock l -- distdbctl incr once --once a
        ctl lock l -- distdbctl call incr "{\"key\":\"tagged\",$tag}" | jq .result.value
        ctl txn --once b --fence "$token" 'incr explicit' | cut -f 2
    }
    [ "$(attempt | xargs)" = '1 1 1' ]
    ctl upgrade finalize
    ctl lock explicit -- true
    [ "$(attempt | xargs)" = '1 1 1' ]
    [ "$(ctl list '' | cut -f 2 | xargs)" = '1 1 1' ]
}
