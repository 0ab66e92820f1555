# Lists the interface of the programs in $bin and of their source tree, one item a line. Recording a
# release and checking today's tree use the same functions.
# It needs common.bash, agents.bash, and a test's directory.
# shellcheck shell=bash disable=SC2154

compat=$root/tests/compat
# shellcheck source=tests/compat/latest.bash
source "$compat/latest.bash"
# shellcheck source=tests/compat/gateway.bash
source "$compat/gateway.bash"
# shellcheck source=tests/compat/dns.bash
source "$compat/dns.bash"

# What the source tree in $1 documents in generated pages, and what its Makefile offers.
interface_of_tree() {
    local generated=$1/distdbctl/manual/generated
    jq --raw-input --slurp --raw-output --from-file "$compat/operations.jq" "$generated/operations.md"
    sed -n 's/^| \([0-9]*\) |.*/exit \1/p' "$generated/exit-codes.md"
    # Make's database also has the targets that `make help` leaves out.
    { MAKEFLAGS='' make -C "$1" -pRrq no-such-target 2>/dev/null || true; } |
        sed -n '/^# Not a target/{n;d}; s/^\([a-z][a-z0-9-]*\):\( .*\)\?$/make \1/p'
    installed_files "$1"
}

installed_files() {
    mkdir release
    ln -s "$bin"/{distdbd,distdbctl,distdb-etcd,distdb-dns} release
    touch release/{crates,licenses}.txt
    # With MAKE=true, nothing is compiled.
    MAKEFLAGS='' make -s -C "$1" MAKE=true RELEASE="$dir/release" DESTDIR="$dir/installed" install >&2
    find installed -not -type d -printf 'file /%P\n'
    sed -n 's/^ *- alert: */alert /p' installed/usr/local/share/distdb/alerts.yml
    # Operators' access rules, settings and mounts name these.
    grep -E '^(User|Group|EnvironmentFile|StateDirectory)=' installed/usr/local/lib/systemd/system/* |
        sed -E 's|^[^:]*/([^:]*):|unit \1 |'
}

# What only running programs show.
interface_of_cluster() {
    mode=raft start_cluster 2
    metrics
    line_fields
    client_variables
    daemon_variables
    exported_variables
    gateway_variables
    start_gateway node1
    gateway_routes
    fetch /metrics | metric_names
    dns_variables
    dns_monitoring node1
    agent_metrics
}

metrics() {
    # The age of a backup is reported only if there was one.
    ctl --node node1 call backup_done >/dev/null
    # The metrics of causal mode are reported only if a prefix has that mode.
    ctl --node node1 mode set causal/ causal >/dev/null
    eventually has_peer_metrics
    metric_names <scraped
}

# Those of an agent's own port, and those that a member has only while there are agents.
agent_metrics() {
    local url
    start_agent agent --join "$(invite node1 --agent web)" --metrics 127.0.0.1:0
    url=http://$(grep -m 1 -oP 'serving metrics address=\K\S+' agent.log)
    fetch /metrics | metric_names
    eventually has_agent_counts
    grep -E '^(# TYPE )?distdb_agents' scraped | metric_names
}

has_agent_counts() {
    ctl --node node1 metrics >scraped && grep -q '^distdb_agents' scraped
}

metric_names() {
    awk -F '[{,]' 'sub(/^# TYPE/, "metric")
        /^[a-z_]+[{]/ { for (i = 2; i <= NF; i++) if (sub(/=".*/, "", $i)) print "label", $1, $i }'
}

# Only the leader knows how far its peers lag, and their delays take a moment to measure.
has_peer_metrics() {
    ctl --node "$(leader node1)" metrics >scraped && grep -q '^distdb_peer_lag_writes' scraped &&
        grep -q '^distdb_delay_seconds.*peer=' scraped
}

# The fields around those of the operations, in requests, answers and the lines of a watch. Requests
# without an id are answered in order, so the watch has reported the put when it is cancelled.
line_fields() {
    local fields='"line has " + keys[], (select(.ok).id | strings | "line accepts " + .)'
    say node1 <<'END' | jq -r "$fields"
{"op":"watch","id":7,"key":"k"}
{"op":"put","key":"k","value":"v"}
{"op":"no_such_operation"}
{"op":"cancel","target":7}
{"op":"put","id":"timeout_ms","key":"a","value":"v","timeout_ms":30000}
{"op":"put","id":"request","key":"b","value":"","request":{"client":"00000000000000000000000000000001","seq":1}}
{"op":"put","id":"once","key":"c","value":"v","once":"only"}
{"op":"put","id":"value_b64","key":"d","value_b64":"/w=="}
END
}

# The variables to try: those that were released, and those in the sources of a new release.
variables_in() {
    sed -n "s/^variable $1 //p" "$recording/interface.txt"
    [ -z "${RELEASE_TREE:-}" ] || grep -rhoE 'DISTDB_[A-Z_]+' "$RELEASE_TREE/$1/src"
}

# A variable is read if a value that is neither a usable path nor UTF-8 makes a command fail.
client_variables() {
    local name
    client_works_with DISTDB_UNUSED
    for name in $(variables_in distdbctl | sort -u); do
        client_works_with "$name" || echo "variable distdbctl $name"
    done
}

# Without a PATH, DISTDB_HOST can't run ssh. `live` comes first, because it waits for no daemon.
client_works_with() {
    local run=(env PATH=/dev/null DISTDB_NODE=node1 "$1="$'/dev/null/\377' "$bin/distdbctl")
    "${run[@]}" live >/dev/null 2>&1 && "${run[@]}" put k v 2>/dev/null
}

# Those that --help names, and those whose nonsensical value is refused, as that of an alias is.
daemon_variables() {
    local name help
    help=$("$bin/distdbd" --help)
    refute is_refused_by_daemon DISTDB_UNUSED
    for name in $(variables_in distdbd | sort -u); do
        if [[ $help == *"[env: $name"[]=]* ]] || is_refused_by_daemon "$name"; then
            echo "variable distdbd $name"
        fi
    done
    # This one belongs to no flag.
    DISTDB_DATA_DIR=$dir/parent background "$bin/distdbd" --node lone --listen 127.0.0.1:0 --bootstrap \
        2>/dev/null
    eventually answers lone
    [ ! -d parent/lone ] || echo 'variable distdbd DISTDB_DATA_DIR'
}

is_refused_by_daemon() {
    ! env "$1=?" "$bin/distdbd" --node lone --listen 127.0.0.1:0 --data-dir unused --bootstrap \
        --check-config >/dev/null 2>&1
}

# What the commands that distdbctl runs find in their environment.
exported_variables() {
    ctl --node node1 queue push jobs item
    exported lock lock job
    exported elect elect job value
    exported once once job --per 1h
    exported queue queue take jobs
    exported register register web value
    exported watch watch k --initial --count 1
    exported watch-batch watch k --initial --count 1 --deliver batch
    echo text >template
    ctl --node node1 render template rendered --once --check 'env >check.env' --reload 'env >reload.env'
    grep -o '^DISTDB_FILE' check.env reload.env | sed 's/^/exported render-/; s/\.env:/ /'
}

exported() {
    env -i "$bin/distdbctl" --socket "$(socket node1)" --timeout "$DISTDB_TIMEOUT" "${@:2}" -- \
        "$(command -v env)" | sed -n "s/^\(DISTDB_[A-Z_]*\)=.*/exported $1 \1/p"
}
