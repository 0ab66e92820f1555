#!/usr/bin/env bats
# A cluster that release 0.8.0, in DISTDB_RELEASED_BIN, has run at version 5 is raised to 6 by itself,
# unless that would do harm. The release then still runs it.

load ../bats/common
load ../bats/machine
load rolling

prepare() {
    export DISTDB_NODE=node1
}

# release_runs_version_5 [FLAG...]: node1 and node2, with no access rules. They run on the data of the
# first release, whose cluster version 0.8.0 raises only to 5 by itself.
release_runs_version_5() {
    local who
    tar --extract --gzip --no-same-owner --file "$root/tests/compat/releases/9460991/data.tar.gz"
    bin=$released start_both --moved "$@"
    for who in node1 node2; do wait_for $who members=2; done
    for who in $(ctl access list -o json | jq -r .who | uniq); do
        ctl access remove "$who" --yes >/dev/null
    done
    is_at_version node1 5
}

start_both() {
    start_node node1 "$@"
    start_node node2 --join "$(address node1)" "$@"
}

restart_both() {
    kill_node node1
    kill_node node2
    start_both "$@"
}

# With one voter, a restart of node2 causes no election.
only_node1_votes() {
    eventually ctl member transfer node1
    ctl member seats 1
    is_observer() { [ "$(of node2 status role)" = observer ]; }
    eventually is_observer
}

has_rules() {
    [ "$(ctl --node "$1" access list -o json | jq -r '"\(.who) \(.rights[]) \(.prefix)"' | xargs)" = "$2" ]
}

# is_held NODE PATTERN: the node's status and its log say why the version is not raised.
is_held() {
    [[ $(of "$1" status reason) =~ $2 ]] && grep -qE "not raised.*$2" "$1.log"
}

release_still_runs_it() {
    bin=$released restart_both "$@"
    wait_for node1 members=2
    is_at_version node1 5
    ctl put still served
}

@test "the raise grants admin to the groups of the sockets, and so does the restore of an older backup" {
    release_runs_version_5
    ctl backup saved
    kill_node node1
    kill_node node2
    start_node node1 --socket-group 70000
    start_node node2 --socket-group 70002 --join "$(address node1)"
    for node in node1 node2; do eventually has_rules $node '@70000 admin @70002 admin'; done
    is_at_version node1 6
    grep 'grants admin' node1.log
    start_node copy --restore saved --socket-group 70000
    eventually has_rules copy '@70000 admin @distdb admin distdb-dns read services/'
    bin=$released restart_both
    eventually has_rules node2 '@70000 admin @70002 admin'
}

@test "an upgraded follower has a leader of the release raise the version to 6, and no further" {
    release_runs_version_5 --socket-group 70000
    only_node1_votes
    kill_node node2
    start_node node2 --socket-group 70000 --join "$(address node1)"
    wait_for node2 synced
    is_at_version node2 6
    has_rules node2 '@70000 admin'
    [ "$(leader node2)" = node1 ]
}

@test "nothing is raised while all can open a socket and no user has a rule" {
    release_runs_version_5 --socket-mode 0666
    restart_both --socket-mode 0666
    for node in node1 node2; do eventually is_held $node 'lock out.*--socket-mode 0660'; done
    expect 3 ctl upgrade finalize
    release_still_runs_it --socket-mode 0666
    restart_both --socket-mode 0660
    eventually is_at_version node1 6
}

@test "with a rule for a user, an open socket holds nothing back, and the rule keeps its meaning" {
    release_runs_version_5 --socket-mode 0666
    ctl access allow 70001 read config/web --yes
    restart_both --socket-mode 0666
    wait_for node1 synced
    ctl access allow 70001 read config/web | grep 'config/web.longer names'
    has_rules node1 '70001 read config/web'
}

@test "the raise waits for a member whose socket's group is unknown, until it is removed" {
    release_runs_version_5
    bin=$released start_node node3 --join "$(invite node1)"
    wait_for node3 members=3
    kill_node node3
    restart_both
    eventually is_held node1 'node3.*member remove'
    is_at_version node1 5
    eventually ctl member remove node3 --force
    eventually is_at_version node1 6
}

@test "nothing is raised while the quota for all modes would stop writes" {
    release_runs_version_5 --quota 10M
    ctl mode set c/ causal
    head -c 1000000 /dev/zero | tr '\0' v >value
    for key in c/{1..12}; do ctl put "$key" --acks all <value; done
    restart_both --quota 10M
    eventually is_held node1 'would stop writes.*--quota'
    release_still_runs_it --quota 10M
    restart_both --quota 40M
    eventually is_at_version node1 6
    ctl put c/13 <value
}

@test "a history that a small member would cut stays complete, and nothing is raised" {
    can_mount
    release_runs_version_5
    only_node1_votes
    head -c 1000000 /dev/zero | tr '\0' v >value
    first=$(ctl put big -v <value)
    for _ in {1..12}; do ctl put big <value; done
    kill_node node2
    in_groups '0::/unit'
    limit unit/memory.max $((64 << 20))
    start_node node2 --join "$(address node1)"
    bin=$today
    kill_node node1
    start_node node1 --join "$(address node2)"
    eventually is_held node1 'would cut the history.*--history-size'
    release_still_runs_it
    [[ $(ctl get big --rev "$first") == vvv* ]]
}

@test "a broadcast cluster is raised only if its keys fit into the quota" {
    mode=broadcast
    tar --extract --gzip --no-same-owner --file "$root/tests/compat/releases/9460991/data.tar.gz" ./data-lone
    bin=$released start_node lone --moved
    head -c 1000000 /dev/zero | tr '\0' v >value
    for key in {1..12}; do ctl --node lone put "$key" <value; done
    bin=$released start_node other --join "$(invite lone)"
    wait_for other synced
    kill_node other
    start_node other --quota 10M
    eventually is_held other 'would stop writes.*--quota'
    [[ $(of lone status reason) == *'at version 5'* ]]
    kill_node other
    start_node other
    is_raised() { [[ $(of lone status reason) == *'at version 6'* ]]; }
    eventually is_raised
}
