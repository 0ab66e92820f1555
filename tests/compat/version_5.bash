# Leaves the kinds of data that release 0.6.0 has added, for a recording, and checks that this tree
# acts on them. IT is `old` or `new`, and also the role of its agents.
# It needs common.bash, agents.bash, rollouts.bash, and a test's directory.
# shellcheck shell=bash disable=SC2154

# A restore prolongs a service's lease to 30 minutes, so this TTL must be shorter.
SERVICE_TTL_MINUTES=20

# fill_version_5 IT
fill_version_5() {
    fill_former_agent "$1"
    ctl access allow "role:$1" write "services/$1/"
    ctl --node "$1-agent" put "services/$1/agent" address --ttl ${SERVICE_TTL_MINUTES}m
    fill_shared_rollout "$1"
}

# fill_former_agent IT: leaves the directory and the token of an agent that a namesake has replaced.
fill_former_agent() {
    local agent=$1-former token
    token=$(invite node1 --agent "$1" --uses 3 --ttl 300d)
    date +%s >"data/$agent.time"
    echo "$token" >"data/$agent.token"
    start_agent "$agent" --join "$token"
    kill_node "$agent"
    mv "data-$agent" data
    start_agent "$agent" --join "$token"
    kill_node "$agent"
}

# former_agent_returns IT: its key has used the token already, so only the record of its former
# enrolment admits it. node1 and node2 need --enable-faults, and a short --replace-after.
former_agent_returns() {
    local agent=$1-former
    # The token must be open, and it expires by the wall clock, too.
    set_clock_offsets $(($(<"$agent.time") - EPOCHSECONDS))
    mv "data-$agent" "$dir"
    start_agent "$agent" --join "$(<"$agent.token")" --join "$(address node1)"
    holds "$agent" "$1/raft/one" 1
    kill_node "$agent"
    mv "$dir/data-$agent" .
    set_clock_offsets 0
}

# set_clock_offsets SECONDS: unlike `fault clock`, the operation takes more than a year.
set_clock_offsets() {
    local node
    for node in node1 node2; do
        ctl --node $node call fault "{\"set\":\"clock\",\"amount\":$(($1 * 1000))}"
    done
}

# service_remaining_ms NODE IT: how long the lease of the agent's service still lasts.
service_remaining_ms() {
    local lease
    lease=$(ctl --node "$1" get "services/$2/agent" -o json | scalar lease)
    ctl --node "$1" lease show "$lease" -o json | scalar remaining_ms
}

# awaits_agents NODE: a restored cluster counts the six recorded agents as away, and keeps their
# services.
awaits_agents() {
    local it
    eventually has_agents_away "$1" 6
    for it in old new; do
        [ "$(service_remaining_ms "$1" $it)" -gt $((SERVICE_TTL_MINUTES * 60000)) ]
    done
}

has_agents_away() {
    ctl --node "$1" metrics | grep -Fx "distdb_agents{state=\"away\"} $2"
}

# awaited_agent_enrols NODE IT: the lease of its service is then no longer prolonged.
awaited_agent_enrols() {
    start_agent "$2-agent" --join "$(invite "$1" --agent "$2")"
    [ "$(service_remaining_ms "$1" "$2")" -le $((SERVICE_TTL_MINUTES * 60000)) ]
    kill_node "$2-agent"
    rm -r "$dir/data-$2-agent"
}

# fill_shared_rollout IT: leaves two prefixes under one name. Only the second is halted.
fill_shared_rollout() {
    local it=$1 second=$1/rollouts/second/
    begin_rollout "$it" shared
    stop_service
    ctl put "${second}V" 1
    start_service "$it" second shared
    eventually has_records "$it" shared "good good/$second"
    ctl put "${second}V" bad
    eventually has_run '1 bad 1'
    eventually has_records "$it" shared "failed good good/$second"
    stop_service
    eventually has_no_short_lease
}

# shared_rollout_goes_on NODE IT: the first prefix takes a change, and the second stays halted.
shared_rollout_goes_on() {
    local -x DISTDB_NODE=$1
    local it=$2 revision
    start_service "$it" shared
    eventually has_run 1
    revision=$(ctl put "$it/rollouts/shared/V" 2 -v)
    eventually is_good_since "$it" shared "$revision"
    stop_service
    start_service "$it" second shared 2>service.log
    eventually grep -q "rollout $it-shared is halted" service.log
    eventually has_run 1
    stop_service
}

# drop_unseen KEY FOLLOWER: deletes a key in broadcast mode, and lets its tombstone go before the
# process FOLLOWER of `backup --follow` sees it. The backup then has an item for a dropped key.
drop_unseen() {
    kill -STOP "$2"
    ctl delete "$1"
    eventually has_no_tombstones
    kill -CONT "$2"
}

has_no_tombstones() {
    [ "$(of "$DISTDB_NODE" status tombstones)" = 0 ]
}

# A fault of the clock takes effect when the daemon next reads the clock.
is_clock_ahead() {
    ctl backup skewed.backup &&
        [[ $(ctl backup verify skewed.backup -o json | jq -r .time) > $(date -ud '30 minutes' +%FT%T) ]]
}

# Leaves a continuous backup of a cluster whose clock is wrong. Its note has the follower's own time.
record_skewed_backup() {
    local -x DISTDB_NODE=skewed
    start_node skewed --bootstrap --enable-faults
    wait_for skewed synced
    ctl fault clock 1h
    eventually is_clock_ahead
    ctl put key value
    background "$bin/distdbctl" backup --follow data/skewed-follow
    eventually ctl backup verify data/skewed-follow
    eventually grep -rq own_ms data/skewed-follow
    kill -KILL "$helper"
}
