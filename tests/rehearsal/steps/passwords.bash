# "Enabling it" in distdb-etcd-auth(7), while the clients run. It stays on for the later steps.
# shellcheck shell=bash disable=SC2154,SC2034  # rehearse.sh shares its variables.

step 'Kubernetes is identified by its certificate, and Patroni logs in'
expect '*created' etcdctl user add client --no-password
expect '*granted*' etcdctl user grant-role client root
in_rush enable_auth patroni /service/
export ETCDCTL_USER=root:root-password
for n in "${running[@]}"; do
    ETCDCTL_USER=patroni:patroni-password refused 'permission denied' on "$n" get begin
done
