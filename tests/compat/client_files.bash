# Leaves the files that clients keep, for a recording, and checks that this tree continues from
# them. Releases from 0.7.0 on have them. IT is `old` or `new`.
# It needs common.bash, version_5.bash, and a test's directory.
# shellcheck shell=bash disable=SC2154

# fill_client_files IT
fill_client_files() {
    fill_cursor "$1"
    fill_session "$1"
    date +%s >"data/$1-node.time"
    ctl member invite --name "$1-node" --ttl 300d >"data/$1-node.token"
}

# fill_cursor IT: leaves a cursor file between two changes.
fill_cursor() {
    local from
    from=$(ctl put "$1/watched" delivered -v)
    ctl put "$1/watched" pending
    ctl watch "$1/watched" --from "$from" --count 1 --cursor "data/$1.cursor"
}

# cursor_goes_on NODE IT: the watch neither repeats a change nor skips one.
cursor_goes_on() {
    expect 0 timeout "$WAIT_SECONDS_MAX" "$bin/distdbctl" --node "$1" \
        watch "$2/watched" --count 1 --cursor "$2.cursor"
    [ "$output" = $'put\t'"$2/watched"$'\tpending' ]
}

# fill_session IT: leaves a session file that has seen only one of a causal key's two values.
fill_session() {
    local key=$1/siblings/shared context
    context=$(ctl put "$key" first --acks all -o json | jq -er .context)
    ctl --session "data/$1.session" get "$1/raft/name"
    ctl --session "data/$1.session" put "$key" seen --acks all
    ctl --node node2 put "$key" unseen --context "$context" --acks all
}

# session_goes_on NODE IT: a put replaces only the value that the session has seen.
session_goes_on() {
    local -x DISTDB_NODE=$1
    local key=$2/siblings/shared
    [ "$(values_of "$key")" = 'seen unseen' ]
    ctl --session "$2.session" put "$key" later
    [ "$(values_of "$key")" = 'later unseen' ]
    ctl --session "$2.session" get "$2/raft/name"
}

values_of() {
    ctl call get "{\"key\":\"$1\"}" | jq -r '[.result.siblings[].value] | sort | join(" ")'
}

# token_admits_member IT: node1 and node2 need --enable-faults.
token_admits_member() {
    local node=$1-node
    # The token expires by the wall clock, too.
    set_clock_offsets $(($(<"$node.time") - EPOCHSECONDS))
    data_dir=$PWD/data-$node start_node "$node" --join "$(<"$node.token")" --join "$(address node1)"
    wait_for "$node" synced
    set_clock_offsets 0
    holds "$node" "$1/raft/one" 1
}
