#!/usr/bin/env bats
# `distdb-etcd migrate`, with the gateway of `make cluster ETCD=1` in the place of etcd. `make
# etcd-clients` has the real one.

load common

mode=raft

cluster() {
    DISTDB_RUN=$dir/run DISTDB_BIN=$bin ETCD=1 "$root/tests/cluster.sh" "$@"
}

migrate() {
    env --unset=ETCDCTL_{CACERT,CERT,KEY,USER} "$bin/distdb-etcd" migrate "$@"
}

teardown() {
    cluster stop >/dev/null
    stop_nodes
}

@test "a migration keeps keys, values, revisions, versions and leases" {
    url=$(cluster start 1 | sed -n 's/^export ETCDCTL_ENDPOINTS=//p')
    # More than a first page.
    seq -f 'put k%.0f v' 40 | ctl --node node1 batch
    printf '\xff\0' | ctl --node node1 put k1
    lease=$(ctl --node node1 lease grant 1h)
    ctl --node node1 put leased v --lease "$lease"
    expect 0 migrate --from "$url" etcd.backup
    [[ $stderr == *'41 keys and 1 leases'* && $stderr != *warning* ]]
    [ "$(stat -c %a etcd.backup)" = 600 ]
    start_node new --restore etcd.backup
    diff <(ctl --node node1 -o json list) <(ctl --node new -o json list)
    [[ $(ctl --node new -o json lease show "$lease") == *'"ttl_ms":3600000'*'"owner":"distdb-etcd"'* ]]

    expect 2 migrate --from "$url" --user bob etcd.backup
    expect 73 migrate --from "$url" missing/etcd.backup
    cluster stop
    cp etcd.backup before
    expect 69 migrate --from "$url" etcd.backup
    [[ $stderr == *"$url"* ]]
    cmp before etcd.backup
    refute compgen -G '.tmp*'
}
