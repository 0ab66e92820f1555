# A cluster at version 5. It needs common.bash.
# shellcheck shell=bash disable=SC2154

# start_at_version_5 [FLAG...]: node1 and node2, with no access rules. They run on the data of the
# first release, whose cluster version rises only to 5 by itself.
start_at_version_5() {
    local who
    tar --extract --gzip --no-same-owner --file "$root/tests/compat/releases/9460991/data.tar.gz"
    start_node node1 --moved "$@"
    start_node node2 --moved --join "$(address node1)" "$@"
    for who in node1 node2; do wait_for $who members=2; done
    for who in $(ctl --node node1 access list -o json | jq -r .who | uniq); do
        ctl --node node1 access remove "$who" --yes >/dev/null
    done
    [ "$(of node1 status raft.cluster_version)" = 5 ]
}
