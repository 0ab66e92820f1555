#!/usr/bin/env bash
# Measures commands, templates, queues and agents on three members of this machine, each at two
# sizes, and prints a table. etcd, Consul and Valkey are measured too, if they are in PATH.
#   tests/bench/shell.sh [GROUP,...]   only these groups of rows
# DISTDB_BIN is where the binaries are. IDLE_SECONDS (10) and BENCH_SECONDS (2) are the lengths of
# the measurements at rest and under load. PUT_LOAD is the path of the example `put_load`.
# CHART=FILE also draws the commands' times as an SVG.
set -euo pipefail
shopt -s inherit_errexit

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
ALL=commands,templates,dns,queues,gets,puts,agents,checks
IFS=', ' read -ra wanted <<<"${*:-$ALL}"
for group in "${wanted[@]}"; do
    [[ ,$ALL, == *",$group,"* ]] || { echo "unknown group '$group'; expected some of $ALL" >&2 && exit 64; }
done

# In a network namespace of its own, all traffic on loopback is that of the benchmark.
if [ -z "${IS_ISOLATED:-}" ] && unshare --map-root-user --net ip link set lo up 2>/dev/null; then
    IS_ISOLATED=yes exec unshare --map-root-user --net "$0" "$@"
fi
[ -z "${IS_ISOLATED:-}" ] || ip link set lo up

bin=$(cd "${DISTDB_BIN:-$root/target/release}" && pwd)
unset "${!DISTDB_@}" "${!CONSUL_@}" "${!ETCD_@}" "${!ETCDCTL_@}"
dir=$(mktemp -d "${TMPDIR:-/tmp}/distdb-shell-XXXXXX")
scene=$dir/scene
export PATH=$bin:$PATH LC_ALL=C DISTDB_BIN=$bin DISTDB_RUN=$scene DISTDB_RUNTIME_DIR=$scene
export DISTDB_NODE=node1 DISTDB_TIMEOUT=60s
IDLE_SECONDS=${IDLE_SECONDS:-10}
BENCH_SECONDS=${BENCH_SECONDS:-2}
bars=()

# shellcheck source=tests/bench/helpers.sh
source "$root/tests/bench/helpers.sh"
# shellcheck source=tests/bench/shell-servers.sh
source "$root/tests/bench/shell-servers.sh"
# shellcheck source=tests/bench/shell-commands.sh
source "$root/tests/bench/shell-commands.sh"
# shellcheck source=tests/bench/shell-templates.sh
source "$root/tests/bench/shell-templates.sh"
# shellcheck source=tests/bench/shell-queues.sh
source "$root/tests/bench/shell-queues.sh"
# shellcheck source=tests/bench/shell-agents.sh
source "$root/tests/bench/shell-agents.sh"

# row WORKLOAD SIZE DISTDB [ETCD [CONSUL [VALKEY]]]
row() {
    printf '| %-60s | %-16s | %8s | %8s | %8s | %8s |\n' "$1" "$2" "$3" "${4:--}" "${5:--}" "${6:--}"
}

# Prints the result of an expression, with about three digits.
figure() {
    awk "BEGIN { it = $1; printf (it < 10 ? \"%.2f\" : it < 100 ? \"%.1f\" : \"%.0f\"), it }"
}

has_lines() {
    [ "$(wc -l <"$1")" -ge "$2" ]
}

clean() {
    local status=$?
    [ $status = 0 ] || tail "$scene/log" >&2 || true
    end_scene
    rm -rf "$dir"
}

trap clean EXIT
trap 'exit 130' INT TERM
ulimit -n "$(ulimit -Hn)"
begin_scene
echo "$(nproc) cores; $(versions)"
row workload size distdb etcd Consul Valkey
row --- --- --: --: --: --:
for group in "${wanted[@]}"; do
    "${group}_rows"
    begin_scene
done
[ -z "${CHART:-}" ] || printf '%s\n' "${bars[@]}" | "$root/tests/bench/chart.sh" etcdctl consul >"$CHART"
