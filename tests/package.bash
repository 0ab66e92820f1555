# Helpers for the tests of `make deb-check`, each of which boots a container.
# shellcheck shell=bash disable=SC2154,SC2016  # common.bash shares its variables; `inside` expands its own.

deb=$DISTDB_DEB
debian=$bin/deb-check/$DEBIAN_SUITE-cron
export BATS_TEST_TIMEOUT=300

setup_file() {
    bootstrap_debian "$debian" cron
}

boot_container() {
    background exec_container "$debian" "distdb-$$" \
        --bind-ro "$deb:/root/distdb_checked.deb" >console.log 2>&1
    container=$helper
    eventually has_booted "$container"
}

install_package() {
    inside 'apt install -y ./distdb_*.deb'
}

teardown() {
    [ -n "${BATS_TEST_COMPLETED:-}" ] || inside 'journalctl -n 40' || tail console.log
    kill "$container"
    wait "$container" || true
    stop_nodes
}

# A cluster without a secret, with addresses of the loopback for its machines.
one_member() {
    inside <<'END'
printf '%s\n' DISTDB_LISTEN=127.0.0.1:7101 DISTDB_BOOTSTRAP=true > /etc/distdb/node1.env
systemctl enable --now distdbd@node1
END
}

three_members() {
    one_member
    inside <<'END'
for i in 2 3; do
    token=$(distdbctl --node node1 member invite)
    printf '%s\n' DISTDB_LISTEN=127.0.0.$i:7101 DISTDB_JOIN="$token" > /etc/distdb/node$i.env
    systemctl enable --now distdbd@node$i
done
distdbctl --node node3 wait members=3 --timeout 1m
END
    eventually has_voters node3 3
}

# So the helpers of common.bash ask the nodes in the container.
ctl() {
    inside "distdbctl ${*@Q}"
}

pid_of() {
    inside "systemctl show --property MainPID --value $1"
}

# Stores a value under the key k. The container has no curl of its own.
# allow_gateway NODE: lets that node's gateway serve all local users, from its next start.
allow_gateway() {
    inside "distdbctl --node $1 access allow distdb-etcd admin
        echo DISTDB_ETCD_INSECURE=true >/etc/distdb/$1.etcd.env"
}

put_through_gateway() {
    nsenter --net --target "$init" curl --silent --fail --noproxy '*' http://127.0.0.1:2379/v3/kv/put \
        --data "{\"key\": \"aw==\", \"value\": \"$(printf %s "$1" | base64)\"}"
}

resolves() {
    nsenter --net --target "$init" dig -r @127.0.0.1 -p 8600 +short web.service.distdb | grep -x 192.0.2.1
}

# To dpkg's scripts, the same version again is an upgrade like any other.
upgrade() {
    inside 'dpkg --install distdb_*.deb'
}

# readme_example HEADING N: prints the Nth shell example of that section.
readme_example() {
    awk -v heading="## $1" -v n="$2" '/^## / { within = $0 == heading }
        /^```/ { wanted = within && /sh$/ && ++count == n; next } wanted' "$root/README.md" | grep .
}

# Gives the container 10.0.0.1, and a link to the network of the process $others, which has .2 and .3.
add_network() {
    background unshare --net sleep infinity
    others=$helper
    eventually grep -qx sleep "/proc/$others/comm"
    printf '%s\n' "link add eth0 type veth peer name eth0 netns $init" 'link set '{lo,eth0}' up' \
        'address add 10.0.0.'{2,3}'/24 dev eth0' | nsenter --net --target "$others" ip -batch -
    printf '%s\n' 'link set eth0 up' 'address add 10.0.0.1/24 dev eth0' |
        nsenter --net --target "$init" ip -batch -
}

# Runs ./start and ./create on web1 in the container. The other two members run beside it, with the
# programs in this directory.
form_cluster() {
    add_network
    install -m 0600 <("$1/distdbctl" secret) secret
    inside 'hostname web1; umask 077; cat >secret' <secret
    inside <start
    for n in 2 3; do
        background nsenter --net --target "$others" "$1/distdbd" --node web$n --data-dir web$n \
            --listen 10.0.0.$n:7101 --secret-file secret --join 10.0.0.1,10.0.0.2,10.0.0.3 2>web$n.log
        eventually "$1/distdbctl" --node web$n live
    done
    inside <create
    eventually has_voters web1 3
}
