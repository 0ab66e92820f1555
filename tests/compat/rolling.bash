# Restarts and writers for the tests of a rolling upgrade. It needs common.bash, and the programs of
# the latest release in DISTDB_RELEASED_BIN.
# shellcheck shell=bash disable=SC2034,SC2154

mode=raft
# Ten daemons and nine writers need a minute on two cores.
export BATS_TEST_TIMEOUT=$((300 * slowness))
released=$DISTDB_RELEASED_BIN
today=$bin
# Often enough that each version reads snapshots of the other.
FLAGS=(--snapshot-every 50)

set_modes() {
    ctl --node node1 mode set causal/ causal
    ctl --node node1 mode set broadcast/ broadcast
    for node in node2 node3; do wait_for $node "revision>=$(of node1 status revision)"; done
}

# Restarts nodes one after the other with the daemon in a directory. In between, each writer gets
# a write confirmed, so every mixture of versions has served all modes.
roll() {
    local node
    for node in "${@:2}"; do
        kill -TERM "${pids[$node]}"
        reap "$node"
        [ "$status" = 0 ]
        bin=$1 spawn_node "$node" "${FLAGS[@]}"
        for each in node1 node2 node3 "$node"; do wait_for "$each" "members=${#pids[@]}"; done
        writers_go_on
    done
}

writers_go_on() {
    local file
    for file in confirmed-*; do
        eventually has_more_lines "$file" "$(wc -l <"$file")"
    done
}

has_more_lines() {
    [ "$(wc -l <"$1")" -gt "$2" ]
}

# Writes new keys until it is told to stop, and notes those that are confirmed. A write at a node
# that stops may fail, or have an unknown outcome.
put_keys() {
    local prefix=$1 node=$2 key count=0
    until [ -e enough ]; do
        key=$prefix/$node/$((count += 1))
        "$released/distdbctl" --node "$node" put "$key" "$key" 2>>writers.log || continue
        # Broadcast mode confirms nothing: a key counts once a second node has it.
        [ "$prefix" != broadcast ] ||
            ctl --node "$(other_than "$node")" wait key "$key" --timeout 2s >/dev/null 2>&1 || continue
        printf '%s\t%s\n' "$key" "$key" >>"confirmed-$prefix-$node"
    done
}

# In raft mode, the client repeats a write until it knows the outcome, so none may fail.
count_up() {
    until [ -e enough ]; do
        ctl --node "$1" incr count >>"confirmed-raft-$1" || return
    done
}

# Each job adds 1 under a lock, by a read and a write. The holder and its command take turns in
# being of the release and of this tree.
count_under_lock() {
    local pair holder writer runs=0
    until [ -e enough ]; do
        for pair in "$released $today" "$today $released" "$today $today"; do
            read -r holder writer <<<"$pair"
            # shellcheck disable=SC2016
            PATH=$writer:$PATH DISTDB_NODE=$1 "$holder/distdbctl" lock counter -- sh -ec '
                next=$(($(distdbctl get locked) + 1))
                distdbctl incr locked-runs --once "$0" >/dev/null
                distdbctl txn "put locked $next" >/dev/null
                echo $next' "$1-$((runs += 1))" >>"confirmed-locked-$1" || return
        done
    done
}

start_writers() {
    local kind node
    writers=()
    for kind; do
        for node in node1 node2 node3; do
            touch "confirmed-$kind-$node"
            case $kind in
                raft) background count_up $node ;;
                locked) background count_under_lock $node ;;
                *) background put_keys "$kind" $node ;;
            esac
            writers+=("$helper")
        done
    done
    writers_go_on
}

stop_writers() {
    touch enough
    for writer in "${writers[@]}"; do wait "$writer"; done
}

has_confirmed() {
    ctl --node "$1" list "$2/" >listed && ! grep -vxFf listed "confirmed-$2"-* >"lost-$1"
}

no_key_is_lost() {
    for node in node1 node2 node3; do
        eventually has_confirmed $node "$1" || { cat "lost-$node" && false; }
    done
}

is_at_version() {
    [ "$(of "$1" status raft.cluster_version)" = "$2" ]
}
