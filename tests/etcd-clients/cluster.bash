# Three members of $store on loopback: etcd, or distdbd with a gateway each.
# Members are numbered 1 to 3. $endpoints has the URLs of all, also of one that was killed.
# shellcheck shell=bash disable=SC2154,SC2034  # scenario.sh shares its variables.

# The members' names are this and their number.
member_name=node
client_ports=() peer_ports=() urls=() running=()

# start_cluster [BACKUP]: with a file that save_for_migration wrote, it starts from that.
start_cluster() {
    local n
    for n in 1 2 3; do
        pick_ports "client_ports[$n]" "peer_ports[$n]"
        urls[n]=http://127.0.0.1:${client_ports[n]}
        running[n]=$n
    done
    endpoints=${urls[1]},${urls[2]},${urls[3]}
    export ETCDCTL_ENDPOINTS=$endpoints ETCDCTL_COMMAND_TIMEOUT=20s ETCDCTL_DIAL_TIMEOUT=20s
    "create_$store" "$@"
    [ -z "${daemon:-}" ] || roll_cluster
    await_health
}

etcd_identity() {
    local n peers=
    for n in 1 2 3; do
        peers+=,$member_name$n=http://127.0.0.1:${peer_ports[n]}
    done
    identity=(--name "$member_name$1" --data-dir "$dir/etcd$1" --initial-cluster "${peers#,}"
        --initial-advertise-peer-urls "http://127.0.0.1:${peer_ports[$1]}")
}

launch_etcd() {
    etcd_identity "$1"
    serve "etcd$1" etcd "${identity[@]}" --log-level warn \
        --listen-peer-urls "http://127.0.0.1:${peer_ports[$1]}" \
        --listen-client-urls "${urls[$1]}" --advertise-client-urls "${urls[$1]}"
}

create_etcd() {
    local n
    for n in 1 2 3; do
        etcd_identity $n
        [ $# = 0 ] || etcdutl snapshot restore "$1" "${identity[@]}" >>"$dir/etcd$n.log" 2>&1
        launch_etcd $n
    done
}

ctl() {
    DISTDB_RUNTIME_DIR=$dir/run "$bin/distdbctl" --timeout "${WAIT_SECONDS_MAX}s" \
        --node "$member_name$1" "${@:2}"
}

launch_distdb() {
    serve "distdb$1" "${daemon:-$bin/distdbd}" --node "$member_name$1" --runtime-dir "$dir/run" \
        --data-dir "$dir/distdb$1" --listen "127.0.0.1:${peer_ports[$1]}" "${@:2}"
    eventually prints '*' ctl "$1" live
}

launch_gateway() {
    serve "gateway$1" "$bin/distdb-etcd" --socket "$dir/run/$member_name$1/control.sock" \
        --listen "127.0.0.1:${client_ports[$1]}" --insecure
}

has_three_voters() {
    [ "$(ctl "$1" call members | grep -oE '"role":"(leader|follower)"' | wc -l)" = 3 ]
}

create_distdb() {
    local n token
    if [ $# = 0 ]; then
        launch_distdb 1 --bootstrap
    else
        launch_distdb 1 --restore "$1"
    fi
    ctl 1 wait leader >/dev/null
    for n in 2 3; do
        token=$(ctl 1 member invite --name "$member_name$n")
        launch_distdb $n --join "$token"
    done
    for n in 1 2 3; do
        eventually has_three_voters $n
        launch_gateway $n
    done
}

# Replaces $daemon by this tree's, member by member, and finalizes. The gateways keep running.
roll_cluster() {
    local n
    step 'the cluster rolls from the release, and is finalized'
    ctl 1 put before-upgrade kept
    daemon=
    for n in 1 2 3; do
        stop TERM "distdb$n"
        launch_distdb $n
        eventually prints kept ctl $n get before-upgrade
    done
    eventually prints ok http "${urls[1]}/livez"
    eventually prints ok http "${urls[1]}/readyz"
    expect OK on 1 put early write
    expect '*"etcdcluster":"3.6.0"*' http "${urls[1]}/version"
    eventually prints '*' ctl 1 upgrade finalize
    eventually prints '*"etcdcluster":"3.6.0"*' http "${urls[1]}/version"
    eventually prints ok http "${urls[1]}/readyz"
    expect kept on 1 get before-upgrade --print-value-only
}

# Waits until each running member answers a linearizable read.
await_health() {
    local n
    for n in "${running[@]}"; do
        eventually is_listening "${client_ports[n]}"
        # The time may include a login.
        eventually prints '*' on "$n" --command-timeout 5s get health
    done
}

# Runs etcdctl with one member as its endpoint.
on() {
    local unset=(-u ETCDCTL_ENDPOINTS)
    # etcdctl refuses a flag whose variable is set.
    [ "$2" != --command-timeout ] || unset+=(-u ETCDCTL_COMMAND_TIMEOUT)
    env "${unset[@]}" etcdctl --endpoints "${urls[$1]}" "${@:2}"
}

# Prints the values of a field in etcdctl's answer: field Lease get KEY
field() {
    etcdctl --write-out fields "${@:2}" | sed -n "s/^\"$1\" : //p"
}

leads_etcd() {
    prints '*, true, false, *' on "$1" endpoint status
}

# The daemon is asked, so that a wrong gateway can't direct the kill at a follower.
leads_distdb() {
    prints "*\"leader\":\"$member_name$1\"*" ctl "$1" call status
}

# Sets $leader and $follower to numbers of running members, if there is a leader.
has_leader() {
    local n
    leader=
    for n in "${running[@]}"; do
        if "leads_$store" "$n"; then leader=$n; else follower=$n; fi
    done
    [ -n "$leader" ]
}

# Returns when the other two serve again, and the port of the killed one, $killed, is closed.
kill_leader() {
    eventually has_leader
    killed=$leader
    step "kill -9 of the leader, $member_name$killed"
    stop KILL "$store$killed"
    unset "running[killed]"
    eventually not is_listening "${client_ports[killed]}"
    await_health
    eventually has_leader
}

# Its gateway has kept running, and must open its port again.
restart_killed() {
    "launch_$store" "$killed"
    running[killed]=$killed
    await_health
}

# Writes the contents of the etcd at a URL to a file from which $store can start.
save_for_migration() {
    case $store in
        etcd) ETCDCTL_ENDPOINTS=$1 etcdctl snapshot save "$2" ;;
        distdb) "$bin/distdb-etcd" migrate --from "$1" "$2" ;;
    esac >>"$dir/migrate.log" 2>&1
}

# enable_auth USER PREFIX: with root, and a user for the keys with a prefix. A password is NAME-password.
enable_auth() {
    expect '*created' etcdctl user add root:root-password
    expect '*created' etcdctl user add "$1:$1-password"
    expect '*created' etcdctl role add "$1"
    expect '*updated' etcdctl role grant-permission "$1" --prefix readwrite "$2"
    expect '*granted*' etcdctl user grant-role "$1" "$1"
    expect 'Authentication Enabled' etcdctl auth enable
}
