# Members that stop, and who votes.
# shellcheck shell=bash disable=SC2154  # common.bash shares its variables.

stop() {
    local node
    for node; do kill -TERM "${pids[$node]}"; done
    for node; do reap "$node"; done
}

# Whether the names of the voters that a node knows match a pattern.
voters_are() {
    # shellcheck disable=SC2053  # It is a pattern.
    [[ $(ctl --node "$1" members | awk '$4 ~ /leader|follower/ { print $1 }' | xargs) == $2 ]]
}

has_members() {
    [ "$(ctl members | wc -l)" = $(($1 + 1)) ]
}

explains() {
    [[ $(ctl --node "$1" explain) == *"$2"* ]]
}

# join_at MEMBER NAME FLAGS...
join_at() {
    start_node "$2" --join "$(invite "$1")" "${@:3}"
    wait_for "$2" synced
}

# The first letter of a node's name is its zone.
start_zones() {
    local node
    export DISTDB_NODE=$1
    start_node "$1" --bootstrap --zone "${1:0:1}"
    for node in "${@:2}"; do join_at "$1" "$node" --zone "${node:0:1}"; done
}

# join NAME FLAGS...
join() {
    start_node "$1" --join "$(invite "$DISTDB_NODE")" "${@:2}"
    wait_for "$1" synced
}

# crash NAME FLAGS...: the member catches up again each time.
crash() {
    kill_node "$1"
    start_node "$@"
    wait_for "$1" synced
}

# crash_until_flapping NAME MEMBERS: three crashes that each of the MEMBERS counts. A member counts a
# crash only when the node reconnects to it, and the node can be synced before that.
crash_until_flapping() {
    for _ in 1 2 3; do
        crash "$1"
        wait_for "$1" "members=$2"
    done
}

is_healthy() {
    ctl --node "$1" health >/dev/null
}

fails_health_with() {
    local reason
    ! reason=$(ctl --node "$1" health 2>&1) && [[ $reason == *"$2"* ]]
}

# start_members COUNT: three of them vote.
start_members() {
    local i
    export DISTDB_NODE=node1
    start_cluster 3
    for ((i = 4; i <= $1; i++)); do join "node$i"; done
    eventually is_healthy node1
}
