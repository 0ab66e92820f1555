#!/usr/bin/env bats
# Routine operations: members of unequal size, a restore, a removal, and the rotation of a secret.

load common
load agents

mode=raft

prepare() {
    export DISTDB_NODE=node1
}

# The leader node1 has large limits, and the follower node2 has these flags.
start_unequal_pair() {
    start_single --history-size 8M --history-events 5000 --quota 16M
    start_node node2 --join "$(invite node1)" "$@"
    wait_for node2 synced
    eventually ctl --node node2 health
}

@test "a small member reports the leader's limits, so a deletion awaits no compaction" {
    start_unequal_pair --history-size 4K --history-events 10 --quota 1M
    fill node2 200
    [ "$(of node2 status raft.quota_bytes)" = $((16 << 20)) ]
    (($(of node2 status raft.history_bytes) > 4096))
    # A deletion waits for as long as the history exceeds the limits that `status` reports.
    [ "$(of node2 status history_limits)" = null ]
    expect 0 ctl --node node2 delete --prefix key
    [[ $output == 200 && -z $stderr ]]
}

@test "a large member warns of a deletion that exceeds the history of a small leader" {
    start_single --history-events 10
    start_node node2 --join "$(invite node1)"
    wait_for node2 synced
    fill node2 200
    expect 0 ctl --node node2 delete --prefix key
    [[ $stderr == *"can't be undone"* ]]
}

@test "after a restore, an expired agent is reported while its services are held" {
    start_single
    ctl access allow role:web read,write services/
    token=$(invite node1 --agent web --uses 2)
    for name in web1 idle; do start_agent $name --join "$token" --forget-after $((2 * slowness))s; done
    background "$bin/distdbctl" --node web1 register web address -- tail -f /dev/null
    wait_for node1 key services/web/web1
    ctl backup saved
    kill_node node1
    rm -r data-node1
    start_node node1 --restore saved
    wait_for node1 leader
    # The agent without services expires at the same moment.
    only_web1_is_named() { [[ $(ctl explain) == *'since the restore: web1 (role:web);'* ]]; }
    eventually only_web1_is_named
    ctl metrics | grep -Fx 'distdb_agents{state="away"} 1'
    ctl get services/web/web1
}

@test "secret remove names the secrets that are left, on stderr" {
    start_single
    for name in old new spare; do ctl secret >$name; done
    old=$(ctl secret add old) new=$(ctl secret add new) spare=$(ctl secret add spare)
    expect 0 ctl secret remove new
    [[ -z $output && $stderr == *"$new is removed"* ]]
    [[ ${stderr#*accepts} == *$old* && ${stderr#*accepts} == *$spare* ]]
    ctl secret remove "$spare"
    expect 0 ctl secret remove "$old"
    [[ $stderr == *'no secret is left'* ]]
}

@test "a member that is removed while it runs logs nothing about a recovery" {
    start_cluster 3
    ctl member remove node3
    reap node3
    grep 'was removed from its cluster' node3.log
    refute grep -i 'recover' node3.log
}

@test "distdbd --help has the true default of the history, and the descriptors that it keeps" {
    help=$("$bin/distdbd" --help | xargs -d '\n' | tr -s ' ')
    [[ $help == *'an eighth of the smallest member'\''s memory, up to 1G'* && $help == *'or up to 1,536 if'* ]]
}

@test "the package names the services that still run the previous distdbctl, and restarts none" {
    process() {
        mkdir -p "proc/$1"
        ln -s "$2" "proc/$1/exe"
        echo "0::/$3" >"proc/$1/cgroup"
    }
    notice() { sed -n "s|/proc/|proc/|; /^outdated=/,\$p" "$root/distdbd/debian/postinst" | sh -e; }
    process 1 /usr/bin/distdbctl system.slice/restarted.service
    process 2 '/usr/bin/distdbctl (deleted)' user.slice/session-1.scope
    expect 0 notice
    [ -z "$output$stderr" ]
    for pid in 3 4; do process $pid '/usr/bin/distdbctl (deleted)' system.slice/web.service; done
    process 5 '/usr/bin/distdbctl (deleted)' system.slice/system-job.slice/job@a.service
    expect 0 notice
    [[ $stderr == *'previous distdbctl'*': job@a.service web.service' ]]
}

@test "a member that starts after its removal logs nothing about a recovery" {
    start_cluster 3
    kill_node node3
    ctl member remove node3
    spawn_node node3
    reap node3
    grep 'data is kept.*to join again' node3.log
    refute grep -i 'recover' node3.log
}
