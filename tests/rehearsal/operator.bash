# What an operator does, as the manual describes it.
# shellcheck shell=bash disable=SC2154,SC2034  # rehearse.sh shares its variables.

# This machine runs the continuous backup.
BACKUP_MACHINE=1

# operate N [SCRIPT]: like `at`, but the commands and their output go to operator.log.
operate() {
    local script=${2:-$(cat)}
    echo "$(date -u +%T.%3N) machine$1# $script" >>operator.log
    at "$1" "$script" >>operator.log 2>&1 || fail "on machine $1: $script" "$(tail -n 5 operator.log)"
}

# The example of distdb-deploy(7) from the line that begins with $1, with our addresses.
recipe() {
    sed -n "/^$1/,/^\`/p" "$here/../../distdbctl/manual/deploy.md" | sed "\$d; s/192\.0\.2/$NET/g"
}

deploy() {
    local n
    step "three machines install distdb $(dpkg-deb --field shared/old.deb Version)"
    create_key ca -addext keyUsage=keyCertSign
    issue_certificate client -addext extendedKeyUsage=clientAuth
    make_secret >shared/secret
    for n in 1 2 3; do
        install_machine $n old.deb
        if [ $n = 1 ]; then
            start_node $n "DISTDB_LISTEN=$NET.$n:7101 DISTDB_BOOTSTRAP=true"
        else
            start_node $n "DISTDB_LISTEN=$NET.$n:7101 DISTDB_JOIN=$(ctl 1 member invite)"
        fi
        start_gateway $n
    done
    eventually has_three_voters 1
    operate 1 'sed -i /BOOTSTRAP/d /etc/distdb/node1.env'
    start_backup
    endpoints=${urls[1]},${urls[2]},${urls[3]}
    export ETCDCTL_ENDPOINTS=$endpoints ETCDCTL_COMMAND_TIMEOUT=20s ETCDCTL_DIAL_TIMEOUT=20s \
        ETCDCTL_CACERT=$dir/ca.crt ETCDCTL_CERT=$dir/client.crt ETCDCTL_KEY=$dir/client.key
    await_cluster
}

make_secret() {
    dpkg-deb --extract shared/new.deb unpacked
    unpacked/usr/bin/distdbctl secret
    rm -r unpacked
}

# install_machine N PACKAGE
install_machine() {
    boot_machine "$1"
    operate "$1" "apt-get install -y /srv/$2 && rm /etc/distdb/node1.env"
    operate "$1" 'install -o distdb -m 0400 /srv/secret /etc/distdb.secret'
}

start_backup() {
    operate $BACKUP_MACHINE "systemctl enable --now distdb-backup@node$BACKUP_MACHINE"
}

# start_node N SETTINGS. Version 0.3.0 ignores the secret; the cluster adopts it when it is finalized.
start_node() {
    operate "$1" <<END
printf '%s\n' DISTDB_SECRET_FILE=/etc/distdb.secret $2 >/etc/distdb/node$1.env
systemctl enable --now distdbd@node$1
END
    running[$1]=$1
}

start_gateway() {
    await_healthy "$1"
    install_certificate "$1"
    operate "$1" <<END
printf 'DISTDB_ETCD_%s\n' LISTEN=$NET.$1:2379 CLIENT_CA=/etc/distdb-etcd/ca.crt \
    CERT=/etc/distdb-etcd/gateway.crt KEY=/etc/distdb-etcd/gateway.key >/etc/distdb/node$1.etcd.env
distdbctl access allow @distdb admin --yes >/dev/null
systemctl enable --now distdb-etcd@node$1
END
    urls[$1]=https://$NET.$1:2379
}

# create_key NAME [FLAG...]: writes NAME.key and NAME.crt.
create_key() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj "/CN=${1##*/}" \
        -keyout "$1.key" -out "$1.crt" "${@:2}" 2>>operator.log
}

issue_certificate() {
    create_key "$@" -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE
}

# Gives a machine's gateway a new key and certificate, which stay in shared/gateway.*.
install_certificate() {
    issue_certificate shared/gateway -addext "subjectAltName=IP:$NET.$1"
    cp ca.crt shared
    operate "$1" 'install -D -o distdb-etcd -m 0400 -t /etc/distdb-etcd /srv/{ca.crt,gateway.{key,crt}}'
}

# All that the manual asks for between two machines. Waiting for more would hide a probe that lies.
await_healthy() {
    eventually prints '*' ctl "$1" health
}

restart_node() {
    step "node$1 restarts"
    in_rush operate "$1" "systemctl restart distdbd@node$1"
    await_healthy "$1"
}

# member_of AGENT: the number of the member that it uses.
member_of() {
    ctl "$1" call status | jq -er '.header.node | ltrimstr("node")'
}

# Sets $leader and $follower. An agent's member becomes the leader, so that one fault hits both.
choose_leader() {
    local used
    if [ ${#agents[@]} != 0 ]; then
        used=$(member_of "${agents[0]}")
        leads_distdb "$used" || operate "$used" "distdbctl member transfer node$used"
        eventually leads_distdb "$used"
    fi
    eventually has_leader
}

await_cluster() {
    local n
    for n in "${running[@]}"; do
        await_healthy "$n"
        eventually prints '*' on "$n" --command-timeout 2s get health
    done
}
