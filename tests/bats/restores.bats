#!/usr/bin/env bats
# Revisions, fencing tokens and lease ids never repeat, through any restores and recoveries. The
# revisions then have 14 digits, unless they had more.

load common
load etcd

# Replaces node1 by a new cluster from a backup.
restore() {
    kill_node node1
    rm -r data-node1
    start_node node1 --restore "$@"
    wait_for node1 leader
}

recover() {
    kill_node node1
    "$bin/distdbd" recover --apply --force --node node1 --data-dir data-node1 2>>node1.log
    start_node node1
    wait_for node1 leader
}

revision() {
    ctl call status | scalar revision
}

# Writes a key, takes a lock and a lease, and compares their numbers with all earlier ones.
use() {
    ctl lease grant 1h >>leases
    ctl put k "$1"
    revision >>revisions
    ctl lock job -- printenv DISTDB_TOKEN >>revisions
    sort --check --numeric-sort --unique revisions
    [ -z "$(sort leases | uniq --repeated)" ]
}

# Whether a watch that has seen a revision learns that it has to start again.
is_lost() {
    expect 10 ctl watch k --from $(($1 + 1)) --count 1
    expect 10 ctl get k --rev "$1"
}

is_followed() {
    [ "$(ctl backup verify follow -o json 2>/dev/null | scalar revision)" = "$(revision)" ]
}

@test "each restore starts above the earlier ones, whichever backup it has" {
    start_single
    use monday
    ctl backup monday
    use tuesday
    ctl backup tuesday
    restore tuesday
    use wednesday
    ctl backup wednesday
    # The backup of a restored cluster must not lead to revisions that are ahead of the clock.
    for backup in monday wednesday wednesday tuesday; do
        use lost
        seen=$(revision)
        restore $backup
        holds node1 k $backup
        is_lost "$seen"
        use later
        is_lost "$seen"
        [ "$(ctl get k --rev "$(head -n 1 revisions)")" = monday ]
        (($(revision) < 10 ** 13 + (${EPOCHREALTIME/[.,]/} - 1767225600 * 10 ** 6) / 10))
    done
    refute grep clock node1.log
}

@test "a recovery starts above an undone one, and a restore above both" {
    start_single
    use first
    ctl backup first
    restore first
    use restored
    kill_node node1
    cp -a data-node1 undone
    start_node node1
    recover
    use recovered
    seen=$(revision)
    kill_node node1
    rm -r data-node1
    mv undone data-node1
    start_node node1 --moved
    recover
    is_lost "$seen"
    use 'recovered again'
    ctl backup recovered
    for backup in recovered recovered first; do
        seen=$(revision)
        restore $backup
        is_lost "$seen"
        use later
    done
    refute grep clock node1.log
}

@test "a second migration starts above the first" {
    start_single
    use etcd
    start_gateway
    env --unset=ETCDCTL_{CACERT,CERT,KEY,USER} "$bin/distdb-etcd" migrate --from "$url" migrated
    for round in 1 2; do
        restore migrated
        use $round
    done
}

@test "a restore warns if the clock is behind the backup" {
    start_single --enable-faults
    ctl fault clock 1d
    is_ahead() { ctl metrics | awk -v now="$EPOCHSECONDS" '$1 == "distdb_clock_seconds" { exit $2 < now + 3600 }'; }
    eventually is_ahead
    ctl backup ahead
    restore ahead
    grep 'WARN.*clock is wrong.*fencing tokens' node1.log
}

@test "a continuous backup follows two restores, and --at finds a revision of each" {
    start_single
    use monday
    ctl backup monday
    use tuesday
    ctl backup tuesday
    background eval 'exec "$bin/distdbctl" backup --follow follow 2>>follow.log'
    declare -A at
    for backup in tuesday monday; do
        restore $backup
        eventually is_followed
        ctl put k "after $backup"
        at[$backup]=$(revision)
        use later
        eventually is_followed
    done
    [[ $(ctl backup show follow) == *"$(revision)"* ]]
    for backup in tuesday monday; do
        expect 0 ctl backup export follow --at "${at[$backup]}"
        [[ $output == *"after $backup"* && $stderr != *warning* ]]
        restore follow --at "${at[$backup]}"
        holds node1 k "after $backup"
        use later
    done
}

@test "a revision of 16 digits is never read as a time, or rounded" {
    start_single
    ctl backup empty
    restore empty --revision-above $((10 ** 15))
    ctl put k old
    old=$(revision)
    ctl put k new
    new=$((old + 1))
    [[ ${#old} = 16 && $(of node1 status revision) = "$new" ]]
    [ "$(ctl get k --rev "$old")" = old ]
    [ "$(ctl get k -o json | jq .mod_revision)" = "$new" ]
    expect 2 ctl get k --at "$old"
    [[ $stderr == *"--rev $old"* ]]
    run --separate-stderr ctl diff "$old" "$new"
    [[ $output == *old*new* && -z $stderr ]]
    [[ $(ctl watch k --from "$new" --count 1 -o json) == *":$new"[,\}]* ]]
    for command in status 'status --all' top 'history k'; do
        [[ $(SHELL=bash script -qec "stty cols 80 rows 50; timeout --foreground 3 '$bin/distdbctl' $command" \
            /dev/null </dev/null || true) == *"$new"* ]]
    done
    wait_for node1 "revision>=$new"
    start_gateway
    fetch metrics | grep -x "etcd_debugging_mvcc_current_revision $new"
    answers_with "*\"mod_revision\":\"$old\"*" post kv/range "{\"key\":\"aw==\",\"revision\":$old}"
    ctl txn "if mod(k) = $new then put seen yes"
    expect 3 ctl put k refused --if-revision "$old"
    expect 0 ctl revert k "$old"
    [[ -z $stderr && $(ctl get k) = old ]]
    ctl compact "$new"
    expect 10 ctl get k --rev "$old"
    [[ $stderr == *"$new"* ]]
}

# Whether a client whose JSON has 14 significant digits, like Lua's, can swap and watch a key.
serves_lua() {
    local seen
    ctl put k old
    seen=$(revision)
    [ ${#seen} = 14 ]
    seen=$(printf %.13e "$seen")
    answers_with '*"succeeded":true*' post kv/txn "{\"compare\":[{\"key\":\"aw==\",\"target\":\"MOD\",
        \"mod_revision\":$seen}],\"success\":[{\"request_put\":{\"key\":\"aw==\",\"value\":\"bmV3\"}}]}"
    follow events watch "{\"create_request\":{\"key\":\"aw==\",\"start_revision\":$seen}}"
    eventually grep -qz 'b2xk.*bmV3' events
}

@test "revisions fit into 14 digits after a restore, a recovery and a migration" {
    export LC_NUMERIC=C
    start_single
    start_gateway
    ctl put k v
    env --unset=ETCDCTL_{CACERT,CERT,KEY,USER} "$bin/distdb-etcd" migrate --from "$url" migrated
    ctl backup saved
    for jump in recover 'restore saved' 'restore migrated'; do
        $jump
        eventually fetch readyz --fail
        serves_lua
    done
}

@test "--revision-above continues above the 16 digits of an earlier release" {
    start_single
    ctl backup saved
    above=${EPOCHREALTIME/[.,]/}
    restore saved --revision-above "$above"
    (($(revision) > above))
    ctl backup long
    restore long
    (($(revision) > above))
    restore saved
    kill_node node1
    "$bin/distdbd" recover --apply --force --node node1 --data-dir data-node1 --revision-above "$above" 2>>node1.log
    refused --node node1 --listen 127.0.0.1:0 --data-dir data-empty --bootstrap --revision-above 7
    start_node node1
    wait_for node1 leader
    (($(revision) > above))
    is_lost "$above"
    refute grep clock node1.log
}

@test "the gateway cancels a watch from a cluster that a second restore has discarded" {
    start_single
    use monday
    ctl backup monday
    use tuesday
    ctl backup tuesday
    restore tuesday
    use lost
    seen=$(revision)
    restore monday
    start_gateway
    follow events watch "{\"create_request\":{\"key\":\"aw==\",\"start_revision\":\"$((seen + 1))\"}}"
    eventually grep -q "\"compact_revision\":\"$(revision)\"" events
}

@test "recover and restore as root leave files that the directory's owner can use" {
    setpriv --reuid nobody true 2>/dev/null || skip "only root can act as other users"
    start_single
    ctl put k v
    ctl backup saved
    kill_node node1
    rm data-node1/LOCK
    mkdir restored
    chown -R 70001:70002 data-node1 restored
    "$bin/distdbd" recover --apply --force --node node1 --data-dir data-node1
    "$bin/distdbd" --node node1 --listen 127.0.0.1:0 --data-dir restored --restore saved --restore-only
    compgen -G 'data-node1/snapshot*'
    [ "$(stat -c %u:%g data-node1/* restored/* | sort -u)" = 70001:70002 ]
}

@test "a directory from --restore-only starts above the restores that have run since" {
    start_single
    use monday
    ctl backup monday
    "$bin/distdbd" --node node1 --listen 127.0.0.1:0 --data-dir prepared --restore monday --restore-only
    restore monday
    use tuesday
    seen=$(revision)
    kill_node node1
    data_dir=$dir/prepared start_node node1
    wait_for node1 leader
    holds node1 k monday
    use wednesday
    is_lost "$seen"
    # Only the first start skips revisions.
    seen=$(revision)
    kill_node node1
    data_dir=$dir/prepared start_node node1
    holds node1 k wednesday
    [ "$(revision)" = "$seen" ]
}
