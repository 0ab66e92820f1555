#!/usr/bin/env bats
# A setting is obeyed, or the node does not start. A setting that did no harm stops no node.

load common
load agents

mode=raft

# is_refused NAME [FLAG...]: both by a start and by --check-config.
is_refused() {
    refused --node "$1" --listen 127.0.0.1:0 --data-dir "$dir/data-$1" "${@:2}" --check-config
    refused --node "$1" --listen 127.0.0.1:0 --data-dir "$dir/data-$1" "${@:2}"
}

restart() {
    kill_node "$1"
    start_node "$@"
    wait_for "$1" synced
}

# agent_is_refused [FLAG...]
agent_is_refused() {
    kill_node web1
    refused --agent --node web1 --data-dir "$dir/data-web1" "$@"
}

@test "a member refuses a new token of another cluster, unless its directory has no record" {
    start_single
    start_node other --bootstrap
    own=$(invite node1) foreign=$(invite other) for_agents=$(invite node1 --agent web)
    start_node node2 --join "$own"
    wait_for node2 synced
    restart node2 --join "$own"
    restart node2
    restart node2 --join "$(invite node1)"
    kill_node node2
    is_refused node2 --join "$foreign"
    [[ $stderr == *'new token of another cluster'* ]]
    is_refused node2 --join "$for_agents"
    [[ $stderr == *'new token for an agent'* ]]
    is_refused node2 --join "${foreign%???}"
    rm data-node2/settings.json
    start_node node2 --join "${foreign%???}"
    kill_node node2
    rm data-node2/settings.json
    start_node node2 --join "$foreign"
    restart node2 --join "$foreign"
    [ "$(of node2 status cluster)" = "$(of node1 status cluster)" ]
}

@test "an agent exits if its new token is for another cluster or role, and uses it once revoked" {
    start_single
    start_node other --bootstrap
    start_agent web1 --join "$(invite node1 --agent db)"
    kill_node web1
    start_agent web1 --join "$(invite node1 --agent db)"
    agent_is_refused --join "$(invite other --agent db)"
    [[ $stderr == *"for the cluster $(of other status cluster)"* ]]
    start_agent web1
    agent_is_refused --join "$(invite other --agent db | head -c 70)"
    start_agent web1
    agent_is_refused --join "$(invite node1)"
    [[ $stderr == *'is for a member'* ]]
    start_agent web1
    token=$(invite node1 --agent web)
    agent_is_refused --join "$token"
    [[ $stderr == *'for the role web'*'member revoke web1'* ]]
    ctl --node node1 member revoke web1
    start_agent web1 --join "$token"
    [ "$(ctl --node node1 member agents -o json | jq -r .role)" = web ]
}

@test "an agent without a record of its token keeps running with any" {
    start_single
    start_agent web1 --join "$(invite node1 --agent db)"
    kill_node web1
    jq -c 'del(.accepted)' data-web1/agent.json >released
    cp released data-web1/agent.json
    token=$(invite node1 --agent web)
    start_agent web1 --join "$token"
    eventually grep -q accepted data-web1/agent.json
    kill_node web1
    start_agent web1 --join "$token"
}

@test "a changed --restore or --at is refused, and one that stays or goes is not" {
    start_single
    for value in 1 2; do
        ctl put k $value
        ctl backup backup$value
    done
    kill_node node1
    is_refused node1 --restore backup1
    [[ $stderr == *'already holds other data'* ]]
    start_node new --restore backup1
    restart new
    restart new --restore "$dir/./backup1"
    holds new k 1
    kill_node new
    is_refused new --restore backup2
    is_refused new --restore backup1 --at 2
}

@test "a backup that was replaced under its name is refused, unless it is of the node's cluster" {
    start_single
    for value in 1 2; do
        ctl put k $value
        ctl backup backup$value
    done
    cp backup1 latest
    start_node new --restore latest
    wait_for new synced
    ctl --node new backup own
    echo unreadable >text
    for file in own text backup1; do
        cp $file latest
        restart new --restore latest
    done
    kill_node new
    cp backup2 latest
    is_refused new --restore latest
    [[ $stderr == *'--restore was replaced'* ]]

    # Release 0.8.0 has recorded only the path.
    jq -c 'del(.backup)' data-new/settings.json >record
    cp record data-new/settings.json
    start_node new --restore latest
    eventually holds new k 1
    kill_node new
    cp backup1 latest
    is_refused new --restore latest
}

@test "a continuous backup may grow after its restore, but not be replaced by another cluster's" {
    # follow_anew NODE: replaces ./directory by a continuous backup of that node.
    follow_anew() {
        rm -rf directory
        background "$bin/distdbctl" --node "$1" backup --follow directory
        eventually ctl backup verify directory
        kill "$helper"
        wait "$helper" || true
    }
    start_single
    start_node other --bootstrap
    follow_anew node1
    start_node new --restore directory
    ctl --node node1 put k later
    for node in node1 new; do
        follow_anew $node
        restart new --restore directory
    done
    kill_node new
    follow_anew other
    is_refused new --restore directory
    [[ $stderr == *'--restore was replaced'* ]]
}

@test "a time that the backup does not cover is refused, with the revision that it has" {
    start_single
    revision=$(ctl put k v -v)
    ctl backup file
    background "$bin/distdbctl" backup --follow directory
    eventually ctl backup verify directory
    kill "$helper"
    wait "$helper" || true
    for backup in file directory; do
        is_refused new --restore $backup --at "$(date +@%s.%N)"
        [[ $stderr == *"use --at $revision"* && ! -e data-new/node ]]
        expect 66 ctl backup export $backup --at "$(date +@%s.%N)"
        [[ $stderr == *"use --at $revision"* && -z $output ]]
        expect 0 ctl backup export $backup --at "$revision"
        [[ $output == *'"value":"v"'* ]]
    done
    start_node new --restore directory --at "$revision"
    eventually holds new k v
}

@test "a restore keeps the seats and the leader's zone, unless --seats is given" {
    start_single --zone east
    background "$bin/distdbctl" --node node1 backup --follow directory
    eventually ctl backup verify directory
    ctl member seats 5
    eventually ctl member leader-zone east
    ctl backup file
    ctl put last yes
    has_all() { ctl backup export directory 2>/dev/null | grep -q yes; }
    eventually has_all
    for backup in file directory; do
        start_node $backup-node --restore $backup
        wait_for $backup-node synced
        [ "$(ctl --node $backup-node member seats)" = 5 ]
        [ "$(ctl --node $backup-node member leader-zone)" = east ]
    done
    start_node single --restore file --seats 1
    [ "$(ctl --node single member seats)" = 1 ]
}

@test "an ignored variable stops an empty node, but not a node with data" {
    for variable in "DISTDB_DATA_DIR=$dir/disk" DISTDB_QOUTA=1G; do
        export "${variable?}"
        refused --node node1 --listen 127.0.0.1:0 --data-dir lib/node1 --bootstrap
        [[ $stderr == *"${variable%=*}"*ignored* && ! -e lib ]]
        refused --agent --node web1 --data-dir lib/web1 --join "$NOWHERE"
        unset "${variable%=*}"
    done
    data_dir=$dir/lib/node1
    DISTDB_PORT=tcp://192.0.2.1:7101 DISTDB_METRICS_SERVICE_HOST=192.0.2.1 start_single
    wait_for node1 synced
    DISTDB_DATA_DIR=$dir/disk DISTDB_QOUTA=1G restart node1
    grep 'WARN.*DISTDB_QOUTA' node1.log
}

@test "a node that joins with --observer is recorded as one in the entry that adds it" {
    start_cluster 2
    start_node node3 --observer --join "$(invite "$(other_than "$(leader node1)" node3)")"
    wait_for node3 synced
    has_role node1 node3 observer
    restart node3
    eventually has_voters node1 3
}
