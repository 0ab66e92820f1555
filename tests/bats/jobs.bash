# Helpers for the tests of once, queue, register and render. Load it after common and locks.
# shellcheck shell=bash
# The variables are shared with common.bash and the tests.
# shellcheck disable=SC2034,SC2154

start_nodes() {
    start_cluster 3 --enable-faults
    # ./work notes a token, which only once has.
    export DISTDB_NODE=node1 DISTDB_TOKEN=none
}

# Runs distdbctl in the background, with its messages in the file `said`; its pid is in $helper.
job() {
    background "$bin/distdbctl" "$@" 2>>said
}

# Makes the distdbctl with this pid, or its node1, which leads, fail.
strike() {
    case $1 in
        killed) kill -KILL "$2" ;;
        stopped) kill -STOP "$2" ;;
        node_killed) kill_node node1 ;;
        node_stopped) kill -STOP "${pids[node1]}" ;;
        cut_off) ctl --node node1 fault isolate ;;
    esac
}

has_lines() {
    [ "$(wc -l <"$1")" = "$2" ]
}
