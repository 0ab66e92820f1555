#!/usr/bin/env bats
# Records the interface and the stored data of the release in DISTDB_BIN, whose sources are in
# RELEASE_TREE, into the directory RECORD_TO. record.sh runs it.

load ../bats/common
load ../bats/agents
load client_files
load etcd_users
load interface
load rollouts
load state_hashes
load version_5
load version_6

mode=raft
# The command lines take thousands of probes.
export BATS_TEST_TIMEOUT=$((900 * slowness))
# No test listens here, so a node that dials a recorded address reaches nobody.
listen=127.77.0.1:0
# Leases count only the time during which the cluster runs, so these never end in a test.
TTL=300d

@test "the interface" {
    "$compat/command-line.sh" list "$bin" "$RELEASE_TREE" >listed
    IS_RECORDING=true interface_of_tree "$RELEASE_TREE" >>listed
    interface_of_cluster >>listed
    LC_ALL=C sort -u listed >"$RECORD_TO/interface.txt"
    grep -qx 'switch distdbctl put --if-absent' listed
    grep -qx 'route grpc /etcdserverpb.KV/Put' listed
    grep -qx 'option distdb-dns --domain' listed
}

# Writes one of everything below a prefix. Nothing but $1 differs between two calls.
fill_prefix() {
    local it=$1 lease resolver context
    for resolver in siblings lww max min counter set; do
        ctl mode set "$it/$resolver/" causal --resolver $resolver
    done
    ctl mode set "cache/$it/" broadcast
    wait_for node2 "revision>=$(of node1 status revision)"
    lease=$(ctl lease grant $TTL)
    ctl batch <<END
put $it/raft/name alice
put $it/raft/name bob
put $it/raft/grüße 'two words'
put $it/raft/empty ''
put $it/raft/gone soon
delete $it/raft/gone
incr $it/raft/count 7 --once $it
put $it/raft/leased v --lease $lease
put $it/raft/brief v --ttl $TTL
txn 'if $it/raft/name = bob then put $it/raft/one 1; put $it/raft/two 2 end'
{"op":"lock","name":"$it/lock","lease":"$lease","value":"holder"}
{"op":"lock","name":"$it/pool","lease":"$lease","slots":3}
{"op":"elect","name":"$it/primary","lease":"$lease","value":"web1"}
access allow $it-user read,write $it/ --yes
access allow @$it-group lock
put cache/$it/key cached
put cache/$it/gone soon
delete cache/$it/gone
put $it/lww/key first --acks all
put $it/lww/gone soon --acks all
delete $it/lww/gone --acks all
put $it/max/key 9 --acks all
put $it/min/key 2 --acks all
incr $it/counter/key 5 --acks all
add $it/set/key blue --acks all
add $it/set/key red --acks all
END
    ctl --node node2 batch <<END
put $it/lww/key second --acks all
incr $it/counter/key -2 --acks all
add $it/set/key green --acks all
remove $it/set/key red --acks all
END
    printf '\0\377\n' | ctl put "$it/raft/binary"
    printf '\0\376\n' | ctl put "$it/lww/binary" --acks all
    printf '\0\375\n' | ctl put "cache/$it/binary"
    # Two writes that replace the same version are siblings.
    context=$(ctl put "$it/siblings/key" first --acks all -o json | jq -r .context)
    ctl --node node1 put "$it/siblings/key" left --context "$context" --acks all
    ctl --node node2 put "$it/siblings/key" right --context "$context" --acks all
    fill_version_2 "$it" "$lease"
    fill_version_3 "$it"
    fill_version_4 "$it"
    fill_version_5 "$it"
    fill_version_6 "$it"
    fill_queue "$it"
    fill_client_files "$it"
}

fill_version_2() {
    local it=$1 lease=$2
    jq -cn --arg it "$it" --arg lease "$lease" '{op: "put_many",
        puts: [range(6) | {key: "\($it)/many/\(.)", value: tostring, $lease}]}' | ctl batch
    remembered_writes "$it" | ctl batch
    ctl txn "if number($it/raft/count) >= 7 && version($it/raft/name) <= 2 then put $it/raft/compared yes end"
    ctl put "$it/many/5" --keep-value
    head -c 1536K /dev/zero | tr '\0' v | ctl put "$it/long"
    ctl once "$it" --per 1d -- true
    ctl queue push "$it-delayed" item
    expect 1 ctl queue take "$it-delayed" --retry-after $TTL -- false
}

fill_version_3() {
    local it=$1 lease token
    lease=$(ctl call lease_grant_unlogged "{\"ttl_ms\":$((${TTL%d} * 86400000))}" | jq -er .result.lease)
    echo "$lease" >>data/unlogged.leases
    ctl put "$it/raft/unlogged" v --lease "$lease"
    ctl put --binary "$it/bytes/\x00\xff" first
    ctl put --binary "$it/bytes/\x00\xff" second --lease "$lease"
    ctl put --binary "$it/bytes/\ngone" soon
    ctl delete --binary "$it/bytes/\ngone"
    ctl put --binary "$it/bytes/$(printf %02000d 0)" long
    token=$(ctl call leader "{\"name\":\"$it/lock\"}" | scalar token)
    jq -cn --arg it "$it" --argjson fence "$token" '{op: "transact_fenced", $fence,
        counts: [{prefix: "\($it)/none/", count: 0}],
        "then": [{op: "put", key: "\($it)/raft/fenced", value: "yes"}]}' | ctl batch
    fill_etcd_users "$it"
    fill_agents "$it"
    ctl secret | ctl secret add -
    ctl secret >removed.secret
    ctl secret add - <removed.secret
    ctl secret remove - <removed.secret
}

fill_version_4() {
    local it=$1 token
    large_transaction "$it" | ctl batch >/dev/null
    fill_rollouts "$it"
    # A rebuilt machine replaces its namesake.
    token=$(invite node1 --agent "$it" --uses 2)
    start_agent "$it-rebuilt" --join "$token"
    kill_node "$it-rebuilt"
    rm -r "data-$it-rebuilt"
    start_agent "$it-rebuilt" --join "$token"
}

# It has more than 512 steps. Its answer is stored too.
large_transaction() {
    jq -cn --arg it "$1" '{op: "transact", once: "\($it)-large",
        "then": [range(513) | {op: "incr", key: "\($it)/large/\(. % 100)"}]}'
}

# Leaves an agent that runs, one that is revoked, and an open invitation.
fill_agents() {
    local it=$1 token
    ctl access allow "role:$it" read "$it/raft/"
    token=$(invite node1 --agent "$it" --uses 3)
    start_agent "$it-agent" --join "$token"
    start_agent "$it-revoked" --join "$token"
    kill_node "$it-revoked"
    ctl member revoke "$it-revoked"
}

# Their answers are stored too, and are given again when they are repeated.
remembered_writes() {
    jq -c . <<END
{"op":"delete_range","once":"$1-range","start":"$1/many/0","end":"$1/many/2","previous":true}
{"op":"transact","once":"$1-transact",
    "if":[{"prefix":"$1/many/","target":"version","is":">=","to":1}],
    "then":[
        {"op":"put","key":"$1/many/2","value_b64":"/w==","keep_lease":true,"previous":true},
        {"op":"incr","key":"$1/many/count"},
        {"op":"transact","then":[
            {"op":"delete_range","key":"$1/many/3","previous":true},
            {"op":"scan","prefix":"$1/many/","sort":"mod","limit":2}]}]}
END
}

# Leaves an item that is done, one that has failed for good, one whose worker has died, one that has
# failed once, and one that nobody has tried.
fill_queue() {
    local item
    for item in finished failed taken retried waiting; do ctl queue push "$1" $item; done
    ctl queue take "$1" -- true
    expect 1 ctl queue take "$1" --tries 1 -- false
    background "$bin/distdbctl" queue take "$1" --ttl $TTL -- sh -c "touch $1.taken; exec tail -f /dev/null"
    eventually test -e "$1.taken"
    kill -KILL "$helper"
    expect 1 ctl queue take "$1" -- false
}

# The requests that read all that is stored durably.
questions() {
    local it key
    printf '{"op":"%s"}\n' modes access_list lease_list conflicts
    for it; do
        printf '{"op":"list","prefix":"%s"}\n' "$it"/{raft/,many/,long} "queue/$it" "once/$it" "services/$it/"
        printf '{"op":"history","key":"%s"}\n' "$it"/many/{0,2,5}
        remembered_writes "$it"
        printf '{"op":"history","key":"%s"}\n' "$it"/raft/{name,gone,binary}
        printf '{"op":"leader","name":"%s"}\n' "$it"/{lock,pool,primary}
        printf '{"op":"get","key":"%s"}\n' "$it"/{siblings,lww,max,min,counter,set}/key \
            "$it"/lww/{gone,binary}
        printf '{"op":"incr","key":"%s/raft/count","delta":7,"once":"%s"}\n' "$it" "$it"
    done
    version_3_questions "$@"
    version_4_questions "$@"
    version_6_questions "$@"
    of "$DISTDB_NODE" lease_list 'leases[] | {op: "lease_show", lease} | tojson'
}

version_3_questions() {
    local it prefix
    printf '{"op":"etcd_auth","ask":"%s"}\n' users roles
    for it; do
        printf '{"op":"etcd_auth","ask":{"%s":"%s"}}\n' user "$it" role "$it" salt "$it" user "$it-no-password"
        printf '{"op":"etcd_auth","ask":{"login":{"user":"%s","hash":"%s"}}}\n' "$it" "$HASH"
        prefix=$(printf %s "$it/bytes/" | base64)
        printf '{"op":"scan","prefix":{"b64":"%s"}}\n' "$prefix"
        printf '{"op":"history","key":{"b64":"%s"}}\n' \
            "$(printf '%s/bytes/\0\377' "$it" | base64)" "$(printf '%s/bytes/\ngone' "$it" | base64)"
    done
}

version_4_questions() {
    local it
    for it; do
        printf '{"op":"list","prefix":"%s"}\n' "rollout/$it-" "$it/rollouts/"
        printf '{"op":"scan","prefix":"%s/large/","checksum":0}\n' "$it"
        large_transaction "$it"
    done
}

# The requests that read what the data directories have, but no backup.
cluster_questions() {
    printf '{"op":"%s"}\n' agents secrets leader_zone
    # An etcd client stays logged in.
    ctl call etcd_auth "{\"ask\":{\"login\":{\"user\":\"old\",\"hash\":\"$HASH\"}}}" |
        jq -c '{op: "etcd_auth", ask: {token: .result.login.token}}'
}

# Writes the requests of stdin with their results, except for what a restart or time changes, and
# for a number that jq would round.
record_answers() {
    tee asked | say "$DISTDB_NODE" >answered
    refute grep -F '"ok":false' answered
    jq -se 'all(.ok)' answered
    jq -cn --slurpfile asked asked --slurpfile answered answered '[$asked, $answered] | transpose[]
        | {request: .[0], result: .[1].result}
        | del(.result | .. | objects
            | (.remaining_ms, .context, .address, .state, .seen_ms, .expires_ms, .age_ms))
        | del(.result.members[]?.role, .result.login.token, .result.login.credential)
        | del(.result.agents[]? | (.connected, .member, .away_since_ms))
        | del(select(.request.op == "scan").result.revision)' >"data/$1.ndjson"
}

# A state of this size gets a snapshot only after several entries, so each call adds one.
has_snapshots() {
    ctl --node "$1" incr padding
    [ "$(of "$1" status snapshot_index)" -ge "$2" ] && ls "data-$1"/causal-*
}

# is_followed CONTINUOUS ONE_OFF
is_followed() {
    [ "$(hash_of "$1")" = "$(hash_of "$2")" ]
}

# has_backed_up CONTINUOUS REVISION
has_backed_up() {
    [ "$(ctl backup verify "$1" -o json | jq .revision)" -ge "$2" ]
}

hash_of() {
    ctl backup verify "$1" -o json | jq .hash
}

# Restores the one-off backup, and adds to it. The new revisions and tokens have 14 digits.
record_restored_cluster() {
    local -x DISTDB_NODE=restored
    local applied follower
    start_node restored --restore data/one-off.backup --snapshot-every 1
    wait_for restored synced
    # With a free seat, a member is an observer only by its own setting.
    ctl member seats 3
    fill_restored old
    applied=$(of restored status applied_index)
    eventually has_snapshots restored "$applied"
    kill_node restored
    start_node restored
    wait_for restored synced
    background "$bin/distdbctl" backup --follow data/restored-follow
    follower=$helper
    eventually ctl backup verify data/restored-follow
    ctl put old/raft/name dave -v >data/restored-earlier.revision
    grep -xE '[0-9]{14}' data/restored-earlier.revision
    printf '{"op":"list","prefix":"%s/raft/"}\n' old new | record_answers restored-earlier
    fill_restored new
    restored_questions old new | record_answers restored
    echo '{"op":"members"}' | record_answers restored-members
    has_quota_of_observers restored
    ctl backup data/restored.backup
    eventually is_followed data/restored-follow data/restored.backup
    kill -KILL "$follower"
}

fill_restored() {
    local it=$1 lease
    # It joins first, because that causes a snapshot. Its invitation would allow a vote.
    start_node "$it-observer" --join "$(invite restored)" --observer --forget-after never --seat-after 1h \
        --quota "$OBSERVER_QUOTA_BYTES"
    eventually has_role restored "$it-observer" observer
    wait_for "$it-observer" synced
    lease=$(ctl lease grant $TTL)
    ctl batch <<END
put $it/raft/name restored
put $it/raft/restored v --lease $lease
{"op":"lock","name":"$it/restored","lease":"$lease","value":"holder"}
END
    fill_halted_rollout "$it" restored
}

restored_questions() {
    questions "$@"
    printf '{"op":"leader","name":"%s/restored"}\n' "$@"
}

# Each kind of data is stored twice: below old/ in the snapshots, and below new/ in the log.
@test "the stored data" {
    export DISTDB_NODE=node1 DISTDB_SEGMENT_SIZE=64K DISTDB_REPLACE_AFTER=2s
    mkdir data
    echo a >data/node1.zone
    echo b >data/node2.zone
    start_single --zone a --snapshot-every 1
    start_node node2 --join "$(invite node1)" --zone b --snapshot-every 1
    for node in node1 node2; do eventually has_voters $node 2; done
    ctl member rotate-key node2
    of node1 status raft.cluster_version >data/cluster.version
    ctl --node node1 call member_urls '{"urls":["http://127.77.0.1:2379"]}'
    enable_etcd_auth
    ctl call leader_zone '{"zone":"b"}'
    ctl member seats 5
    fill_prefix old
    applied=$(of node1 status applied_index)
    for node in node1 node2; do eventually has_snapshots $node "$applied"; done
    # One at a time, or the keys in broadcast mode would be gone.
    for node in node1 node2; do
        kill_node $node
        start_node $node --zone "$(<data/$node.zone)"
        wait_for $node members=2
    done
    ctl put cache/dropped soon
    background "$bin/distdbctl" backup --follow data/follow
    follower=$helper
    eventually ctl backup verify data/follow
    ctl put old/raft/name carol -v >data/earlier.revision
    printf '{"op":"list","prefix":"%s/raft/"}\n' old new | record_answers earlier
    # The voters' settings change only in a later section of the backup.
    eventually has_backed_up data/follow "$(<data/earlier.revision)"
    ctl --node node2 call member_urls '{"urls":["https://127.77.0.2:2379","https://node2.test:2379"]}'
    ctl call leader_zone '{"zone":"a"}'
    ctl member seats 7
    fill_prefix new
    drop_unseen cache/dropped "$follower"
    questions old new | record_answers durable
    echo '{"op":"list","prefix":"cache/"}' | record_answers broadcast
    echo '{"op":"members"}' | record_answers members
    cluster_questions | record_answers cluster
    ctl backup data/one-off.backup
    eventually is_followed data/follow data/one-off.backup
    kill -KILL "$follower"
    record_restored_cluster
    record_skewed_backup
    mode=broadcast start_node lone --bootstrap
    echo '{"op":"members"}' | DISTDB_NODE=lone record_answers lone
    for name in {old,new}-{agent,rebuilt} node1 node2 restored {old,new}-observer lone; do
        kill_node "$name"
        mv "data-$name" data
    done
    tar --create --sort=name --owner=0 --group=0 --numeric-owner --directory data . |
        gzip -9n >"$RECORD_TO/data.tar.gz"
}

@test "the state hashes" {
    tar --extract --gzip --no-same-owner --file "$RECORD_TO/data.tar.gz"
    state_hashes >"$RECORD_TO/state-hashes.txt"
}
