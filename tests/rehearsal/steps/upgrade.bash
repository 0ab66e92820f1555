# "Rolling upgrade" in distdb-upgrading(7), up to finalizing.
# shellcheck shell=bash disable=SC2154,SC2034  # rehearse.sh shares its variables.

operate 1 'distdbctl backup before-upgrade.backup'
for n in "${running[@]}"; do
    step "machine $n installs distdb $(dpkg-deb --field shared/new.deb Version)"
    in_rush operate "$n" 'apt-get install -y /srv/new.deb'
    await_healthy "$n"
    for unit in distdbd distdb-etcd; do
        # A program that still runs from the old package would be "(deleted)".
        expect "/usr/bin/$unit" at "$n" "readlink /proc/$(property "$n" "$unit@node$n" MainPID)/exe"
    done
done
