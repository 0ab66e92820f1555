# shellcheck shell=bash
# The rows of bench/shell.sh for agents and their registrations. That script sources this file.

: "${scene:?}" "${subnet:?}" "${IDLE_SECONDS:?}"

# A registration has three processes, so that 16 agents make about 500.
AGENT_COUNTS=(4 16)
SERVICES=10
CHECK_COUNTS=(10 40)
SETTLE_SECONDS=2

# The figures of the rows below, by name, store and size.
declare -A cells

loopback_bytes() {
    awk '$1 == "lo:" { print $2 }' /proc/net/dev
}

# measure_rest STORE SIZE
measure_rest() {
    local cpu bytes
    sleep $SETTLE_SECONDS
    cpu=$(sample_servers)
    bytes=$(loopback_bytes)
    sleep "$IDLE_SECONDS"
    cells[cpu $1 $2]=$(figure "$(servers_us_since "$cpu") / 1000 / $IDLE_SECONDS")
    [ -n "${IS_ISOLATED:-}" ] || return 0
    cells[traffic $1 $2]=$(figure "($(loopback_bytes) - $bytes) / 1000 / $IDLE_SECONDS")
}

# cell_row WORKLOAD NAME SIZE UNIT
cell_row() {
    row "$1" "$3 $4" "${cells[$2 distdb $3]:--}" '' "${cells[$2 consul $3]:-}"
}

has_registrations() {
    [ "$(distdbctl list services/ --count)" = "$1" ]
}

distdb_agents() {
    local count n=0 service
    start_distdb
    distdbctl access allow role:web read,write services/ >/dev/null
    for count in "${AGENT_COUNTS[@]}"; do
        for (( ; n < count; n++)); do
            start_agent "agent$n" web
            for ((service = 0; service < SERVICES; service++)); do
                launch distdbctl --node "agent$n" register "web$service" 192.0.2.1:80 -- sleep infinity
            done
        done
        eventually has_registrations $((count * SERVICES))
        measure_rest distdb "$count"
    done
}

# consul_services COUNT [CHECK]: prints the configuration of so many services.
consul_services() {
    jq -n --argjson count "$1" --arg check "${2:-}" '{services: [range($count) |
        {name: "web\(.)", address: "192.0.2.1", port: 80} +
        if $check == "" then {} else {check: {args: ["/bin/sh", "-c", $check], interval: "1s"}} end]}'
}

has_consul_nodes() {
    [ "$(consul catalog nodes -service "web$((SERVICES - 1))" | grep -c ^consul)" = "$1" ]
}

consul_agents() {
    local count n=0
    start_consul
    consul_services $SERVICES >"$scene/services.json"
    for count in "${AGENT_COUNTS[@]}"; do
        for (( ; n < count; n++)); do start_consul_agent $((n + 4)) -config-file "$scene/services.json"; done
        eventually has_consul_nodes "$count"
        measure_rest consul "$count"
    done
}

agents_rows() {
    local count
    distdb_agents
    begin_scene
    ! has consul || consul_agents
    for count in "${AGENT_COUNTS[@]}"; do
        cell_row "idle agents with $SERVICES services each, the members' CPU, ms/s" cpu "$count" agents
        cell_row 'the same, all traffic, KB/s' traffic "$count" agents
    done
}

# registered_cpu_ms COUNT NAME [FLAG...]: the CPU time of so many registrations, with all that they
# start. Unlike /proc, the shell's sum of its children is not rounded for each process.
registered_cpu_ms() (
    for ((n = 0; n < $1; n++)); do
        distdbctl register "$2$n" 192.0.2.1:80 --quiet "${@:3}" -- sleep "$IDLE_SECONDS" &
    done
    wait
    times >"$scene/$2.times"
    awk -F '[ms ]+' 'NR == 2 { print (($1 + $3) * 60 + $2 + $4) * 1000 }' "$scene/$2.times"
)

# A check costs the difference between registrations with and without one.
distdb_checks() {
    local plain checked
    : >"$scene/checks"
    registered_cpu_ms "$1" plain >"$scene/plain" &
    plain=$!
    checked=$(registered_cpu_ms "$1" checked --check "echo >>'$scene/checks'")
    wait $plain
    cells[check distdb $1]=$(figure "($checked - $(<"$scene/plain")) / $(wc -l <"$scene/checks")")
}

# The CPU time of a process, and of the children that it has waited for.
total_cpu_ms() {
    awk -v hertz="$(getconf CLK_TCK)" '{ print ($14 + $15 + $16 + $17) * 1000 / hertz }' "/proc/$1/stat"
}

# consul_checks COUNT NUMBER COMMAND...: the same with two agents, of this number and the next, for
# as long as the command runs.
consul_checks() {
    local plain checked before after
    : >"$scene/consul-checks"
    consul_services "$1" >"$scene/plain.json"
    consul_services "$1" "echo >>'$scene/consul-checks'" >"$scene/checked.json"
    start_consul_agent "$2" -config-file "$scene/plain.json"
    plain=$!
    start_consul_agent $(($2 + 1)) -config-file "$scene/checked.json" -enable-local-script-checks
    checked=$!
    eventually has_lines "$scene/consul-checks" $((SETTLE_SECONDS * $1))
    : >"$scene/consul-checks"
    before=$(($(total_cpu_ms $checked) - $(total_cpu_ms $plain)))
    "${@:3}"
    after=$(($(total_cpu_ms $checked) - $(total_cpu_ms $plain)))
    cells[check consul $1]=$(figure "$((after - before)) / $(wc -l <"$scene/consul-checks")")
    { kill -KILL $plain $checked && wait $plain $checked; } 2>/dev/null || true
}

checks_rows() {
    local count number=4
    start_distdb
    ! has consul || start_consul
    for count in "${CHECK_COUNTS[@]}"; do
        if has consul; then
            consul_checks "$count" $number distdb_checks "$count"
        else
            distdb_checks "$count"
        fi
        number=$((number + 2))
        cell_row 'a run of a health check, CPU with its shell, ms' check "$count" services
    done
}
