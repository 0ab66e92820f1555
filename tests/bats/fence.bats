#!/usr/bin/env bats
# The writes of a job are fenced by its lock or its item, and otherwise behave as outside the job.

load common
load locks
load agents

start_nodes() {
    start_single
    export DISTDB_NODE=node1 PATH=$bin:$PATH
}

# Runs the lock commands in the arguments, and saves the variables of the innermost for `late`.
save_variables() {
    "$@" sh -c 'env | grep ^DISTDB_ >variables'
}

# Saves the variables of a holder of the lock l, and lets the lock pass on.
lose_lock() {
    save_variables ctl lock l --
    ctl lock l -- true
}

# Runs a command as if the saved holder had started it, and it had been delayed.
late() {
    local variables
    mapfile -t variables <variables
    env "${variables[@]}" "$@"
}

needs_members() {
    [[ ${BATS_TEST_FILENAME##*/} != relayed_* ]] || skip 'it needs members of its own'
}

# Starts a batch at a node under the lock l. It has made one write, and reads descriptor 8.
start_batch() {
    mkfifo lines
    background eval "exec distdbctl lock l -- distdbctl --node $1 batch --file lines >answers"
    exec 8<>lines
    echo 'put k first' >&8
    eventually test -s answers
}

revision() {
    ctl call status | jq .result.revision
}

@test "a request's own fences neither get lost nor replace those of its job" {
    ctl queue push jobs item
    save_variables ctl queue take jobs --
    token=$(ctl lock other -- printenv DISTDB_TOKEN)
    put="\"key\":\"k\",\"value\":\"late\""
    expect 65 ctl txn "{\"then\":[{\"op\":\"put\",$put}],\"fences\":{\"token\":1}}"
    refute late distdbctl call put "{$put,\"fences\":{\"token\":$token}}"
    expect 1 ctl get k
    ctl call put "{$put,\"fences\":{\"token\":$token}}"
}

@test "T6: a put that waits in a paused node does not overwrite the next holder's value" {
    needs_members
    for node in node2 node3; do start_node $node --join "$(invite node1)"; done
    eventually has_voters node2 3
    start_batch node3
    kill -STOP "${pids[node3]}"
    printf '%s\n' 'put k late' 'put k late --once id' >&8
    is_queued() { ss -xnpH | awk '$3 > 0' | grep -q "pid=${pids[node3]},"; }
    eventually is_queued
    ctl lease revoke "$(ctl leader l -o json | scalar lease)"
    ctl lock l -- distdbctl put k next
    kill -CONT "${pids[node3]}"
    ctl --node node3 put other v
    exec 8>&-
    end_of "$helper"
    holds node3 k next
}

@test "T6: no command of a former holder writes, and each exits with 6" {
    ctl put app/k old
    old=$(revision)
    ctl put app/k v
    ctl mode set app/causal/ causal
    lose_lock
    echo 'k=new' >new.env
    echo '{"key":"app/new","value":"v"}' >export.json
    before=$(revision)
    while read -r command; do
        echo "$command"
        VISUAL='echo new >' expect 6 late sh -c "distdbctl $command" </dev/null
    done <<END
put app/k new
put app/k new --if-value v
put app/k new --ttl 1m
put app/k new --keep-lease
put app/k new --once id
delete app/k
delete --prefix app/k
delete --prefix app/
delete --start app/a --end app/z
delete --prefix app/ --binary
delete --prefix app/ --previous
incr n
txn 'if absent app/k then else put app/k new'
txn '{"op":"transact","then":[{"op":"delete_range","prefix":"app/"}]}'
apply new.env app/
revert app/k $old
revert --prefix app/ $old
edit app/k
import export.json --on-conflict skip
queue push jobs item
call incr '{"key":"n"}'
call put_many '{"puts":[{"key":"k","value":"v"}]}'
END
    expect 6 late distdbctl batch <<<$'incr n\nput k v --once id\n{"op":"put","key":"k","value":"v"}'
    [ "$(grep -c 'has passed' <<<"$output")" = 3 ]
    [ "$(revision)" = "$before" ]
    expect 0 late distdbctl get app/k
}

@test "elect and once fence too, and a shared lock only after it has passed on" {
    for holder in 'elect e v' 'once job --force'; do
        # shellcheck disable=SC2086
        save_variables ctl $holder --
        expect 0 late distdbctl put k v
        # shellcheck disable=SC2086
        ctl $holder -- true
        expect 6 late distdbctl put k v
    done
    expect 0 ctl lock s --shared -- sh -c 'distdbctl lock s --shared -- true; distdbctl put k v'
}

@test "a lost fence has a field that a false condition lacks" {
    lose_lock
    expect 3 ctl put k v --if-exists -o json
    jq -e 'has("fenced") | not' <<<"$(jq '.error // .' <<<"$stderr")"
    expect 6 late distdbctl put k v --if-exists -o json
    jq -e '.error // . | .fenced and .applied == "no"' <<<"$stderr"
    expect 6 ctl call put '{"key":"k","value":"v","fence":1}'
    jq -e '.error.fenced and .error.code == "condition_failed"' <<<"$output"
}

@test "a lock changes no output, and adds no log entry" {
    cat >commands <<'END'
put P/k v --previous
put P/k w --previous --acks majority
put P/k w --if-absent
put P/k x --keep-lease --previous
put P/k v --acks all
put P/absent --keep-value
incr P/n 5
incr P/k
txn 'incr P/n; put P/b $'"'\\xff'"'; get P/b; get P/none; delete P/none; list P/many/'
txn 'if absent P/k then put P/k v else delete P/b'
txn '{"then":[{"op":"put","key":"P/k","value":"y","previous":true},{"op":"list","prefix":"P/many/","limit":2}]}'
txn '{"then":[{"op":"delete","key":"P/k","previous":true},{"op":"list","prefix":"P/n","limit":1}]}'
txn '{"op":"transact","then":[{"op":"scan","prefix":"P/","limit":2},{"op":"incr","key":"P/n"}]}'
txn 'put P/k v; list P/'
put P/causal/k v --acks all
delete P/causal/k
put P/broadcast/k v
delete --start P/many/1 --end P/many/2 --previous
delete --prefix P/many/
delete --prefix P/ --previous
END
    for side in a b; do
        ctl mode set $side/causal/ causal
        ctl mode set $side/broadcast/ broadcast
    done
    # A leader logs the time soon after its first lease, and from then on only while nobody writes.
    ctl put expiring v --ttl 1
    eventually lacks node1 expiring
    # Prints the results of all commands with the prefix $1, alone and as a batch, and the log's growth.
    cat >each <<'END'
index() { distdbctl call status | jq .result.last_index; }
sed "s|P/|$1/|g" commands >own
for way in text json batch; do
    seq -f "put $1/many/%g v" 1002 | distdbctl batch >/dev/null
    first=$(index)
    if [ $way = batch ]; then
        distdbctl batch --file own -o json
    else
        while read -r line; do
            eval "distdbctl -o $way $line" </dev/null
            echo "exit $?"
        done <own
    fi
    echo "entries $(($(index) - first))"
done >out 2>err
cat out err | sed -E "s|\b$1/|P/|g; s/(revision|context)\":(\"[^\"]*\"|[0-9]+)/\1/g; s/revision [0-9]+//; s/^[0-9]{4,}//"
END
    bash each a >outside
    ctl lock l --ttl 1h -- bash each b >inside
    grep -q '"next":"P/many/' outside
    diff outside inside
}

@test "the next holder, and a command outside the lock, can repeat a write with --once" {
    # shellcheck disable=SC2086
    for wrapper in 'ctl lock l --' 'ctl lock l --' env; do
        expect 0 $wrapper distdbctl incr n --once a
        [ "$output" = 1 ]
        expect 0 $wrapper distdbctl batch <<<'incr n --once a'
    done
    expect 65 ctl lock l -- distdbctl incr other --once a
    holds node1 n 1
    for _ in first next; do
        ctl put k v --once b --fence "$(ctl lock l -- printenv DISTDB_TOKEN)" -v
    done >revisions
    [ "$(uniq -c revisions | xargs)" = "2 $(ctl put k v --once b -v)" ]
}

@test "other modes, an explicit token and a daemon are not bound by a lost lock" {
    ctl mode set causal/ causal --resolver counter
    ctl mode set loose/ broadcast
    lose_lock
    expect 0 late distdbctl incr causal/n
    expect 0 late distdbctl put loose/k v
    expect 0 late distdbctl batch <<<$'incr causal/n\nput loose/k w'
    holds node1 causal/n 2
    expect 0 late distdbctl put k v --fence "$(ctl lock m -- printenv DISTDB_TOKEN)"
    expect 0 late setsid --wait distdbctl put k v
}

@test "a running batch can write to a prefix that has just left raft mode" {
    start_batch node1
    ctl mode set c/ causal
    echo 'put c/k v' >&8
    exec 8>&-
    end_of "$helper"
    [ "$code" = 0 ]
    holds node1 c/k v
}

@test "--acks up to a majority works under a lock, and is fenced" {
    needs_members
    start_node node2 --join "$(invite node1)"
    start_node node3 --join "$(invite node1)"
    eventually has_voters node1 3
    expect 0 ctl lock l -- distdbctl put k v --acks 2
    expect 65 ctl lock l -- distdbctl put k v --acks 3
    lose_lock
    expect 6 late distdbctl incr n --acks 2
}

@test "each cluster's innermost lock fences the writes to that cluster" {
    needs_members
    start_node other --bootstrap
    wait_for other leader
    save_variables ctl lock outer -- distdbctl lock inner --
    expect 0 late distdbctl --node other put k v
    ctl lock outer -- true
    expect 0 late distdbctl put k v
    ctl lock inner -- true
    expect 6 late distdbctl put k v
    expect 0 late distdbctl --node other batch <<<'incr n'
    save_variables ctl lock outer -- distdbctl --node other lock inner --
    ctl lock outer -- true
    expect 6 late distdbctl put k v
    expect 0 late distdbctl --node other put k v
}

@test "a writer needs no permission for the lock, and may be on an agent" {
    needs_members
    ctl access allow role:writer write app/
    start_agent web --join "$(invite node1 --agent writer)"
    save_variables ctl lock l --
    for code in 0 6; do
        expect $code late distdbctl --node web put app/k v
        expect $code late distdbctl --node web put app/k v --once "id$code"
        expect $code late distdbctl --node web txn 'put app/k v'
        ctl lock l -- true
    done
}

@test "a write through --host is fenced, and other modes cost no second login" {
    mkdir path
    # It ignores the options and the host, and runs the command here.
    printf '#!/bin/bash\necho >>logins\nexec distdbctl bridge\n' >path/ssh
    chmod +x path/ssh
    PATH=$PWD/path:$PATH
    ctl mode set causal/ causal
    lose_lock
    expect 6 late distdbctl --host db1 incr n
    expect 0 late distdbctl --host db1 put causal/k v
    [ "$(wc -l <logins)" = 2 ]
}

@test "a worker that has lost its item writes nothing, and needs its lock too" {
    for item in a b; do ctl queue push jobs $item; done
    # The worker revokes its lease when it exits.
    save_variables ctl queue take jobs --
    for write in 'put k v' 'put k v --once id' 'incr n' 'queue push jobs c'; do
        # shellcheck disable=SC2086
        expect 6 late distdbctl $write
        [[ $stderr == *'item may have passed'* ]]
    done
    expect 6 late distdbctl lock l -- distdbctl incr n
    expect 6 late distdbctl put k v --fence "$(ctl lock l -- printenv DISTDB_TOKEN)"
    save_variables ctl lock l --
    # shellcheck disable=SC2016
    expect 0 late distdbctl queue take jobs -- sh -c \
        'distdbctl incr n; distdbctl lock l -- true; distdbctl incr n; [ $? = 6 ]'
    holds node1 n 1
    [ -z "$(ctl queue list jobs)" ]
}

@test "the field fences concerns only writes of keys in raft mode" {
    ctl mode set causal/ causal
    fences='"fences":{"token":1,"lease":"1a"}'
    expect 6 ctl call incr "{\"key\":\"n\",$fences}"
    expect 0 ctl call put "{\"key\":\"causal/k\",\"value\":\"v\",$fences}"
    expect 0 ctl call get "{\"key\":\"n\",$fences}"
    expect 0 ctl call txn "{\"then\":[{\"op\":\"get\",\"key\":\"n\"}],$fences}"
    expect 0 ctl call lease_grant "{\"ttl_ms\":60000,\"lease\":\"1a\",$fences}"
    expect 0 ctl call incr '{"key":"n","fences":{"lease":"1a"}}'
}

@test "a queue's worker and its job work under a lock, and are fenced by it, unlike register" {
    ctl lock l -- distdbctl queue push jobs a
    ctl queue push jobs b
    ctl lock l -- distdbctl queue take jobs -- distdbctl incr 'done'
    expect 0 ctl lock l -- distdbctl register web address -- distdbctl list ''
    [[ $output == *address* ]]
    lose_lock
    expect 6 late distdbctl queue take jobs -- distdbctl incr 'done'
    holds node1 'done' 1
    expect 0 late distdbctl register web address -- distdbctl list ''
    [[ $output == *address* ]]
}
