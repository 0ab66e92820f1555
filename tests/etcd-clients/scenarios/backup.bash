# Data moves from an etcd with a generated certificate to a cluster, and on through a snapshot.
# shellcheck shell=bash disable=SC2154  # scenario.sh shares its variables.

step 'the source has --auto-tls, and a lease of ten years'
pick_ports source_port source_peer_port
source_url=https://127.0.0.1:$source_port
peer_url=http://127.0.0.1:$source_peer_port
serve source etcd --data-dir source --log-level warn --initial-cluster "default=$peer_url" \
    --listen-peer-urls "$peer_url" --initial-advertise-peer-urls "$peer_url" \
    --listen-client-urls "$source_url" --advertise-client-urls "$source_url" --auto-tls
export ETCDCTL_INSECURE_SKIP_TLS_VERIFY=true ETCDCTL_INSECURE_TRANSPORT=false
export ETCDCTL_ENDPOINTS=$source_url
eventually prints 'lease * granted*' etcdctl lease grant 315360000
read -r _ lease _ <<<"$output"
expect OK etcdctl put old 1 --lease "$lease"
save_for_migration "$source_url" migrated
[ "$store" = etcd ] || expect "*lease $lease is shortened from 315360000 s*" cat migrate.log
unset ETCDCTL_INSECURE_SKIP_TLS_VERIFY ETCDCTL_INSECURE_TRANSPORT
stop KILL source
start_cluster "$dir/migrated"

step 'endpoint hashkv agrees between the members'
expect OK etcdctl put new 2
revision=$(field Revision get new)
expect OK etcdctl put new 3
await_health
expect '3 1' jq 'map(.HashKV.hash | numbers) | length, (unique | length)' \
    <(etcdctl endpoint hashkv --rev "$revision" -w json)

kill_leader
step 'the last member saves a snapshot, and a new cluster starts from it'
stop KILL "$store$leader"
expect 'Snapshot saved at saved' on "$follower" snapshot save saved
for name in "${!servers[@]}"; do
    stop KILL "$name"
done
rm -r "$store"[123]
start_cluster "$dir/saved"
expect 'new 3 old 1' etcdctl get '' --prefix
