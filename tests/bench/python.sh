#!/usr/bin/env bash
# Measures the Python package on three nodes of this machine, and prints a table for each peer: the
# Valkey in PATH for the queue, and the etcd in PATH for the other workloads of python.py.
#   tests/bench/python.sh [WORKLOAD,...]    default: get,put,lock,watch,queue
# DISTDB_BIN is where the binaries are. TIMES is the number of runs of each row, and RUN_SECONDS
# their length.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
bin=$(cd "${DISTDB_BIN:-$root/target/release}" && pwd)
unset "${!DISTDB_@}" "${!ETCD_@}" "${!ETCDCTL_@}"
package=$root/common/client/python
scene=$(mktemp -d "${TMPDIR:-/tmp}/distdb-python-XXXXXX")
export DISTDB_BIN=$bin DISTDB_RUN=$scene DISTDB_RUNTIME_DIR=$scene DISTDB_NODE=node1 PATH=$bin:$PATH
# shellcheck source=tests/bench/helpers.sh
source "$root/tests/bench/helpers.sh"
# shellcheck source=tests/bench/shell-servers.sh
source "$root/tests/bench/shell-servers.sh"
trap end_scene EXIT

etcd_leader() {
    etcdctl endpoint status --cluster | awk -F ', ' '$5 == "true" { sub(/.*\//, "", $1); print $1 }'
}

# compare PEER ADDRESS WORKLOAD...
compare() {
    # gRPC would send even a local request to a proxy of the environment.
    PYTHONPATH=$unpacked no_grpc_proxy=$subnet.1,$subnet.2,$subnet.3 \
        "$programs/python" -B "$root/tests/bench/python.py" "${TIMES:-5}" "${RUN_SECONDS:-1}" "$@"
}

lacks() {
    echo "bench/python.sh: $1 must be in PATH; ONLY=$2 measures the rest" >&2
    exit 69
}

IFS=, read -ra workloads <<<"${1:-get,put,lock,watch,queue}"
beside_etcd=()
wants_queue=no
for workload in "${workloads[@]}"; do
    if [ "$workload" = queue ]; then wants_queue=yes; else beside_etcd+=("$workload"); fi
done
[ ${#beside_etcd[@]} = 0 ] || has_etcd || lacks 'etcd and etcdctl' queue
[ $wants_queue = no ] || has_valkey || lacks 'valkey-server and valkey-cli' get,put,lock,watch
unpacked=$("$package/make.sh" unpack release)
programs=$("$package/make.sh" tools bench)
echo "$(versions), $("$programs/python" --version)"
if [ ${#beside_etcd[@]} -gt 0 ]; then
    start_distdb
    start_etcd
    compare etcd "$(etcd_leader)" "${beside_etcd[@]}"
    begin_scene
fi
if [ $wants_queue = yes ]; then
    start_distdb
    start_valkey
    compare Valkey "$scene/valkey1/socket" queue
fi
