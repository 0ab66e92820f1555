#!/usr/bin/env bats
# A restore, an outage or a wrong clock must not cause the next disaster.

load common
load agents

mode=raft

prepare() {
    export DISTDB_NODE=node1
}

explains() {
    [[ $(ctl --node "${2:-node1}" explain) == *$1* ]]
}

has_away() {
    ctl metrics | grep -Fx "distdb_agents{state=\"away\"} $1"
}

# Replaces node1 by a new cluster at the same address.
restore() {
    port=$(address node1)
    kill_node node1
    rm -r data-node1
    listen=$port start_node node1 --restore "$@"
    wait_for node1 leader
}

# remaining KEY: the milliseconds that its lease still lasts.
remaining() {
    ctl lease show "$(ctl get "$1" -o json | jq -r .lease)" -o json | jq .remaining_ms
}

@test "services on agents outlast a restore, until one TTL after their agent enrols" {
    start_single
    ctl access allow role:web read,write,lock
    token=$(invite node1 --agent web --uses 5)
    for name in web1 web2 idle; do start_agent $name --join "$token"; done
    ttl=$((3 * slowness))s
    for name in web1 web2; do
        background "$bin/distdbctl" --node $name register web address --ttl $ttl -- tail -f /dev/null
        wait_for node1 key services/web/$name
    done
    locked=$(ctl --node web1 lease grant 10m)
    ctl --node web1 put services/locked/web1 v --lease "$locked"
    ctl --node web1 call lock "{\"name\":\"job\",\"lease\":\"$locked\"}"
    ctl put services/member/node1 v --ttl 10m
    created=$(ctl get services/web/web1 -o json | jq .create_revision)
    ctl backup saved
    kill -KILL "$helper"

    restore saved
    grep '2 leases.*30 minutes.*dead services stay listed' node1.log
    kill_node node1
    listen=$port start_node node1
    wait_for node1 leader
    for key in web/web1 web/web2; do (($(remaining services/$key) > 25 * 60000)); done
    for key in locked/web1 member/node1; do (($(remaining services/$key) <= 10 * 60000)); done
    explains 'not enrolled since the restore: idle (role:web), web1 (role:web), web2 (role:web);'
    has_away 3
    [ -z "$(ctl member agents -o json)" ]

    token=$(invite node1 --agent web --uses 5)
    for name in web1 web2; do
        kill_node $name
        start_agent $name --join "$token"
    done
    eventually refute ctl get services/web/web2
    [ "$(ctl get services/web/web1 -o json | jq .create_revision)" = "$created" ]
    explains 'since the restore: idle (role:web);'
    eventually has_away 1
    ctl member revoke idle
    refute explains 'since the restore'
    has_away 0
}

@test "a continuous backup has the agents that enrol while it runs" {
    start_single
    background "$bin/distdbctl" backup --follow follow
    eventually compgen -G 'follow/*.backup'
    start_agent web1 --join "$(invite node1 --agent web)"
    has_put() { ctl backup export follow | grep -q later; }
    ctl put k later
    eventually has_put
    kill "$helper"
    restore follow
    explains 'since the restore: web1 (role:web)'
}

is_forgotten() {
    [ -z "$(ctl member agents -o json)" ]
}

# Stops an agent until the cluster has forgotten it.
outwait() {
    kill -STOP "${pids[$1]}"
    eventually is_forgotten
}

@test "an expired agent returns with its token, without a restart or a use" {
    start_single
    token=$(invite node1 --agent web --uses 2)
    start_agent web1 --join "$token" --forget-after 1s
    outwait web1
    kill -CONT "${pids[web1]}"
    eventually refute is_forgotten
    wait_for web1 synced
    [ "$(ctl member invitations -o json | jq .uses_left)" = 1 ]
}

@test "an expired agent also returns after the token in its settings was renewed" {
    start_single
    start_agent web1 --join "$(invite node1 --agent web --uses 2)"
    kill_node web1
    start_agent web1 --join "$(invite node1 --agent web --uses 2)" --forget-after 1s
    outwait web1
    kill -CONT "${pids[web1]}"
    eventually refute is_forgotten
    wait_for web1 synced
}

@test "a refused agent with an unused token is served once its name is free" {
    start_single
    start_agent web1 --join "$(invite node1 --agent web)"
    kill_node web1
    ctl member revoke web1
    DISTDB_RUNTIME_DIR=$DISTDB_RUNTIME_DIR/other background "$bin/distdbd" --agent --node web1 \
        --data-dir namesake --join "$(invite node1 --agent db)" 2>>namesake.log
    DISTDB_RUNTIME_DIR=$DISTDB_RUNTIME_DIR/other wait_for web1 synced
    spawn_agent web1 --join "$(invite node1 --agent web)"
    eventually expect 77 ctl --node web1 get k
    kill "$helper"
    ctl member revoke web1
    WAIT_SECONDS_MAX=$((WAIT_SECONDS_MAX + 30)) eventually ctl --node web1 ready
}

@test "a restore awaits no agent that was revoked, and a leftover --revision-above stops no start" {
    start_single
    ctl access allow role:web read,write
    token=$(invite node1 --agent web --uses 2)
    for name in good bad; do start_agent $name --join "$token"; done
    ctl --node bad put services/web/bad address --ttl 10m
    ctl member revoke bad
    ctl backup saved
    restore saved --revision-above 5
    explains 'since the restore: good (role:web);'
    (($(remaining services/web/bad) <= 10 * 60000))
    kill_node node1
    start_node node1 --revision-above 5
    grep 'revision-above.*is ignored' node1.log
}

@test "an expired agent stays out after a revocation, or once its token is closed" {
    start_single
    for bar in 'revoke web1' withdraw; do
        token=$(invite node1 --agent web --uses 2)
        start_agent web1 --join "$token" --forget-after 1s
        outwait web1
        [ "$bar" != withdraw ] || bar+=" $token"
        # shellcheck disable=SC2086  # They are several words.
        ctl member $bar
        kill -CONT "${pids[web1]}"
        eventually expect 77 ctl --node web1 get k
        explains 'agent web1*is refused: this agent was revoked'
        is_forgotten
        kill_node web1
    done
}

@test "a replaced agent waits for its namesake, and returns when that is gone" {
    start_single --replace-after "${slowness}s"
    token=$(invite node1 --agent web --uses 3)
    start_agent ubuntu --join "$token"
    DISTDB_RUNTIME_DIR=$DISTDB_RUNTIME_DIR/other background \
        "$bin/distdbd" --agent --node ubuntu --data-dir namesake --join "$token" 2>>namesake.log
    eventually explains 'agent ubuntu*waits: another agent has this name'
    kill_node ubuntu
    DISTDB_RUNTIME_DIR=$DISTDB_RUNTIME_DIR/other wait_for ubuntu synced
    spawn_agent ubuntu --join "$token"
    eventually explains 'agent ubuntu*waits: this agent was replaced'
    explains 'waits for its name*member revoke would bar both' ubuntu
    kill "$helper"
    wait_for ubuntu synced
    refute explains 'agent ubuntu'
    [ "$(ctl member invitations -o json | jq .uses_left)" = 1 ]
}

@test "a backup keeps the file of another cluster" {
    start_single
    ctl put k precious
    ctl backup nightly
    old=$(of node1 status cluster)
    kill_node node1
    rm -r data-node1
    start_single
    expect 0 ctl backup nightly
    [[ $stderr == *"another cluster"*"nightly.$old"* ]]
    expect 0 ctl backup nightly
    [[ -z $stderr && $(echo nightly*) == "nightly nightly.$old" ]]
    ctl backup export "nightly.$old" | grep precious
    cp "nightly.$old" nightly
    ctl backup nightly
    cmp "nightly.$old" "nightly.$old.2"
    printf '\377\377' | dd of=nightly bs=1 seek=30 conv=notrunc
    expect 0 ctl backup nightly
    [[ $stderr == *nightly.unreadable* && -s nightly.unreadable ]]
}

@test "backup status writes no backup, and restore does not advise one" {
    start_single
    for word in status list ls help restore; do
        expect 2 ctl backup $word
        [[ ! -e $word && $stderr == *"./$word"* ]]
    done
    expect 7 ctl health --backup-within 1h
    ctl backup ./now
    eventually ctl health --backup-within 1h
    for words in restore 'restore a b' 'snapshot restore'; do
        # shellcheck disable=SC2086  # They are several words.
        expect 2 ctl $words
        [[ $stderr == *'distdbctl help restore'* && $stderr != *'distdbctl backup'* ]]
    done
}

@test "--restore is refused beside the live cluster, which otherwise fails health on both sides" {
    ctl secret >first && mv first secret
    ctl secret >other
    start_single --secret-file secret
    ctl backup saved
    flags=(--join "$(address node1)" --restore saved)
    refused --node copy --listen 127.0.0.1:0 --data-dir data-copy --secret-file secret "${flags[@]}"
    [[ $stderr == *'still runs the cluster'* && ! -e data-copy/node ]]

    start_node drill --secret-file other "${flags[@]}"
    eventually explains 'belongs to a second cluster' drill
    for node in node1 drill; do eventually ctl --node $node health; done

    "$bin/distdbd" --node copy --listen 127.0.0.1:0 --data-dir data-copy --secret-file secret \
        "${flags[@]}" --restore-only
    start_node copy --secret-file secret --join "$(address node1)"
    sees_other() { [[ $(ctl --node "$1" health) == *'second cluster with the same secret'* ]]; }
    for node in node1 copy; do
        eventually sees_other $node
        expect 7 ctl --node $node health
    done
    kill_node node1
    eventually ctl --node copy health
}

@test "a time warns after a clock was set back, in history and in a backup" {
    start_single --enable-faults
    background "$bin/distdbctl" backup --follow follow 2>follow.log
    eventually compgen -G 'follow/*.backup'
    ctl put k before
    expect 0 ctl get k --at now
    [[ $stderr != *'clock was wrong'* ]]
    ctl fault clock -- -2d
    is_behind() { ctl put k after && ctl call status | grep -q clock_set_back; }
    eventually is_behind
    for command in 'get k --at' 'list --at' 'revert k --dry-run --at' diff; do
        # shellcheck disable=SC2086  # They are several words.
        run --separate-stderr ctl $command '1h ago'
        [[ $stderr == *'a clock was wrong'* ]]
    done
    is_warned() { ctl backup export follow --at now 2>&1 | grep -q 'clock was'; }
    eventually is_warned
    expect 0 ctl batch <<<"get k --at now"
    [[ $stderr == *'a clock was wrong'* ]]
    ctl backup later
    expect 66 ctl backup export later --at now
    [[ $stderr == *'a clock was wrong'* ]]
    eventually grep -q 'clocks of this machine and of the leader differ' follow.log
}

@test "a member whose committed entries the others have lost says so once, and all name it" {
    start_cluster 3
    eventually have_one_state node1 node2 node3
    for name in node1 node2; do mkdir $name.old && cp data-$name/wal-* $name.old; done
    fill_log node1 20
    eventually have_one_state node1 node2 node3
    declare -A addresses
    for name in node1 node2 node3; do addresses[$name]=$(address $name); done
    for name in node1 node2 node3; do kill_node $name; done
    for name in node1 node2; do
        cp $name.old/* data-$name
        listen=${addresses[$name]} start_node $name
    done
    eventually ctl put other history
    listen=${addresses[node3]} start_node node3
    eventually explains 'node3 has diverged'
    for number in {1..10}; do ctl put other "$number"; done
    expect 7 ctl --node node2 health
    [[ $output == *'node3 has diverged'* && $output != *'catching up'* ]]
    [ "$(grep -c ERROR node3.log)" -le 2 ]
}
