#!/usr/bin/env bats
# Cluster secrets: bad ones, rotation, and what a restore or a recovery keeps.

load common
load forming

has_secrets() {
    [ "$(ctl --node node1 secret list | wc -l)" = "$1" ]
}

@test "a secret that can't be used is refused by name, and nothing is written" {
    : >empty
    head -c 40 secret >short
    cat secret secret >twice
    sed 's/.\{8\}$/AAAAAAAA/' secret >typo
    echo "$NOWHERE" >token
    while read -r file part; do
        refused --node a --listen "$net.1:0" --data-dir data --secret-file "$file" --join "$seeds"
        [[ $stderr == *--secret-file*"$part"* && $stderr != *"$(<short)"* ]]
        run ! ctl secret add "$file"
        [[ $output == *"$part"* ]]
    done <<END
empty is empty
short too short
twice several
typo mistyped
token not a cluster secret
missing No such file
. directory
$(<secret) not the secret itself
END
    refused --node a --listen "$net.1:0" --data-dir data --initial-members a,b
    [[ $stderr == *'needs --secret-file'* ]]
    refused --data-dir data --secret-file secret --initial-members a,b,a
    [[ $stderr == *'a is listed twice'* ]]
    printf '\xef\xbb\xbf# ours\r\n"%s"\r\n' "$(<secret)" >edited
    chmod 0600 edited
    "$bin/distdbd" --data-dir data --secret-file edited --join "$seeds" --check-config
    [ ! -e data ]
}

@test "a node with a wrong secret neither joins nor creates a cluster" {
    new_secret wrong
    seeds=$net.1,$net.2
    boot 1
    secret=wrong boot 2
    expect 3 ctl --node node1 init
    [[ $stderr == *"$net.2:7101 has a different secret"* ]]
    ctl --node node1 init --force
    secret=wrong boot 3 --initial-members node3
    eventually grep -q "WARN.*does not accept this node's secret" node3.log
    expect 3 ctl --node node2 init --force
    is_empty 2
    is_empty 3
    [ "$(of node1 members 'members | length')" = 1 ]
}

@test "a secret is rotated, and no restart or recovery brings a removed one back" {
    form --snapshot-every 3
    export DISTDB_NODE=node1
    new_secret next
    [ "$(ctl secret add next -o json | jq .changed)" = true ]
    [ "$(ctl secret add - -o json <next | jq .changed)" = false ]
    has_secrets 2
    [ -z "$(ctl member invitations -o json)" ]
    [ "$(ctl secret remove secret -o json | jq .changed)" = true ]
    [ "$(ctl secret remove secret -o json | jq .changed)" = false ]
    expect 3 ctl secret add secret
    secret=next boot 4
    await_members 1 2 3 4
    ctl secret remove "$(ctl secret list)"
    for n in 1 2 3 4; do kill_node node$n; done
    "$bin/distdbd" recover --secret-file secret --data-dir data-node1 --apply --force
    boot 1
    eventually says 1 'does not accept the secret of --secret-file'
    boot 5
    eventually says 5 'secret was removed'
    has_secrets 0
    refute grep -rF "$(<secret)" data-node? ./*.log
    refute grep -E '[0-9a-f]{64}' node1.log
}

@test "an existing cluster gets its first secret from a member's settings, but no second one" {
    listen=$net.1:7101 start_single
    start_node node2 --join "$(invite node1)"
    await_members 1 2
    boot 3
    eventually says 3 'does not accept'
    kill_node node2
    boot 2
    await_members 1 2 3
    new_secret wrong
    kill_node node2
    secret=wrong boot 2
    eventually says 2 'does not accept the secret of --secret-file'
    has_secrets 1
    kill_node node2
    secret=missing boot 2
    await_members 1 2 3
    grep -q "WARN.*can't read --secret-file missing" node2.log
}

@test "a cluster accepts eight secrets" {
    start_single
    for _ in {1..8}; do ctl secret | ctl secret add -; done
    expect 75 ctl secret add secret
    expect 1 ctl secret remove secret
    [[ $(echo '{"op":"secrets","add":"abc"}' | say node1) == *bad_request* ]]
}

@test "a restored cluster accepts only the secret that it is started with" {
    boot 1
    ctl init --force
    ctl put k v
    ctl backup all.backup
    wipe 1
    new_secret next
    secret=next boot 1 --restore all.backup
    secret=next boot 2
    boot 3
    await_members 1 2
    holds node2 k v
    eventually says 3 "does not accept this node's secret"
    has_secrets 1
}

@test "the format of a secret and its id stay the same" {
    start_single
    [ "$(ctl secret add - <<<distdb1_secret_DsITlO71o19cgdcT2Nn7hHSVst1B_juYZrEl3HQNolZHOsBd)" = 3bae79a30aecd09f ]
}
