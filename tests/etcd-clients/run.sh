#!/usr/bin/env bash
# Runs real clients of etcd, each first against etcd and then against distdb's gateways.
#   tests/etcd-clients/run.sh [SCENARIO,...]
# AGAINST=etcd or distdb runs one side. README.md beside this file describes the rest.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
root=$(cd "$here/../.." && pwd)

# The set of programs that each scenario needs besides etcd's.
declare -A NEEDS=([etcdctl]=etcd [apiserver]=kubernetes [migrate]=kubernetes [rolled]=kubernetes
    [patroni]=patroni [traefik]=traefik [aetcd]=libraries [etcd3gw]=libraries
    [auth]=etcd [backup]=etcd [prometheus]=etcd [seaweedfs]=seaweedfs [perf]=etcd
    [crowd]=etcd [storage]=storage [range-stream]=libraries)
# `storage` runs only by its name, because it takes minutes to install.
declare -A SELECTIONS=([all]='etcdctl auth crowd backup prometheus etcd3gw traefik apiserver migrate rolled patroni aetcd range-stream seaweedfs perf'
    [quick]='etcdctl etcd3gw' [kubernetes]='apiserver migrate rolled' [libraries]='etcd3gw aetcd range-stream')
# A scenario that takes longer hangs; the slowest takes a minute and a half.
SCENARIO_SECONDS_MAX=480

usage() {
    echo "etcd-clients: $1" >&2
    exit 64
}

# The scenario gets none of the caller's settings (proxies, ETCD_*, PG*), and ends with this script.
run_scenario() {
    local scenario=$1 store=$2
    env -i PATH="${programs[etcd]}:$PATH" LANG=C.UTF-8 TMPDIR="${TMPDIR:-/tmp}" KEEP="${KEEP:-}" \
        PYTEST_ADDOPTS="${PYTEST_ADDOPTS:-}" RUST_BACKTRACE=1 RELEASED_BIN="$released" \
        setpriv --pdeathsig TERM timeout --foreground --verbose $SCENARIO_SECONDS_MAX \
        "$here/scenario.sh" "$scenario" "$store" "${programs[${NEEDS[$scenario]}]}" "$bin" </dev/null
}

scenarios=()
IFS=', ' read -ra words <<<"${1:-all}"
for word in "${words[@]}"; do
    [ -n "${SELECTIONS[${word:-,}]:-}${NEEDS[${word:-,}]:-}" ] ||
        usage "no scenario '$word'; there are: ${SELECTIONS[all]} storage, and the groups ${!SELECTIONS[*]}"
    read -ra selected <<<"${SELECTIONS[$word]:-$word}"
    scenarios+=("${selected[@]}")
done

case ${AGAINST:-} in
    '') stores=(etcd distdb) ;;
    etcd | distdb) stores=("$AGAINST") ;;
    *) usage "AGAINST is '$AGAINST'; expected etcd or distdb" ;;
esac

bin=$(realpath -m "${DISTDB_BIN:-${CARGO_TARGET_DIR:-$root/target}/release}")
for program in distdbd distdbctl distdb-etcd; do
    [ "${AGAINST:-}" = etcd ] || [ -x "$bin/$program" ] ||
        usage "$bin/$program is missing; set DISTDB_BIN, or AGAINST=etcd"
done

"$root/.ci/tools" curl jq openssl
[[ " ${scenarios[*]} " != *' prometheus '* ]] || "$root/.ci/tools" prometheus
declare -A programs=()
for scenario in etcdctl "${scenarios[@]}"; do
    programs[${NEEDS[$scenario]}]=$("$here/install.sh" "${NEEDS[$scenario]}")
done

released=${DISTDB_RELEASED_BIN:-}
if [[ -z $released && ${AGAINST:-} != etcd && " ${scenarios[*]} " == *' rolled '* ]]; then
    # shellcheck source=tests/compat/history.bash
    source "$root/tests/compat/history.bash"
    latest=$(tail -n 1 "$compat/releases/commits")
    build_commit "$latest"
    released=$cache/$latest/bin
fi

passed=0
failed=()
for scenario in "${scenarios[@]}"; do
    for store in "${stores[@]}"; do
        echo "=== $scenario against $store"
        start=$SECONDS
        if run_scenario "$scenario" "$store"; then
            echo "=== $scenario against $store: passed in $((SECONDS - start)) s"
            passed=$((passed + 1))
        else
            # Ctrl-C is meant for the whole run.
            [ $? != 130 ] || exit 130
            echo "=== $scenario against $store: FAILED after $((SECONDS - start)) s"
            failed+=("make etcd-clients ONLY=$scenario AGAINST=$store")
            # A scenario that fails against etcd says nothing about distdb.
            break
        fi
    done
done
[ ${#failed[@]} = 0 ] || printf 'To repeat: %s\n' "${failed[@]}"
echo "$passed passed, ${#failed[@]} failed"
[ ${#failed[@]} = 0 ]
