#!/usr/bin/env bats
# From cluster version 6, nobody gets access that nobody granted, and the raise locks nobody out.

load common
load etcd

# as UID GID COMMAND...
as() {
    setpriv --reuid "$1" --regid "$2" --clear-groups ./distdbctl "${@:3}"
}

allow_other_users() {
    setpriv --reuid nobody true 2>/dev/null || skip "only root can act as other users"
    chmod a+x "$BATS_RUN_TMPDIR"
    ln -L "$bin/distdbctl" . 2>/dev/null || cp "$bin/distdbctl" .
}

has_rules() {
    [ "$(ctl --node "$1" access list -o json | jq -r '"\(.who) \(.rights[]) \(.prefix)"' | xargs)" = "$2" ]
}

@test "a new cluster has a rule only for the DNS server, and a refusal prints the rule that it lacks" {
    allow_other_users
    start_single --socket-group 70000
    has_rules node1 'distdb-dns read services/'
    ctl access remove distdb-dns
    for key in k "it's \$HOME" -x/; do
        expect 77 as 70001 70000 put -- "$key" v
        eval "ctl ${stderr#*grant it with distdbctl }"
        as 70001 70000 put -- "$key" v
    done
    ctl put config/k v
    expect 77 as 70001 70000 export config/
    eval "ctl ${stderr#*grant it with distdbctl }"
    as 70001 70000 export config/
}

@test "a new rule for a name covers that key and its folder, also after a restart and a restore" {
    allow_other_users
    start_single --socket-group 70000 --snapshot-every 2
    ctl access allow 70001 read config/web
    printf 'put config/%s v\n' web web/port webhooks/key | ctl batch
    ctl backup saved
    kill_node node1
    start_node node1 --socket-group 70000
    start_node copy --socket-group 70000 --restore saved
    for node in node1 copy; do
        wait_for $node synced
        [ "$(as 70001 70000 --node $node list config/ --keys | xargs)" = 'config/web config/web/port' ]
        expect 77 as 70001 70000 --node $node list config/web
        expect 77 as 70001 70000 --node $node get config/webhooks/key
        has_rules $node '70001 read config/web distdb-dns read services/'
    done
}

@test "the restore of a backup without rules grants nobody admin" {
    start_single --socket-group 70000
    ctl access remove distdb-dns
    ctl backup strict
    start_node closed --restore strict --socket-group 70000
    wait_for closed synced
    has_rules closed ''
}

@test "a gateway on loopback opens its port only while authentication is enabled" {
    start_single
    start_gateway
    insecure_url=$url
    port=$((20000 + RANDOM % 10000))
    while ! is_closed; do port=$((port + 1)); done
    background "$bin/distdb-etcd" --listen "127.0.0.1:$port" --advertise none 2>guarded.log
    eventually grep -- '--client-ca.*authentication.*--insecure' guarded.log
    is_closed
    post auth/user/add '{"name":"root","password":"p"}'
    post auth/role/add '{"name":"root"}'
    post auth/user/grant '{"user":"root","role":"root"}'
    post auth/enable '{}'
    url=http://127.0.0.1:$port
    eventually fails kv/put '{"key":"aw=="}' 400 3 'etcdserver: user name is empty'
    token=$(url=$insecure_url post auth/authenticate '{"name":"root","password":"p"}' | jq -r .token)
    url=$insecure_url post auth/disable '{}' --header "Authorization: $token"
    eventually is_closed
}

@test "an older directory is not raised while a gateway would close, and all members say why" {
    tar --extract --gzip --no-same-owner --file "$root/tests/compat/releases/9460991/data.tar.gz"
    start_node node1 --moved
    background "$bin/distdb-etcd" --node node1 --listen 127.0.0.1:0 2>guarded.log
    guarded=$helper
    eventually grep 'waiting for the daemon' guarded.log
    start_node node2 --moved --join "$(address node1)"
    for node in node1 node2; do
        eventually grep 'not raised.*gateway of node1.*--insecure' $node.log
        [[ $(of $node status reason) == *'at version 1'*'gateway of node1'*--insecure* ]]
    done
    expect 3 ctl --node node2 upgrade finalize
    kill "$guarded"
    start_gateway --node node1
    [ "$(of node1 status raft.cluster_version)" = 6 ]
    post kv/put '{"key":"aw==","value":"dg=="}'
}
