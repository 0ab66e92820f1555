# etcdctl: its commands for keys, transactions, watches, leases, locks, elections and status.
# shellcheck shell=bash disable=SC2154  # scenario.sh shares its variables.

revision() {
    field Revision get health
}

keys() {
    etcdctl get --keys-only "$@"
}

# txn COMPARES SUCCESS FAILURE, with semicolons between the lines of each.
txn() {
    local part
    for part; do
        [ -z "$part" ] || echo "${part//;/$'\n'}"
        echo
    done | etcdctl txn
}

grant() {
    etcdctl lease grant "$1" | cut -d ' ' -f 2
}

# The output of a background command, without the warnings of its client library.
printed() {
    sed '/^{"level"/d' "$dir/$1.log"
}

# Waits until all that a background command has printed matches the pattern.
shows() {
    eventually prints "$2" printed "$1"
}

check_status() {
    local n
    step 'status, health, members, alarms, defrag'
    expect '*' etcdctl endpoint health
    # One endpoint must lead to all.
    eventually has_all_client_urls
    expect 3 jq 'map(select(.health)) | length' <(on 1 endpoint health --cluster -w json)
    on 2 endpoint status --cluster -w json >status.json
    expect '3 1 1 1 true' jq 'map(.Status) | (map(.header.member_id) | unique | length),
        (map(.header.cluster_id) | unique | length), (map(.leader) | unique | length),
        (map(select(.leader == .header.member_id)) | length),
        all(.dbSize > 0 and .raftTerm > 0 and .raftIndex > 0 and (.version | test("^3[.0-9]+$")))' status.json
    for n in 1 2 3; do
        expect "*, started, node$n, *127.0.0.1:${peer_ports[n]}, ${urls[n]}, false*" etcdctl member list
    done
    expect '' etcdctl alarm list
    expect '' etcdctl alarm disarm
    expect 'Finished*Finished*Finished*' etcdctl defrag

    step 'move-leader'
    eventually has_leader
    local target=$follower id
    id=$(on "$target" endpoint status | cut -d , -f 2)
    expect 'Leadership transferred*' etcdctl move-leader "${id# }"
    eventually "leads_$store" "$target"
    await_health
}

has_all_client_urls() {
    [ "$(on 1 member list | grep -c ", http://127.0.0.1:[0-9]*, false")" = 3 ]
}

check_put() {
    step 'put'
    expect OK etcdctl put k/b first
    first=$(revision)
    expect 'OK k/b first' etcdctl put k/b 3 --prev-kv
    expect OK etcdctl put k/c 1 --prev-kv
    expect OK etcdctl put k/a 2
    expect OK etcdctl put k/b --ignore-value
    expect OK etcdctl put l 'grüße, 世界'
    expect "$first $((first + 4)) 3 $((first + 5))" jq \
        '(.kvs[0] | .create_revision, .mod_revision, .version), .header.revision' \
        <(etcdctl get k/b -w json)
    refused 'etcdserver: key not found' etcdctl put absent --ignore-value
    refused 'etcdserver: key is not provided' etcdctl put '' value

    head -c 1500000 /dev/urandom >large
    expect OK etcdctl put binary <large
    etcdctl get binary --print-value-only | cmp - <(cat large && echo)
    refused 'etcdserver: request is too large' etcdctl put binary < <(head -c 1700000 /dev/zero)
    expect 1 etcdctl del binary
}

check_get() {
    step 'get'
    expect 'l grüße, 世界' on 3 get l
    expect '' etcdctl get absent
    expect 'k/a 2 k/b 3 k/c 1' etcdctl get k/ --prefix
    expect 'k/a k/b' keys k/a k/c
    expect '' keys k/c k/a
    expect 'k/c l' keys k/c --from-key
    expect 'k/a k/b k/c l' keys '' --prefix
    expect 'k/b first' etcdctl get k/ --prefix --rev "$first"
    eventually prints 2 on 2 get k/a --consistency s --print-value-only
    expect '2 3 true' jq '(.kvs | length), .count, .more' <(etcdctl get k/ --prefix --limit 2 -w json)
    expect 3 field Count get k/ --prefix --count-only
    expect 'k/c k/b k/a' keys k/ --prefix --sort-by KEY --order DESCEND
    expect 'k/b k/c k/a' keys k/ --prefix --sort-by CREATE
    expect 'k/c k/a k/b' keys k/ --prefix --sort-by MODIFY --order ASCEND
    expect '3 2 1' etcdctl get k/ --prefix --sort-by VALUE --order DESCEND --print-value-only
    expect 'k/b' keys k/ --prefix --sort-by VERSION --order DESCEND --limit 1
    refused 'mvcc: required revision is a future revision' etcdctl get l --rev $((first + 1000))
}

check_txn() {
    local before
    step 'txn'
    before=$(revision)
    expect 'SUCCESS OK OK t/a 1 t/b 2' txn \
        "value(\"k/a\") = \"2\";version(\"k/b\") > \"2\";create(\"k/b\") = \"$first\"" \
        'put t/a 1;put t/b 2;get t/ --prefix' 'put t/wrong 1'
    expect "$((before + 1)) $((before + 1))" field ModRevision get t/ --prefix
    expect 'FAILURE t/a 1' txn "mod(\"t/a\") < \"$before\"" 'del t/a' 'get t/a'
    expect 'FAILURE' txn 'value("absent") != "x"' 'del t/a' ''
    expect $((before + 1)) revision
    expect 'SUCCESS OK t/a 1 1 t/b 2' txn 'create("absent") = "0";value("t/a") != "2"' \
        'put t/a 3 --prev-kv;del t/b t/c --prev-kv' ''
    refused 'etcdserver: duplicate key given in txn request' txn '' 'put t/a 1;put t/a 2' ''
    refused 'etcdserver: too many operations in txn request' \
        txn '' "$(seq -s ';' -f 'put t/%.0f x' 129)" ''
    expect 't/a 3' etcdctl get t/ --prefix
}

check_del() {
    local before
    step 'del'
    before=$(revision)
    expect 0 etcdctl del absent
    expect "$before" revision
    expect '2 k/a 2 k/b 3' etcdctl del k/a k/c --prev-kv
    expect 1 etcdctl del k/ --prefix
    expect 2 etcdctl del l --from-key
    expect '' keys '' --prefix
    expect $((before + 3)) revision
}

# A watch without a revision shows only by an event that it has begun.
notices_put() {
    etcdctl put "$2" ready >/dev/null && grep -q ready "$dir/$1.log"
}

reports_progress() {
    echo progress >&"$commands" && grep -qx "progress notify: $1" "$dir/interactive.log"
}

check_watch() {
    local from commands name
    step 'watch'
    background live etcdctl watch w/a --progress-notify
    eventually notices_put live w/a
    expect 1 etcdctl del w/a
    from=$(($(revision) + 1))
    expect OK etcdctl put w/a 1
    background prefix etcdctl watch w/ --prefix --prev-kv --rev $from
    background range etcdctl watch w/b w/c --rev $from
    # shellcheck disable=SC2016  # etcdctl sets the variable.
    background command etcdctl watch w/c --rev $from -- sh -c 'echo "ran $ETCD_WATCH_EVENT_TYPE"'
    expect 'SUCCESS OK OK OK' txn '' 'put w/a 2;put w/b 3;put w/c 4' ''
    expect 3 etcdctl del w/ --prefix
    shows live '*ready DELETE w/a PUT w/a 1 PUT w/a 2 DELETE w/a'
    shows prefix 'PUT w/a 1 PUT w/a 1 w/a 2 PUT w/b 3 PUT w/c 4 DELETE w/a 2 w/a DELETE w/b 3 w/b DELETE w/c 4 w/c'
    shows range 'PUT w/b 3 DELETE w/b'
    shows command 'PUT w/c 4 *ran "PUT" *ran "DELETE"'

    step 'two watches on one stream, and a progress request'
    mkfifo commands
    exec {commands}<>commands
    input=commands background interactive etcdctl watch --interactive
    echo "watch w/b --rev $from" >&"$commands"
    shows interactive 'PUT w/b 3 DELETE w/b'
    echo "watch w/c --rev $from" >&"$commands"
    shows interactive 'PUT w/b 3 DELETE w/b PUT w/c 4 DELETE w/c'
    expect OK etcdctl put unwatched 1
    eventually reports_progress $((from + 3))
    for name in live prefix range command interactive; do
        stop KILL $name
        rm "$name.log"
    done

    step 'compaction'
    expect "compacted revision $((from + 1))" etcdctl compaction $((from + 1)) --physical
    expect 'w/a 2' etcdctl get w/a --rev $((from + 1))
    refused 'mvcc: required revision has been compacted' etcdctl get w/a --rev $from
    refused 'mvcc: required revision has been compacted' etcdctl compaction $((from + 1))
    refused 'mvcc: required revision is a future revision' etcdctl compaction $((from + 1000))
    await_health
    refused 'required revision has been compacted' timeout 20 etcdctl watch w/a --rev $from
}

check_lease() {
    local id
    step 'lease'
    expect 'lease * granted with TTL(600s)' etcdctl lease grant 600
    read -r _ id _ <<<"$output"
    expect OK etcdctl put leased 1 --lease "$id"
    expect OK etcdctl put leased 2 --ignore-lease
    expect $((16#$id)) field Lease get leased
    expect "lease $id granted with TTL(600s), remaining([56]??s), attached keys(?leased?)" \
        etcdctl lease timetolive "$id" --keys
    eventually prints "found 1 leases $id" etcdctl lease list
    expect "lease $id keepalived with TTL(600)" etcdctl lease keep-alive "$id" --once
    expect "lease $id revoked" etcdctl lease revoke "$id"
    expect '' etcdctl get leased
    expect "lease $id already expired" etcdctl lease timetolive "$id"
    refused 'etcdserver: requested lease not found' etcdctl lease revoke "$id"
    refused 'etcdserver: requested lease not found' etcdctl lease keep-alive "$id" --once
    refused 'etcdserver: requested lease not found' etcdctl put leased 3 --lease "$id"
    refused 'etcdserver: too large lease TTL' etcdctl lease grant 9000000001
}

check_lock() {
    step 'lock, and the expiry of a lease'
    # shellcheck disable=SC2016  # etcdctl sets the variable.
    expect 'mutex/?* [1-9]*' etcdctl lock mutex -- sh -c 'echo "$ETCD_LOCK_KEY $ETCD_LOCK_REV"'
    expect '' keys mutex/ --prefix
    background holder etcdctl lock mutex --ttl 3
    shows holder 'mutex/?*'
    background second etcdctl lock mutex --ttl 60
    eventually prints 2 field Count get mutex/ --prefix
    background third etcdctl lock mutex --ttl 60
    eventually prints 3 field Count get mutex/ --prefix
    expect '' cat second.log third.log
    stop KILL holder
    shows second 'mutex/?*'
    expect 2 field Count get mutex/ --prefix
    expect '' cat third.log
}

check_elect() {
    step 'elect'
    background alice etcdctl elect office alice
    shows alice 'office/?* alice'
    background observer etcdctl elect office --listen
    shows observer 'office/?* alice'
    background bob etcdctl elect office bob
    eventually prints 2 field Count get office/ --prefix
    expect '' cat bob.log
}

# The lock and the election of the steps before are still held, and awaited.
check_failover() {
    local from id n renewals
    eventually has_leader
    from=$(($(revision) + 1))
    for n in 1 2 3; do
        ETCDCTL_ENDPOINTS=${urls[n]} background "watch$n" etcdctl watch f/ --prefix --rev $from
    done
    id=$(grant 10)
    background renewer etcdctl lease keep-alive "$id"
    expect OK etcdctl put f/leased 1 --lease "$id"
    for n in 1 2 3; do
        shows "watch$n" 'PUT f/leased 1'
    done

    kill_leader
    renewals=$(grep -c keepalived renewer.log || true)
    # Each call picks one of the three endpoints, and none may fail.
    for n in 1 2 3 4; do
        expect OK etcdctl put f/after $n
    done
    step 'the lock and the election are handed over'
    expect '' printed third
    expect '' printed bob
    stop TERM second
    shows third 'mutex/?*'
    stop TERM alice
    shows bob 'office/?* bob'
    shows observer 'office/?* alice office/?* bob'

    step 'the killed member returns; watches have every event once, and the lease lives'
    restart_killed
    for n in 1 2 3; do
        shows "watch$n" 'PUT f/leased 1 PUT f/after 1 PUT f/after 2 PUT f/after 3 PUT f/after 4'
    done
    eventually awk "/keepalived/ { n++ } END { exit n <= $renewals }" renewer.log
    expect 'f/after 4 f/leased 1' on "$killed" get f/ --prefix
}

start_cluster
check_status
check_put
check_get
check_txn
check_del
check_watch
check_lease
check_lock
check_elect
check_failover
