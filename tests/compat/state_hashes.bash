# The states that members reach from their recorded directories. If a release replays an old log
# differently, its members diverge from those that have the same entries in a snapshot.
# It needs common.bash, and a test's directory.
# shellcheck shell=bash disable=SC2154

# Prints a line for each member with a directory below the current one: its name, the last entry that
# it applies when it is started alone, and the hash of its state. Without a leader, these never change.
# The member `restored` is its cluster's only voter, and would append entries: its observers stand in.
state_hashes() {
    hashes_in .
    hashes_in raised
}

# hashes_in DIRECTORY
hashes_in() {
    local node reply prefix=${1#.}
    for node in node1 node2 old-observer new-observer; do
        [ -d "$1/data-$node" ] || continue
        data_dir=$PWD/$1/data-$node start_node $node --moved
        eventually has_replayed $node
        reply=$(ctl --node $node call status)
        echo "${prefix:+$prefix/}$node $(scalar applied_index <<<"$reply") $(scalar state_hash <<<"$reply")"
        kill_node $node
    done
}

has_replayed() {
    ctl --node "$1" call status | jq -e '.result | .applied_index == .commit_index' >/dev/null
}
