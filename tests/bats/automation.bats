#!/usr/bin/env bats
# Automation can tell what happened: `changed`, --if-exists, the probes, and URLs as backup paths.

load common

mode=raft

# changed true|false COMMAND...
changed() {
    expect 0 ctl -o json "${@:2}"
    [ "$(grep -oP '"changed":\K\w+' <<<"$output" | uniq)" = "$1" ]
}

changes_once() {
    changed true "$@"
    changed false "$@"
}

# probes NODE PATH PATTERN: matches the body, followed by the status.
probes() {
    local address
    address=$(grep -oP 'serving metrics address=\K\S+' "$1.log")
    # shellcheck disable=SC2053  # It is a pattern.
    [[ $(curl -s --noproxy '*' -w '%{http_code}' "http://$address/$2") == $3 ]]
}

@test "a repeated administrative command reports no change, at the leader and at a follower" {
    start_cluster 2
    for node in node1 node2; do
        export DISTDB_NODE=$node
        changes_once mode set $node/ causal
        changes_once mode set $node/ causal --resolver lww
        changes_once mode set $node/ raft
        changes_once access allow --yes 70001 read $node/
        changes_once access allow 70001 read,write $node/
        changed false access allow 70001 write $node/
        changes_once compact "$(ctl put key value -v)"
        changed true member invite
        changes_once member withdraw "$(scalar token <<<"$output")"
    done
}

@test "so do those about the leader, the voters and the version" {
    start_cluster 2
    export DISTDB_NODE=node2
    changes_once member transfer "$(other_than "$(leader node2)")"
    expect 0 ctl member seats 2
    [[ $stderr == *'two voters tolerate no failure'* ]]
    changes_once member seats 5
    changed false upgrade finalize
    changed true member rotate-key
    jq -e '.name == "node2"' <<<"$output"
}

@test "of pipelined mode changes, each reports its own effect" {
    start_cluster 2
    printf 'mode set %s causal\n' a/ a/ b/ a/ b/ c/ | ctl --node node2 -o json batch >replies
    [ "$(jq .result.changed replies | xargs)" = 'true false true false false true' ]
}

@test "a repeat keeps its exit code, unless it has --if-exists" {
    start_cluster 3
    export DISTDB_NODE=node1
    ctl access allow --yes 70001 read
    ctl lease grant 10m --id 1a
    removals=('access remove 70001 --yes' 'lease revoke 1a' 'member remove node3')
    for line in "${removals[@]}"; do
        read -ra words <<<"$line"
        changes_once "${words[@]}" --if-exists
    done
    repeats=("${removals[@]}" 'member withdraw 1a' 'member promote node2' 'secret remove 000000000000001a')
    codes=(1 6 1 1 65 1)
    for at in "${!repeats[@]}"; do
        read -ra words <<<"${repeats[at]}"
        expect "${codes[at]}" ctl "${words[@]}"
        expect 0 ctl "${words[@]}" --if-exists
        [ -z "$output$stderr" ]
    done
    expect 0 ctl batch < <(printf '%s --if-exists\n' "${repeats[@]}")
    [ ${#lines[@]} = 6 ]
}

@test "a promotion with --if-exists tells a voter from a name that is unknown" {
    start_single
    expect 0 ctl member promote node1 --if-exists -o json
    [ "$output$stderr" = '{"changed":false,"exists":true}' ]
    expect 0 ctl member promote typo --if-exists -o json
    [[ $output == '{"changed":false,"exists":false}' && $stderr == *'not promoted'*typo* ]]
}

@test "--if-exists hides no other failure" {
    start_cluster 2
    export DISTDB_NODE=node1
    kill_node node2
    eventually refute ctl ready
    expect_answer 69 ctl member remove node9 --if-exists --timeout $((300 * slowness))ms
}

@test "a broadcast cluster reports changes, too" {
    mode=broadcast start_cluster 2
    export DISTDB_NODE=node1
    changes_once member withdraw "$(invite node1)"
    changes_once member remove node2 --if-exists
}

@test "a node without a cluster or a majority is live, but not ready" {
    start_cluster 2 --metrics 0
    eventually probes node1 'readyz?verbose' 'ok?200'
    kill_node node2
    start_node node3 --join "$NOWHERE" --metrics 0
    for node in node1 node3; do
        eventually probes $node readyz '* *503'
        probes $node livez 'ok?200'
    done
}

@test "a node that has lost its files is not ready" {
    start_single --metrics 0
    eventually probes node1 readyz 'ok?200'
    rm -r data-node1
    eventually probes node1 readyz '*503'
}

@test "a URL is refused wherever a backup's path is taken, and counts as no backup" {
    start_single
    mkdir empty && cd empty
    names_url() { [[ $stderr == *'not a URL'* ]]; }
    for url in s3://bucket/x S3:/bucket/x s3:bucket/x file:///x git+ssh://localhost/x; do
        for form in backup 'backup '{--follow,show,verify,export} 'snapshot save'; do
            # shellcheck disable=SC2086  # Several words.
            expect 2 ctl $form "$url"
            names_url
        done
    done
    DISTDB_RESTORE=s3://bucket/x refused --node new --listen 127.0.0.1:0 --data-dir new
    names_url
    expect 2 "$bin/distdb-etcd" migrate --from http://127.0.0.1:1 s3://bucket/x
    names_url
    [ -z "$(ls -A)" ]
    expect 7 ctl health --backup-within 1h
    for path in ./s3:x db-12:30.backup; do
        expect 0 ctl backup $path
        [ -z "$stderr" ]
        ctl backup verify $path
    done
}

@test "a backup to a remote of rclone or scp is refused, because it would stay on this machine" {
    start_single
    for path in offsite:bucket me@db1:file :s3:bucket 192.0.2.1:; do
        expect 2 ctl backup $path
        [[ ! -e $path && $stderr == *'put ./ before it'* ]]
        ctl backup ./$path
    done
    ctl backup verify offsite:bucket
    "$bin/distdbd" --node new --listen 127.0.0.1:0 --data-dir new --restore offsite:bucket --check-config
    ctl backup at-12:30
    expect 2 ctl backup --follow offsite:all
    expect 2 "$bin/distdb-etcd" migrate --from http://127.0.0.1:1 offsite:bucket/etcd
}
