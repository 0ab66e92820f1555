# Leaves the kinds of data that release 0.8.0 has added, for a recording, and checks that this tree
# acts on them. IT is `old` or `new`, and also the role of its agents. The client libraries write
# their jobs and queues with the same code as distdbctl, so these records stand for theirs too.
# It needs common.bash, agents.bash, and a test's directory.
# shellcheck shell=bash disable=SC2154

# The observers' --quota. A flag counts only if it exceeds the default, a quarter of the memory.
OBSERVER_QUOTA_BYTES=$((16 << 30))

# fill_version_6 IT
fill_version_6() {
    fill_batch "$1"
    printf "put $1/%s v\n" folder folder/key folders/key | ctl batch
    ctl access allow "role:$1" read "$1/folder"
    # This job has only the key `tried`.
    expect 1 ctl once "$1-failed" --per 1d -- false
    ctl queue push "$1-pushed" finished --once "$1-finished"
    ctl queue take "$1-pushed" -- true
    ctl queue push "$1-pushed" waiting --once "$1-waiting"
}

# fill_batch IT: leaves log entries with several puts, which come from different clients at once.
fill_batch() {
    local leader before
    leader=$(leader "$DISTDB_NODE")
    seq 100 | jq -c --arg it "$1" --arg client "$RANDOM" '{id: ., op: "put",
        key: "\($it)/batched/\(.)", value: tostring,
        request: {client: ("0" * 32 + $client + "\(. + 100)")[-32:], seq: 1}}' >puts
    before=$(of "$leader" status last_index)
    say "$leader" -b 1000000 <puts | jq -se 'length == 100 and all(.ok)'
    [ $(($(of "$leader" status last_index) - before)) -lt 50 ]
}

version_6_questions() {
    local it
    for it; do printf '{"op":"list","prefix":"%s"}\n' "$it"/{batched/,folder}; done
}

# reads_only_its_folder AGENT IT
reads_only_its_folder() {
    holds "$1" "$2/folder" v
    holds "$1" "$2/folder/key" v
    expect 77 ctl --node "$1" get "$2/folders/key"
}

# pushes_stay_unique NODE: a repeated push adds no item, whether or not the first is done.
pushes_stay_unique() {
    local it item
    for it in old new; do
        for item in finished waiting; do
            ctl --node "$1" queue push $it-pushed $item --once $it-$item
        done
        [ "$(ctl --node "$1" queue take $it-pushed --loop -n -- cat)" = waiting ]
    done
}

# has_voter_settings NODE SEATS LEADER_ZONE
has_voter_settings() {
    [ "$(ctl --node "$1" member seats)" = "$2" ]
    [ "$(ctl --node "$1" member leader-zone)" = "$3" ]
}

# member_is_refused NAME FLAG...: on its recorded directory.
member_is_refused() {
    refused --node "$1" --listen 127.0.0.1:0 --data-dir "data-$1" --moved "${@:2}"
}

# The members' directories have recorded their settings, and each token says whom it admits.
members_refuse_new_settings() {
    member_is_refused node2 --join "$(<old-former.token)"
    [[ $stderr == *'new token for an agent'* ]]
    member_is_refused restored --restore restored.backup
    [[ $stderr == *'--restore or --at has changed'* ]]
}

# The agent's directory has recorded its token. node1 must run.
agent_refuses_member_token() {
    refused --agent --node old-agent --data-dir data-old-agent \
        --join "$(<old-node.token)" --join "$(address node1)"
    [[ $stderr == *'new token is for a member'* ]]
}

# has_quota_of_observers NODE
has_quota_of_observers() {
    [ "$(of "$1" status raft.quota_bytes)" = $OBSERVER_QUOTA_BYTES ]
}
