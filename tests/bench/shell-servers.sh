# shellcheck shell=bash
# The servers of bench/shell.sh. That script sources this file. A scene is a directory with the
# processes that use it.

: "${root:?}" "${scene:?}"

# Loopback addresses of its own, where the usual ports are free.
subnet=127.$((RANDOM % 200 + 1)).$((RANDOM % 200))
export ETCDCTL_API=3 ETCDCTL_ENDPOINTS=$subnet.1:2379 CONSUL_HTTP_ADDR=$subnet.1:8500 CHECKPOINT_DISABLE=1
launched=()
# The pids of the three members of distdb, or of Consul if it was started last.
servers=()

# The CPU time of the servers, for servers_us_since.
sample_servers() {
    cpu_sample "${servers[@]}"
}

servers_us_since() {
    cpu_us_since "$1" "${servers[@]}"
}

# Its pid is in $!.
launch() {
    "$@" >>"$scene/log" 2>&1 </dev/null &
    launched+=($!)
}

end_scene() {
    if [ ${#launched[@]} -gt 0 ]; then
        { kill -KILL "${launched[@]}"; wait "${launched[@]}"; } 2>/dev/null || true
    fi
    launched=()
    "$root/tests/cluster.sh" stop >/dev/null
    rm -rf "$scene"
}

begin_scene() {
    end_scene
    mkdir "$scene"
}

has() {
    hash "$@" 2>/dev/null
}

has_etcd() {
    has etcd etcdctl
}

has_valkey() {
    has valkey-server valkey-cli
}

versions() {
    {
        distdbctl --version
        ! has_etcd || etcd --version | sed -n '1s/ Version://p'
        ! has consul || consul version | sed -n 1p
        ! has_valkey || valkey-cli --version | sed 's/valkey-cli/Valkey/; s/ (.*//'
    } | paste -sd , | sed 's/,/, /g'
}

# node1 leads.
start_distdb() {
    "$root/tests/cluster.sh" start 3 >/dev/null
    mapfile -t servers < <(cat "$scene"/node[123]/pid)
}

# start_agent NAME ROLE
start_agent() {
    launch distdbd --agent --node "$1" --data-dir "$scene/data-$1" \
        --join "$(distdbctl member invite --agent "$2" 2>/dev/null)"
    distdbctl --node "$1" wait synced >/dev/null
}

# Gives each link between two members a round trip of so many milliseconds.
set_round_trip() {
    local node
    for node in node1 node2 node3; do
        distdbctl --node $node fault delay '*' "$(($1 / 2))ms" --out >/dev/null
    done
}

# start_relay NAME NODE: NAME.sock leads to a node, and notes what passes in NAME.bytes.
start_relay() {
    : >"$scene/$1.bytes"
    launch socat -r "$scene/$1.bytes" -R "$scene/$1.bytes" "UNIX-LISTEN:$scene/$1.sock,fork" \
        "UNIX-CONNECT:$scene/$2/control.sock"
    eventually test -S "$scene/$1.sock"
}

relayed_bytes() {
    wc -c <"$scene/$1.bytes"
}

# store FORMAT COUNT VALUE: puts so many keys, whose names seq(1) makes of the format.
store() {
    seq -f "put $1 -- $3" "$2" | distdbctl batch >/dev/null
}

start_etcd() {
    local n peers=''
    for n in 1 2 3; do peers+=,e$n=http://$subnet.$n:2380; done
    for n in 1 2 3; do
        launch etcd --name e$n --data-dir "$scene/etcd$n" --initial-cluster "${peers#,}" \
            --{listen,initial-advertise}-peer-urls="http://$subnet.$n:2380" \
            --{listen,advertise}-client-urls="http://$subnet.$n:2379"
    done
    eventually etcdctl put ready yes
}

# start_consul_agent NUMBER [FLAG...]: the servers have the numbers 1 to 3.
start_consul_agent() {
    launch consul agent -node "consul$1" -data-dir "$scene/consul$1" -log-level warn \
        -bind "$subnet.$1" -client "$subnet.$1" -retry-join "$subnet.1" -retry-interval 200ms \
        -disable-host-node-id -hcl 'disable_update_check = true' "${@:2}"
}

start_consul() {
    local n
    servers=()
    for n in 1 2 3; do
        start_consul_agent $n -server -bootstrap-expect 3 -hcl 'performance { raft_multiplier = 1 }'
        servers+=($!)
    done
    eventually consul kv put ready yes
}

# Clients use the primary's Unix socket, as distdb's do.
valkey() {
    valkey-cli -e -s "$scene/valkey1/socket" "$@"
}

has_valkey_replicas() {
    [ "$(valkey info replication | grep -c state=online)" = 2 ]
}

# A primary and two replicas, which sync each write.
start_valkey() {
    local n role=()
    for n in 1 2 3; do
        mkdir "$scene/valkey$n"
        launch valkey-server --bind "$subnet.$n" --dir "$scene/valkey$n" --save '' --appendonly yes \
            --appendfsync always --repl-diskless-sync-delay 0 --unixsocket "$scene/valkey$n/socket" "${role[@]}"
        role=(--replicaof "$subnet.1" 6379)
    done
    eventually has_valkey_replicas
}
