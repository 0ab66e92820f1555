# Users and roles with etcdctl: passwords, certificates, and their migration from a real etcd.
# shellcheck shell=bash disable=SC2154  # scenario.sh shares its variables.

as() {
    etcdctl --user "$1:$1-password" "${@:2}"
}

# certify NAME [FLAG...]
certify() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/O=shop/CN=$1" \
        -keyout "$1.key" -out "$1.crt" "${@:2}" 2>>openssl.log
}

with_certificate() {
    ETCDCTL_ENDPOINTS=$secure_url etcdctl --cacert ca.crt --cert "$1.crt" --key "$1.key" "${@:2}"
}

certify ca
for name in server app stranger; do
    certify $name -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1
done

step 'a real etcd with users'
pick_ports source_port source_peer_port secure_port
source_url=http://127.0.0.1:$source_port peer_url=http://127.0.0.1:$source_peer_port
secure_url=https://127.0.0.1:$secure_port
serve source etcd --data-dir source --log-level warn --initial-cluster "default=$peer_url" \
    --{listen,initial-advertise}-peer-urls="$peer_url" --{listen,advertise}-client-urls="$source_url,$secure_url" \
    --cert-file server.crt --key-file server.key --client-cert-auth --trusted-ca-file ca.crt
export ETCDCTL_ENDPOINTS=$source_url
eventually prints OK etcdctl put secret 1
enable_auth app app/
ETCDCTL_USER=root:root-password save_for_migration "$source_url" "$dir/backup"

step 'the new cluster has its users, and is protected from the start'
ETCDCTL_USER=root:root-password start_cluster "$dir/backup"
refused 'user name is empty' etcdctl get secret
if [ "$store" = distdb ]; then
    stop KILL source
    refused 'authentication failed' as app get app/k
    "$bin/distdb-etcd" passwd --socket "$dir/run/node2/control.sock" app <<<app-password
    serve secure "$bin/distdb-etcd" --socket "$dir/run/node2/control.sock" --advertise none \
        --listen "127.0.0.1:$secure_port" --cert server.crt --key server.key --client-ca ca.crt
fi
expect 'app root' as root user list
expect '*KV Write:*prefix app/*' as app role get app
expect OK as app put app/k 1
refused 'permission denied' as app get secret
refused 'permission denied' as app user list
refused 'invalid auth management' as root user delete root
expect '*created' as root user add bare --no-password
refused 'password was given for no password user' as bare get secret
expect held as app lock app/lock echo held
expect '*' as app endpoint health

step 'a certificate names a user, unless there is a token'
eventually prints OK with_certificate app put app/k 2
refused 'permission denied' with_certificate app get secret
refused 'permission denied' with_certificate stranger get app/k
refused 'user name not found' with_certificate stranger user list
expect 'secret 1' with_certificate app --user root:root-password get secret
expect '40[0-9]' http "$secure_url/v3/kv/range" --cacert ca.crt --cert app.crt --key app.key \
    --data '{"key":"YXBwL2s="}' --output /dev/null --write-out '%{http_code}'

ETCDCTL_USER=root:root-password eventually has_leader
background watch on "$follower" --user app:app-password watch --prefix app/ \
    --rev "$(field Revision --user app:app-password put app/k begun)"
eventually grep -q begun "$dir/watch.log"
ETCDCTL_USER=root:root-password kill_leader
step 'logins and a watch go on'
eventually prints OK as app put app/later arrived
eventually grep -q arrived "$dir/watch.log"
expect 'Authentication Disabled' as root auth disable
expect 'secret 1' as app get secret
