# "Rolling upgrade" in distdb-upgrading(7), up to finalizing.
# shellcheck shell=bash disable=SC2154,SC2034  # rehearse.sh shares its variables.

operate 1 'distdbctl backup before-upgrade.backup'
for n in "${running[@]}"; do
    step "machine $n installs distdb $(dpkg-deb --field shared/new.deb Version)"
    # A daemon of 0.3.0 that stops cuts off the writes in its gateway.
    in_rush operate "$n" "systemctl stop distdb-etcd@node$n"
    operate "$n" 'apt-get install -y /srv/new.deb'
    await_healthy "$n"
    operate "$n" "systemctl start distdb-etcd@node$n"
    for unit in distdbd distdb-etcd; do
        # A program that still runs from the old package would be "(deleted)".
        expect "/usr/bin/$unit" at "$n" "readlink /proc/$(property "$n" "$unit@node$n" MainPID)/exe"
    done
done
