#!/usr/bin/env bash
# Measures the Python package on three nodes of this machine, beside aetcd on three members of the
# etcd in PATH, and prints a table. python.py describes the workloads.
#   tests/bench/python.sh [WORKLOAD,...]    default: get,put,lock,watch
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

has_etcd || { echo 'bench/python.sh: etcd and etcdctl must be in PATH' >&2 && exit 69; }
PYTHONPATH=$("$package/make.sh" unpack release)
programs=$("$package/make.sh" tools bench)
start_distdb
start_etcd
echo "$(distdbctl --version), $(etcd --version | sed -n '1s/ Version://p'), $("$programs/python" --version)"
# gRPC would send even a local request to a proxy of the environment.
PYTHONPATH=$PYTHONPATH no_grpc_proxy=$subnet.1,$subnet.2,$subnet.3 "$programs/python" -B "$root/tests/bench/python.py" \
    "$(etcd_leader)" "${1:-get,put,lock,watch}" "${TIMES:-5}" "${RUN_SECONDS:-1}"
