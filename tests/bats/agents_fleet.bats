#!/usr/bin/env bats
# Agents on machines that come and go: their names, their replacement, and who sees them.
# FLEET=50 sets the number of agents that are wiped.

load common
load locks
load agents

prepare() {
    export DISTDB_NODE=node1
    after=$((2 * slowness))
}

begin() {
    start_cluster "$1" --fsync never --enable-faults --replace-after "${after}s"
    ctl access allow role:web read
    ctl put k v
    token=$(invite node1 --agent web --uses 1000)
}

# listed NODE AGENT FILTER
listed() {
    ctl --node "$1" member agents -o json | jq -es --arg name "$2" ".[] | select(.name == \$name) | $3"
}

# counts NODE CONNECTED AWAY
counts() {
    [[ $(ctl --node "$1" call status) == *"\"agents\":{\"connected\":$2,\"away\":$3}"* ]]
}

wipe() {
    kill_node "$1"
    rm -r "data-$1"
}

# Another machine with the name web1. Its socket is below `other`.
spawn_namesake() {
    DISTDB_RUNTIME_DIR=$DISTDB_RUNTIME_DIR/other background \
        "$bin/distdbd" --agent --node web1 --data-dir namesake --join "$token" 2>>namesake.log
}

namesake() {
    DISTDB_RUNTIME_DIR=$DISTDB_RUNTIME_DIR/other ctl --node web1 "$@"
}

@test "agents that are all wiped replace themselves with the same token" {
    local count=${FLEET:-4} i
    # The full size runs with the default settings.
    [ -z "${FLEET:-}" ] || after=30
    begin 3
    for ((i = 1; i <= count; i++)); do spawn_agent "web$i" --join "$token"; done
    eventually counts node1 "$count" 0
    for ((i = 1; i <= count; i++)); do wipe "web$i"; done
    began=$SECONDS
    for ((i = 1; i <= count; i++)); do spawn_agent "web$i" --join "$token"; done
    for ((i = 1; i <= count; i++)); do
        wait_for "web$i" synced --timeout $((after + WAIT_SECONDS_MAX))s
        holds "web$i" k v
    done
    [ -z "${FLEET:-}" ] || echo "# $count agents serve again after $((SECONDS - began)) s" >&3
    eventually counts node1 "$count" 0
    [ "$(ctl member invitations -o json | jq 'select(.role) | .uses_left')" = $((1000 - 2 * count)) ]
}

# An agent that is wiped now is replaced, so any earlier namesake has waited long enough.
outwait_replacement() {
    start_agent web2 --join "$token"
    wipe web2
    start_agent web2 --join "$token"
}

@test "a namesake waits while the agent is connected to any member, and then bars its key" {
    begin 3
    start_agent web1 --join "$token"
    key=$(listed node1 web1 .key)
    spawn_namesake
    eventually grep -q 'another agent has this name' namesake.log
    outwait_replacement
    expect 7 namesake explain
    [[ $output == *'waits for its name'* ]]
    [ "$(listed node1 web1 .key)" = "$key" ]
    holds web1 k v
    kill_node web1
    namesake wait synced
    [ "$(listed node1 web1 .key)" != "$key" ]
    spawn_agent web1 --join "$token"
    eventually grep -q 'was replaced' web1.log
}

@test "an agent keeps its name while its member is cut off, but not once that has died" {
    begin 3
    start_agent web1 --join "$token"
    # It stays connected, like one that reaches no other member.
    kill -STOP "${pids[web1]}"
    eventually counts node1 1 0
    used=$(listed node1 web1 .member | jq -r .)
    other=$(other_than "$used")
    for node in node1 node2 node3; do eventually listed $node web1 ".member == \"$used\""; done
    key=$(listed node1 web1 .key)
    ctl --node "$used" fault isolate
    eventually counts "$other" 0 1
    eventually ctl --node "$other" put k v
    token=$(invite "$other" --agent web --uses 3)
    spawn_namesake
    eventually grep -q 'another agent has this name' namesake.log
    outwait_replacement
    [ "$(listed "$other" web1 .key)" = "$key" ]
    kill_node "$used"
    kill_node web1
    namesake wait synced --timeout $((after + WAIT_SECONDS_MAX))s
}

@test "the time before a member's restart does not count towards a replacement" {
    begin 1
    start_agent web1 --join "$token"
    outwait_replacement
    port=$(address node1)
    kill_node node1
    kill_node web1
    spawn_namesake
    began_ms=$(now_ms)
    listen=$port start_node node1 --replace-after "${after}s"
    namesake wait synced --timeout $((after + WAIT_SECONDS_MAX))s
    has_passed "$began_ms" $((after * 1000))
}

@test "a replacement needs the same role, and a token with a use left" {
    begin 1
    used=$(invite node1 --agent web)
    start_agent web1 --join "$used"
    wipe web1
    refused --agent --node web1 --data-dir new --join "$(invite node1 --agent db)"
    [[ $stderr == *'--name web1'* ]]
    refused --agent --node web1 --data-dir new --join "$used"
    [[ $stderr == *'already used'* ]]
}

@test "an agent is named after its host, and keeps the name in its directory" {
    unshare --map-root-user --uts true || skip 'it needs a namespace for the host name'
    begin 1
    on_host() {
        background unshare --map-root-user --uts sh -c 'hostname "$0" && exec "$@"' "$1" \
            env -u DISTDB_NODE "${@:2}" --data-dir data --join "$token"
    }
    on_host first "$bin/distdbd" --agent
    wait_for first synced
    eventually test -s data/agent.json
    kill "$helper"
    wait "$helper"
    on_host second DISTDB_AGENT=true "$bin/distdbd"
    wait_for first synced
}

@test "every member shows who is connected where, and since when the others are away" {
    begin 3
    start_agent web1 --join "$token"
    start_agent web2 --join "$token"
    logged=$(of node1 status raft.log_ms)
    left_ms=$((${EPOCHREALTIME/[.,]/} / 1000))
    kill_node web2
    for node in node1 node2 node3; do
        eventually counts $node 1 1
        listed $node web1 ".connected and .member == \"$(member_of web1)\" and .away_since_ms == null"
        # A node reads the wall clock only now and then.
        listed $node web2 ".connected == false and .away_since_ms >= ([.seen_ms, $left_ms - 1000] | max)"
        ctl --node $node metrics | grep -Fx 'distdb_agents{state="away"} 1'
    done
    [ "$(of node1 status raft.log_ms)" = "$logged" ]
    [ "$(ctl member agents | cut -f 1,5 | xargs)" = 'name state web1 connected web2 away' ]
    [ "$(ctl status | cut -f 27,28 | xargs)" = 'agents_connected agents_away 1 1' ]
    eventually ctl health
    used=$(member_of web1)
    port=$(address "$used")
    kill_node "$used"
    eventually listed "$(other_than "$used")" web1 ".connected and .member != \"$used\""
    listen=$port start_node "$used"
    eventually counts "$used" 1 1
}

@test "an agent that was paused does not take its member for silent" {
    begin 1
    start_agent web1 --join "$token"
    kill -STOP "${pids[web1]}"
    eventually has_passed "$(now_ms)" $((2000 + 1500 * slowness))
    kill -CONT "${pids[web1]}"
    holds web1 k v
    refute grep 'is silent' web1.log
}

@test "a token is not printed as the name of a file, and a file that all can read gets a warning later" {
    begin 1
    for flags in '--agent --join-file' '--listen 127.0.0.1:0 --join-file' '--secret-file'; do
        # shellcheck disable=SC2086  # They are several words.
        refused --node new --data-dir new $flags "$token"
        [[ $stderr == *'takes a path'* && $stderr != *"${token:20}"* ]]
    done
    install -m 0600 /dev/stdin private <<<"$token"
    install -m 0600 private public
    start_agent web1 --join-file private
    start_agent web2 --join-file public
    kill_node web2
    chmod a+x "$BATS_RUN_TMPDIR"
    chmod a+r public
    start_agent web2 --join-file public
    refute grep 'all users can read' web1.log
    grep 'all users can read --join-file public' web2.log
}
