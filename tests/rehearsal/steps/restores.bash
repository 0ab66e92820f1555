# Two restores under a running kube-apiserver, the second of an older backup, as distdb-restore(7)
# says. A restore discards writes, so it has a cluster and an apiserver of its own.
# shellcheck shell=bash disable=SC2154,SC2034  # rehearse.sh shares its variables.

RESTORED=71
RESTORED_SECRETS=/api/v1/namespaces/restores/secrets

create_secret() {
    expect '*created' kubectl -n restores create secret generic "$1"
}

# With this resource version, the apiserver answers from its cache, which only its watch updates.
kubernetes_serves() {
    eventually prints "$*" query "$RESTORED_SECRETS?resourceVersion=0" '[.items[].metadata.name] | sort | .[]'
}

take_token() {
    ctl $RESTORED lock job -- printenv DISTDB_TOKEN >>restored-tokens
}

fencing_tokens_only_grow() {
    sort --check --numeric-sort --unique restored-tokens
}

save_backup() {
    operate $RESTORED "distdbctl --node node$RESTORED backup $1.backup
        install -D -o distdb -m 0400 $1.backup /var/lib/distdb-backup/$1.backup"
}

restore_backup() {
    step "the backup of $1 is restored"
    operate $RESTORED <<END
systemctl stop distdbd@node$RESTORED
rm -r /var/lib/distdb/node$RESTORED
sed -i '/BOOTSTRAP/d; /RESTORE/d' /etc/distdb/node$RESTORED.env
echo DISTDB_RESTORE=/var/lib/distdb-backup/$1.backup >>/etc/distdb/node$RESTORED.env
systemctl start distdbd@node$RESTORED
END
    await_healthy $RESTORED
    take_token
}

restore_twice() {
    # These hide the variables of the main cluster and its apiserver from the helpers.
    local running=() urls=() programs=$kubernetes apiserver=apiserver-restores api_port server day
    pick_ports api_port
    server=https://127.0.0.1:$api_port

    step 'a cluster of one node gets an apiserver, and two backups'
    install_machine $RESTORED new.deb
    start_node $RESTORED "DISTDB_LISTEN=$NET.$RESTORED:7101 DISTDB_BOOTSTRAP=true"
    start_gateway $RESTORED
    start_apiserver "${urls[RESTORED]}" --etcd-cafile ca.crt --etcd-certfile client.crt --etcd-keyfile client.key
    expect '*created' kubectl create namespace restores
    for day in monday tuesday; do
        create_secret $day
        save_backup $day
    done
    create_secret wednesday
    kubernetes_serves monday tuesday wednesday
    take_token

    restore_backup tuesday
    judge kubernetes_serves monday tuesday
    create_secret thursday
    judge kubernetes_serves monday thursday tuesday
    take_token

    restore_backup monday
    judge kubernetes_serves monday
    create_secret friday
    judge kubernetes_serves friday monday
    judge fencing_tokens_only_grow

    stop KILL "$apiserver"
    discard_machine $RESTORED
}

restore_twice
