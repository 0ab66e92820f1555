#!/usr/bin/env bash
# Deploys a cluster, starts its clients, and lets them judge each step. Only run.sh may call it,
# because it takes the network and the mounts for its own.
#   rehearse.sh DIR DEBIAN KUBERNETES_BIN PATRONI_BIN STEP...
# shellcheck disable=SC2034,SC2154  # It shares variables with the files that it sources.
set -Eeuo pipefail
shopt -s inherit_errexit nullglob

if [ $PPID != 1 ] || [ "$(ip -oneline link show up)" ]; then
    echo 'rehearse.sh needs namespaces of its own; use run.sh' >&2
    exit 64
fi

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
dir=$1 debian=$2 kubernetes=$3 programs=$4 store=distdb
shift 4
cd "$dir"

for file in "$here"/../etcd-clients/{checks,processes,cluster,kubernetes,patroni}.bash \
    "$here"/{../container,machines,manual,operator,clients,judges}.bash; do
    # shellcheck source=/dev/null
    source "$file"
done
# Three machines and all their clients share this one.
WAIT_SECONDS_MAX=120

finish() {
    trap - ERR
    set +e
    thaw_disks
    save_journals
    if [ -z "$completed" ]; then
        echo "FAILED in: $current_step"
        cat failure 2>/dev/null
        failed=$((failed + 1))
    fi
    echo "$passed passed, $failed failed"
    exit $((failed > 0))
}

completed=
trap finish EXIT
trap 'echo "${BASH_SOURCE[0]##*/}:$LINENO: exit $? from: $BASH_COMMAND" >>"$dir/failure"' ERR

create_network
deploy
start_clients

for name; do
    step "=== $name, at $(date -u +%T) UTC"
    step_end=$((SECONDS + STEP_SECONDS))
    begin_judging
    # shellcheck source=/dev/null
    source "$here/steps/$name.bash"
    await_cluster
    # Some damage shows late, as when a lease expires.
    sleep $((step_end > SECONDS ? step_end - SECONDS : 0))
    judge_step
done

step '=== the end'
judge_end
completed=yes
