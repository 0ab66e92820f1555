#!/usr/bin/env bats
# One-time and continuous backups, and restoring new clusters from them.

load common

mode=raft

prepare() {
    export DISTDB_NODE=node1
}

# Something of each kind.
fill_all_modes() {
    ctl mode set cache/ broadcast >/dev/null
    ctl mode set hits/ causal --resolver counter >/dev/null
    ctl mode set tags/ causal --resolver set >/dev/null
    ctl batch >/dev/null <<'EOF'
put name alice
put name bob
put brief v --ttl 1h
put cache/k v
incr hits/k 5
add tags/k blue
add tags/k red
EOF
    ctl access allow nobody read name --yes >/dev/null
}

hash_of() {
    ctl backup "$1" "$2" -o json | scalar hash
}

is_followed_to() {
    [ "$(ctl backup verify follow -o json 2>/dev/null | scalar revision)" = "$1" ]
}

follow() {
    background eval 'exec "$bin/distdbctl" backup --follow follow '"$*"' 2>>follow.log'
}

@test "a restored cluster has all that the old one had, under a new id and later revisions" {
    start_cluster 3
    fill_all_modes
    lease=$(ctl lease grant 1h)
    token=$(ctl call lock "{\"name\":\"job\",\"lease\":\"$lease\"}" | jq .result.token)
    ctl --session seen get name
    ctl backup old.backup
    [ "$(stat -c %a old.backup)" = 600 ]
    revision=$(of node1 status revision)
    for node in node1 node2 node3; do kill_node $node; done
    start_node new1 --restore old.backup
    spawn_node new2 --join "$(invite new1)"
    export DISTDB_NODE=new2
    wait_for new2 synced
    [ "$(of new1 status revision)" -gt $((revision + 2 ** 32)) ]
    ctl backup >new.backup
    [ "$(hash_of verify new.backup)" = "$(hash_of show old.backup)" ]
    [ "$(ctl list | paste -sd' ')" = $'brief\tv cache/k\tv hits/k\t5 name\tbob tags/k\tblue\\nred' ]
    [ "$(ctl history name | wc -l)" -ge 2 ]
    [ "$(ctl lease list -o json | jq .remaining_ms | sort -n | head -n 1)" -gt 3000000 ]
    expect 4 ctl lock -n job -- true
    ctl put fenced v --fence "$token"
    expect 65 ctl --session seen get name
    [ "$(ctl incr hits/k)" = 6 ]
    # The flag may stay in the unit's file.
    kill_node new1
    start_node new1 --restore old.backup
    holds new1 fenced v
}

@test "a damaged backup is refused, and nothing is made of it" {
    start_single
    ctl put name alice
    ctl backup sound
    head -c -1 sound >short
    { head -c 60 sound && printf '\377\376' && tail -c +63 sound; } >flipped
    for file in short flipped /dev/null; do
        expect 7 ctl backup verify $file
        expect 7 ctl backup show $file
        refused --node new --listen 127.0.0.1:0 --data-dir new --restore $file
        [ ! -e new/node ]
    done
    expect 66 ctl backup verify nowhere
    expect 0 ctl backup verify - <sound
    refused --node new --listen 127.0.0.1:0 --data-dir new --restore sound --at 99
    expect 0 "$bin/distdbd" --node new --listen 127.0.0.1:0 --data-dir new --restore sound --restore-only
    refused --node new --listen 127.0.0.1:0 --data-dir new --restore sound --restore-only
}

@test "a backup needs a majority unless it is stale, and replaces only a backup, by a whole one" {
    start_cluster 3
    head -c 900000 /dev/urandom | ctl put long
    expect 7 ctl health --backup-within 1h
    ctl backup file
    eventually ctl --node node3 health --backup-within 1h
    echo precious >other
    expect 73 ctl backup other
    cp file before
    kill_node node2
    kill_node node3
    expect 69 ctl backup file --timeout $((1 * slowness))s
    cmp file before
    ctl backup file --read stale --no-history
    [ "$(hash_of verify file)" = "$(hash_of verify before)" ]
    refute compgen -G '*.unfinished'
}

@test "a cluster founded in broadcast mode can be backed up and restored" {
    mode=broadcast start_single
    ctl put name alice
    ctl backup file
    start_node new --restore file
    eventually holds new name alice
}

@test "--follow outlives its own crash and its node's, and every revision can be restored" {
    start_cluster 3
    fill_all_modes
    follow --keep 1h:2s
    eventually is_followed_to "$(of node1 status revision)"
    expect 4 ctl backup --follow follow
    for round in 1 2 3 4 5 6; do
        seq -f "put key%.0f $round" "$round" 9 | ctl batch >/dev/null
        # After its crash, node1 is a follower, whose status may lag behind a write's reply.
        ctl delete "key$round" -o json | scalar revision >>revisions
        ctl incr hits/k >/dev/null
        case $round in
            2) kill -KILL "$helper" && { wait "$helper" || true; } ;;
            3) follow --keep 1h:2s ;;
            4) kill_node node1 && start_node node1 && wait_for node1 synced ;;
            *) eventually is_followed_to "$(tail -n 1 revisions)" ;;
        esac
    done
    while read -r revision; do
        start_node "at$revision" --restore follow --at $((revision - 2))
        [ "$(ctl --node "at$revision" list key)" = "$(ctl list key --rev $((revision - 2)))" ]
        kill_node "at$revision"
    done <revisions
    is_whole() { [ "$(ctl backup | hash_of show -)" = "$(hash_of verify follow)" ]; }
    eventually is_whole
    start_node newest --restore follow
    eventually holds newest hits/k 11
    refused --node new --listen 127.0.0.1:0 --data-dir new --restore follow --at '1h ago'
}

@test "--follow begins anew after a gap, thins old backups, and refuses an emptier cluster" {
    start_single
    follow
    eventually is_followed_to 1
    kill -KILL "$helper" && { wait "$helper" || true; }
    fill node1 20
    ctl compact 21 >/dev/null
    first=$(ls follow)
    follow --keep 1s:1s
    is_thinned() { ctl incr count >/dev/null && [ ! -e "follow/$first" ]; }
    eventually is_thinned
    eventually is_followed_to "$(of node1 status revision)"
    grep -q 'beginning with a full backup' follow.log
    kill -KILL "$helper" && { wait "$helper" || true; }
    start_node empty --bootstrap
    expect 78 ctl --node empty backup --follow follow
    touch follow/lost.changes
    expect 7 ctl backup verify follow
}

@test "--follow refuses a new cluster even if no revision is higher" {
    mode=causal start_single
    ctl put name alice
    follow
    eventually is_followed_to 1
    kill -KILL "$helper" && { wait "$helper" || true; }
    mode=causal start_node empty --bootstrap
    expect 78 ctl --node empty backup --follow follow
}

@test "export and import keep TTLs and keys of all modes, and notice a cut" {
    start_single
    fill_all_modes
    ctl add tags/k $'two\nlines'
    ctl export >all
    ctl list >before
    ctl delete --all >/dev/null
    ctl import all
    ctl list | cmp - before
    [ "$(ctl lease list -o json | jq .ttl_ms)" -gt 3000000 ]
    expect 0 ctl import all --on-conflict skip
    expect 3 ctl import <(grep hits/ all) --partial
    expect 65 ctl import <(head -n -1 all) --on-conflict skip
    expect 65 ctl import <(tail -n +2 all) --on-conflict skip
    expect 65 ctl import <(head -n 2 all && cat all) --on-conflict skip
    ctl list -o json >listed
    ctl delete --all >/dev/null
    ctl import listed --partial
    holds node1 name bob
    holds node1 tags/k $'blue\nlines\nred\ntwo'
}

@test "a backup is not appended to an older one that is open" {
    start_single
    ctl backup saved
    cp saved before
    expect 73 ctl backup /dev/fd/7 7<>saved
    cmp before saved
}
