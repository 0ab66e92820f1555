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
