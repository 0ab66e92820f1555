# relayed_X.bats is a link to X.bats, and runs its tests through agents: node1 to node3 are agents of
# one member, with a role that is no administrator. Tests that need a node of their own are skipped.
# shellcheck shell=bash disable=SC2154  # common.bash has the variables.

load agents

start_cluster() {
    local i
    export DISTDB_NODE=node1
    spawn_node member --bootstrap "${@:2}"
    wait_for member leader
    ctl access allow role:jobs read,write,lock >/dev/null
    for ((i = 1; i <= $1; i++)); do
        start_agent "node$i" --join "$(invite member --agent jobs)"
    done
}

start_single() {
    start_cluster 1 "$@"
}

ctl() {
    case " $* " in
        *' fault '*) strike ;;
        ' access allow --yes '*) skip 'an agent has no rules for local users' ;;
        ' access '* | ' backup '* | ' mode '*) "$bin/distdbctl" --node member "$@" ;;
        *) "$bin/distdbctl" "$@" ;;
    esac
}

strike() { skip 'it injects a fault'; }
kill_node() { strike; }
start_node() { skip 'it needs a member with other settings'; }
