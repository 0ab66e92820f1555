#!/usr/bin/env bats
# Records the interface and the stored data of the release in DISTDB_BIN, whose sources are in
# RELEASE_TREE, into the directory RECORD_TO. record.sh runs it.

load ../bats/common
load interface

mode=raft
# The command lines take thousands of probes.
export BATS_TEST_TIMEOUT=900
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
    fill_queue "$it"
    ctl member invite --name "$it-node"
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
        printf '{"op":"list","prefix":"%s"}\n' "$it"/{raft/,many/,long} "queue/$it" "once/$it"
        printf '{"op":"history","key":"%s"}\n' "$it"/many/{0,2,5}
        remembered_writes "$it"
        printf '{"op":"history","key":"%s"}\n' "$it"/raft/{name,gone,binary}
        printf '{"op":"leader","name":"%s"}\n' "$it"/{lock,pool,primary}
        printf '{"op":"get","key":"%s"}\n' "$it"/{siblings,lww,max,min,counter,set}/key \
            "$it"/lww/{gone,binary}
        printf '{"op":"incr","key":"%s/raft/count","delta":7,"once":"%s"}\n' "$it" "$it"
    done
    of node1 lease_list 'leases[] | {op: "lease_show", lease} | tojson'
}

# Writes the requests of stdin with their results, except for what a restart or time changes.
record_answers() {
    tee asked | say "$DISTDB_NODE" >answered
    jq -se 'all(.ok)' answered
    jq -cn --slurpfile asked asked --slurpfile answered answered '[$asked, $answered] | transpose[]
        | {request: .[0], result: .[1].result}
        | del(.result | .. | objects | (.remaining_ms, .context, .address, .role, .state))' >"data/$1.ndjson"
}

has_snapshots() {
    [ "$(of "$1" status snapshot_index)" -ge "$2" ] && ls "data-$1"/causal-*
}

is_followed() {
    [ "$(hash_of data/follow)" = "$(hash_of data/one-off.backup)" ]
}

hash_of() {
    ctl backup verify "$1" -o json | jq .hash
}

# Each kind of data is stored twice: below old/ in the snapshots, and below new/ in the log.
@test "the stored data" {
    export DISTDB_NODE=node1 DISTDB_SEGMENT_SIZE=64K
    mkdir data
    start_cluster 2 --snapshot-every 1
    ctl member rotate-key node2
    of node1 status raft.cluster_version >data/cluster.version
    ctl --node node1 call member_urls '{"urls":["http://127.77.0.1:2379"]}'
    fill_prefix old
    applied=$(of node1 status applied_index)
    for node in node1 node2; do eventually has_snapshots $node "$applied"; done
    # One at a time, or the keys in broadcast mode would be gone.
    for node in node1 node2; do
        kill_node $node
        start_node $node
        wait_for $node members=2
    done
    background "$bin/distdbctl" backup --follow data/follow
    follower=$helper
    eventually ctl backup verify data/follow
    ctl put old/raft/name carol -v >data/earlier.revision
    printf '{"op":"list","prefix":"%s/raft/"}\n' old new | record_answers earlier
    ctl --node node2 call member_urls '{"urls":["https://127.77.0.2:2379","https://node2.test:2379"]}'
    fill_prefix new
    questions old new | record_answers durable
    echo '{"op":"list","prefix":"cache/"}' | record_answers broadcast
    echo '{"op":"members"}' | record_answers members
    ctl backup data/one-off.backup
    eventually is_followed
    kill -KILL "$follower"
    mode=broadcast start_node lone --bootstrap
    echo '{"op":"members"}' | DISTDB_NODE=lone record_answers lone
    for name in node1 node2 lone; do
        kill_node $name
        mv data-$name data
    done
    tar --create --sort=name --owner=0 --group=0 --numeric-owner --directory data . |
        gzip -9n >"$RECORD_TO/data.tar.gz"
}
