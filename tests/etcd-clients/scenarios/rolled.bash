# The scenario `apiserver`, on a cluster that the latest release has created and that is upgraded
# first. Against etcd, nothing is upgraded.
# shellcheck shell=bash disable=SC2154,SC2034  # scenario.sh shares its variables.

[ "$store" = etcd ] || daemon=$RELEASED_BIN/distdbd

# shellcheck source=tests/etcd-clients/scenarios/apiserver.bash
source "$here/scenarios/apiserver.bash"
