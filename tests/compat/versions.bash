# The cluster versions of this tree and of a release, which may be the same. $version is the release's.
# It needs common.bash, and a test's directory.
# shellcheck shell=bash disable=SC2154

# This tree's cluster version.
NEWEST=7
# The version to which it raises older clusters by itself.
OLDEST_SERVED=6

# Sets $version to that of a new cluster of the daemon in $released.
read_released_version() {
    bin=$released mode=raft start_node probe --bootstrap
    wait_for probe synced
    version=$(of probe status raft.cluster_version)
    kill_node probe
    rm -r "$DISTDB_RUNTIME_DIR/probe"
    [ "$version" -le $NEWEST ]
}

# The version of a cluster of the release that runs this tree, until it is finalized.
served_version() {
    echo $((version > OLDEST_SERVED ? version : OLDEST_SERVED))
}

# Whether a cluster of the release is below this tree's version, even once it has been raised.
is_release_older() {
    [ "$version" -lt $NEWEST ] && [ $OLDEST_SERVED -lt $NEWEST ]
}

# What `upgrade finalize` prints once all members of a cluster of the release run this tree.
finalized_message() {
    if is_release_older; then
        echo "the cluster is now at version $NEWEST"
    else
        echo "the cluster is already at version $NEWEST"
    fi
}

# finalize_changes_nothing NODE MEMBER: while that member runs the release.
finalize_changes_nothing() {
    if is_release_older; then
        expect 3 ctl --node "$1" upgrade finalize
        [[ $stderr == *"held back by $2"* ]]
    else
        expect 0 ctl --node "$1" upgrade finalize
        [ "$output" = "$(finalized_message)" ]
    fi
}

# After finalizing, the released daemon joins, and starts on the data of node3, only if it has the
# newest version.
release_returns_only_at_its_version() {
    if is_release_older; then release_is_refused; else release_is_admitted; fi
}

release_is_admitted() {
    bin=$released start_node late --join "$(invite node1)"
    wait_for late synced
    kill -TERM "${pids[node3]}"
    reap node3
    bin=$released start_node node3
    wait_for node3 members=4
}

# The released daemon neither joins, nor starts on a member's data, and says why.
release_is_refused() {
    local token
    token=$(invite node1)
    bin=$released refused --node late --listen 127.0.0.1:0 --data-dir data-late --join "$token"
    [[ $stderr == *"the cluster is at version $NEWEST"*'install the newer distdbd'* ]]
    kill -TERM "${pids[node3]}"
    reap node3
    bin=$released refused --node node3 --listen 127.0.0.1:0 --data-dir data-node3
    [[ $stderr == *version* ]]
    # Neither the data nor the invitation has suffered.
    start_node node3
    wait_for node3 members=3
    data_dir=$dir/data-late start_node late --join "$token"
    wait_for late synced
}
