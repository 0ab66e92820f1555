#!/usr/bin/env bash
# Measures the CPU time of a DNS query for a service with three instances, and prints a table.
# distdb-dns and its daemon are compared with one Consul server, with and without its DNS cache.
# DISTDB_BIN is where the binaries are, and CONSUL replaces the one from conda-forge. Each case
# gets RATE queries a second for TIME seconds.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
bin=${DISTDB_BIN:-$root/target/release}

: "${CONSUL:=$("$root/tests/etcd-clients/install.sh" consul)/consul}" "${RATE:=4000}" "${TIME:=5}"
WAIT_SECONDS_MAX=60

# In namespaces of its own, the usual ports are free, and all servers end with the script.
if [ "${1:-}" != --inside ]; then
    dir=$(mktemp -d "${TMPDIR:-/tmp}/distdb-dns-XXXXXX")
    trap 'rm -rf "$dir"' EXIT
    CONSUL=$CONSUL unshare --map-root-user --net --pid --mount-proc --kill-child "$0" --inside "$dir"
    exit
fi
dir=$2
unset "${!DISTDB_@}"
export DISTDB_RUNTIME_DIR=$dir/run
ip link set lo up

await_instances() {
    local deadline=$((SECONDS + WAIT_SECONDS_MAX))
    until [ "$(dig -r @127.0.0.1 -p 8600 +short web.service.consul | grep -c ^192)" = 3 ]; do
        [ $SECONDS -lt $deadline ] || { tail "$dir/log" >&2 && exit 1; }
        sleep 0.1
    done
}

cpu_ns() {
    local pid
    for pid; do cat /proc/"$pid"/task/*/schedstat; done | awk '{ sum += $1 } END { printf "%.0f", sum }'
}

# measure NAME PID...: prints a row, and stops the processes.
measure() {
    local row="| $1 |" type before answered
    shift
    await_instances
    for type in A SRV; do
        echo "web.service.consul $type" >"$dir/queries"
        before=$(cpu_ns "$@")
        answered=$(dnsperf -s 127.0.0.1 -p 8600 -e -d "$dir/queries" -l "$TIME" -Q "$RATE" |
            grep -oP 'NOERROR \K\d+(?= \(100)')
        row+=$(awk "BEGIN { printf \" %.1f |\", ($(cpu_ns "$@") - $before) / 1000 / $answered }")
    done
    echo "$row"
    kill "$@"
    wait "$@" || true
}

echo '| server | µs of CPU, A | µs of CPU, SRV |'
echo '|---|--:|--:|'
"$bin/distdbd" --node node1 --listen 127.0.0.1:0 --data-dir "$dir/data" --bootstrap 2>>"$dir/log" &
daemon=$!
"$bin/distdbctl" --node node1 wait leader --timeout ${WAIT_SECONDS_MAX}s >/dev/null
for i in 1 2 3; do
    "$bin/distdbctl" put services/web/$i 192.0.2.$i:80
    echo "service { id = \"$i\", name = \"web\", address = \"192.0.2.$i\", port = 80 }" >"$dir/$i.hcl"
done
"$bin/distdb-dns" --domain consul 2>>"$dir/log" &
measure distdb-dns $! $daemon

for cache in false true; do
    "$CONSUL" agent -dev -node node1 -log-level warn -config-dir "$dir" -hcl 'disable_update_check = true' \
        -hcl "dns_config { use_cache = $cache }" >>"$dir/log" 2>&1 &
    measure "$("$CONSUL" version | sed -n 1p), use_cache = $cache" $!
done
