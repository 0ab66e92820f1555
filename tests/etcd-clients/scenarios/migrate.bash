# Kubernetes moves from a real etcd to a new cluster, and finds the same objects there.
# Against etcd, a snapshot and its restore take the place of `distdb-etcd migrate`.
# shellcheck shell=bash disable=SC2154  # scenario.sh shares its variables.

# shellcheck source=tests/etcd-clients/kubernetes.bash
source "$here/kubernetes.bash"

# With their uids and resource versions.
dump_objects() {
    kubectl -n shop get namespaces,crds,secrets,configmaps,widgets,events -o json
}

# With their revisions, versions and leases.
dump_pairs() {
    etcdctl get '' --prefix --write-out fields | grep -vE '^"(ClusterID|MemberID|Revision|RaftTerm)"'
}

same() {
    cmp -s "$1" "$2" || fail "$2 differs from $1:" "$(diff "$1" "$2" | head -n 20 | cut -c 1-200)"
}

step 'an apiserver on a real etcd'
pick_ports source_port source_peer_port
source_url=http://127.0.0.1:$source_port
peer_url=http://127.0.0.1:$source_peer_port
serve source etcd --data-dir source --log-level warn --initial-cluster "default=$peer_url" \
    --listen-peer-urls "$peer_url" --initial-advertise-peer-urls "$peer_url" \
    --listen-client-urls "$source_url" --advertise-client-urls "$source_url"
eventually is_listening "$source_port"
start_apiserver "$source_url"
create_objects
expect '*labeled' kubectl -n shop label configmap/item100 widget/item100 color=red
expect '*deleted*' kubectl -n shop delete configmap/item101
dump_objects >objects.before
expect $((2 * OBJECTS - 1)) jq '[.items[].metadata.name | select(startswith("item"))] | length' objects.before
stop KILL apiserver

if [ "$store" = distdb ]; then
    step 'keys that distdb cannot hold stop the migration'
    ETCDCTL_ENDPOINTS=$source_url expect OK etcdctl put "bad/$(printf %016381d 0)" v
    refused '00"...: key is 16385 bytes long' "$bin/distdb-etcd" migrate --from "$source_url" backup
    not test -e backup
    ETCDCTL_ENDPOINTS=$source_url expect 1 etcdctl del bad/ --prefix
fi

step 'the migration keeps every pair'
for key in $'odd/\xff' $'odd/\n' "odd/$(printf %016380d 0)"; do
    ETCDCTL_ENDPOINTS=$source_url expect OK etcdctl put "$key" v
done
ETCDCTL_ENDPOINTS=$source_url dump_pairs >pairs.before
save_for_migration "$source_url" "$dir/backup"
stop KILL source
start_cluster "$dir/backup"
dump_pairs >pairs.after
same pairs.before pairs.after
lease=$(field Lease get /registry/events/shop/opened)
expect '*remaining([1-9]*/registry/events/shop/opened*' etcdctl lease timetolive "$(printf %x "$lease")" --keys

step 'an apiserver on the new cluster has the same objects'
start_apiserver "$endpoints"
eventually prints '*' kubectl -n shop get widget item100
dump_objects >objects.after
same objects.before objects.after
check_secret
for kind in configmap widget; do
    start_watch $kind "$(list_version $kind)"
done

kill_leader
step 'objects can be changed at their old resource versions'
for kind in configmap widget; do
    version=$(jq -r ".items[] | select((.kind | ascii_downcase) == \"$kind\").metadata |
        select(.name == \"item100\").resourceVersion" objects.before)
    expect '*labeled' kubectl -n shop label $kind item100 size=large --resource-version "$version"
    watched $kind 'MODIFIED item100'
done
