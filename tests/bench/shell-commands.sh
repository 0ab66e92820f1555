# shellcheck shell=bash
# The rows of bench/shell.sh for commands and single requests. That script sources this file.

: "${scene:?}" "${BENCH_SECONDS:?}" "${DISTDB_BIN:?}"

COMMAND_US=500000
COMMAND_RUNS_MIN=5
# The rates of puts are medians of this many runs, in which the stores alternate.
PUT_RUNS=5

# The mean milliseconds of a command.
command_ms() {
    local began runs=0
    began=$(now_us)
    while ((runs < COMMAND_RUNS_MIN || ${EPOCHREALTIME/./} - began < COMMAND_US)); do
        "$@" >/dev/null </dev/null
        runs=$((runs + 1))
    done
    figure "$(($(now_us) - began)) / 1000 / $runs"
}

# command_row WORKLOAD SIZE DISTDB ETCD CONSUL VALKEY: each is a tool's arguments, or empty.
# shellcheck disable=SC2086  # The arguments are split into words.
command_row() {
    local ours etcd='' consul='' valkey=''
    ours=$(command_ms distdbctl $3)
    if [ -n "$4" ] && has_etcd; then etcd=$(command_ms etcdctl $4); fi
    if [ -n "$5" ] && has consul; then consul=$(command_ms consul $5); fi
    if [ -n "$6" ] && has_valkey; then valkey=$(command_ms valkey $6); fi
    row "$1, ms" "$2" "$ours" "$etcd" "$consul" "$valkey"
    bars+=("$1, $2|ms|$ours|$etcd|$consul")
}

# fill_all PREFIX COUNT: stores so many keys in each store that can list them.
fill_all() {
    store "$1%.0f" "$2" value
    if has_etcd; then
        seq -f "put $1%.0f value" "$2" |
            split --lines 100 --filter '{ echo; cat; echo; echo; } | etcdctl txn --interactive=false'
    fi
    if has consul; then
        seq -f "$1%.0f" "$2" | jq -Rn '[inputs | {key: ., value: ("value" | @base64)}]' | consul kv import -
    fi
} >/dev/null

commands_rows() {
    local bytes value keys
    start_distdb
    ! has_etcd || start_etcd
    ! has consul || start_consul
    ! has_valkey || start_valkey
    for bytes in 100 100000; do
        value=$(head -c $bytes /dev/zero | tr '\0' x)
        command_row put "$bytes B" "put key $value" "put key $value" "kv put key $value" "set key $value"
        command_row get "$bytes B" 'get key' 'get key' 'kv get key' 'get key'
    done
    for keys in 10 1000; do
        fill_all "of$keys/" $keys
        command_row list "$keys keys" "list of$keys/" "get --prefix of$keys/" "kv get -recurse of$keys/" ''
        command_row 'lock around true' "beside $keys keys" 'lock job -- true' 'lock job true' 'lock job true' ''
    done
}

# bench NODES FIELD FLAG...: one field of the report of `distdbctl bench`.
bench() {
    distdbctl --node "$1" bench --keep --duration "${BENCH_SECONDS}s" --output json "${@:3}" |
        jq -e "select(.failures == 0) | .$2"
}

# get_cpu_us NODES CLIENTS: the members' CPU time for a get.
get_cpu_us() {
    local before requests
    before=$(sample_servers)
    requests=$(bench "$1" requests --op get --clients "$2" --keys 100)
    figure "$(servers_us_since "$before") / $requests"
}

gets_rows() {
    local agent clients ms us
    start_distdb
    distdbctl access allow role:bench read,write bench/ >/dev/null
    for agent in agent1 agent2 agent3; do start_agent $agent bench; done
    for clients in 8 64; do
        us=$(get_cpu_us node1,node2,node3 $clients)
        row "get at the members' sockets, their CPU, us" "$clients clients" "$us"
        us=$(get_cpu_us agent1,agent2,agent3 $clients)
        row "get through agents, the members' CPU, us" "$clients clients" "$us"
    done
    for ms in 20 40; do
        set_round_trip $ms
        us=$(bench node2 p50_us --op get --clients 1 --keys 1)
        row 'linearizable get at a follower, round trips' "$ms ms apart" "$(figure "$us / 1000 / $ms")"
    done
}

# put_load STORE SOCKET CLIENTS: prints the puts per second, and the generator's CPU time per put.
put_load() {
    "${PUT_LOAD:-$DISTDB_BIN/examples/put_load}" "$@" "$BENCH_SECONDS"
}

# median_of COLUMN FILE: prints nothing if there is no such file.
median_of() {
    [ ! -e "$2" ] || cut -d ' ' -f "$1" "$2" | sort -g | sed -n "$(((PUT_RUNS + 1) / 2))p"
}

puts_rows() {
    local clients run ours theirs
    start_distdb
    ! has_valkey || start_valkey
    for clients in 1 64 1000; do
        ours=$scene/distdb-$clients theirs=$scene/valkey-$clients
        for ((run = 0; run < PUT_RUNS; run++)); do
            put_load distdb "$scene/node1/control.sock" $clients >>"$ours"
            ! has_valkey || put_load valkey "$scene/valkey1/socket" $clients >>"$theirs"
        done
        row 'puts a second, synced and replicated' "$clients at a time" \
            "$(median_of 1 "$ours")" '' '' "$(median_of 1 "$theirs")"
        row "the same, the load generator's CPU per put, us" "$clients at a time" \
            "$(median_of 2 "$ours")" '' '' "$(median_of 2 "$theirs")"
    done
}
