#!/usr/bin/env bats
# Under its units, distdb does what the manual says. `make deb-check` runs this as it does
# package.bats, and gives it the archive in DISTDB_ARCHIVE.

load bats/common
load container
load package

archive=${DISTDB_ARCHIVE:-}

prepare() {
    boot_container
}

# The README's example has the other way to install in a comment.
@test "the README's lines form a cluster from the archive, which can be installed again" {
    [ -n "$archive" ] || skip 'ARCHIVE is not set'
    refute inside 'command -v cargo make'
    inside 'tar -xz' <"$archive"
    mkdir unpacked && tar -xzf "$archive" -C unpacked --strip-components 1
    readme_example 'Run a cluster' 1 | sed 's/^apt .*# or: //' >start
    readme_example 'Run a cluster' 2 >create
    refute grep apt start
    form_cluster unpacked/bin
    allow_gateway web1
    inside 'systemctl enable --now distdb-{etcd,dns,backup}@web1'
    eventually put_through_gateway kept
    pid=$(pid_of distdbd@web1)
    expect 0 inside './distdb-*/install'
    [[ $stderr == *'until you restart them'* ]]
    [ "$(pid_of distdbd@web1)" = "$pid" ]
    inside 'systemctl restart distdbd@web1'
    eventually holds web1 k kept
}

@test "the archive is not installed over the package" {
    [ -n "$archive" ] || skip 'ARCHIVE is not set'
    install_package
    inside 'tar -xz' <"$archive"
    expect 78 inside './distdb-*/install'
    inside '[ ! -e /usr/local/bin/distdbd ]'
}

@test "uninstall stops the units and keeps the data, which a new installation serves" {
    [ -n "$archive" ] || skip 'ARCHIVE is not set'
    inside 'tar -xz' <"$archive"
    inside './distdb-*/install; touch /etc/distdb.secret /etc/distdb.token'
    one_member
    ctl put k kept
    inside 'systemctl enable --now distdb-{etcd,dns,backup}@node1 distdb-backup-check@node1.timer'
    # Neither another installation nor another user may touch them.
    inside 'PREFIX=/opt/db ./distdb-*/install; PREFIX=/opt/db ./distdb-*/uninstall
        DESTDIR=staged ./distdb-*/install; DESTDIR=staged ./distdb-*/uninstall'
    expect 77 inside 'cd /; runuser -u nobody sh <"$(echo /root/distdb-*/uninstall)"'
    inside 'systemctl is-active distdbd@node1 && systemctl is-enabled distdbd@node1'
    expect 0 inside './distdb-*/uninstall'
    [[ $stderr == *stopped*distdbd@node1*kept* && $stderr != *warning* ]]
    resume=$(grep -o 'systemctl enable .*' <<<"$stderr")
    [ -z "$(inside 'systemctl list-units --all --type=service,timer --no-legend "distdb*"')" ]
    [ -z "$(inside 'find /usr /etc/systemd -name "*distdb*"')" ]
    inside './distdb-*/uninstall; ls /etc/distdb.{secret,token} /etc/distdb/node1.env'
    inside "./distdb-*/install; $resume"
    holds node1 k kept
    inside 'systemctl is-active distdb-backup-check@node1.timer'
}

@test "uninstall leaves the package's files and units alone" {
    [ -n "$archive" ] || skip 'ARCHIVE is not set'
    inside 'tar -xz' <"$archive"
    install_package
    one_member
    inside 'install -D /usr/bin/distdbd /usr/local/bin/distdbd; ./distdb-*/uninstall'
    expect 78 inside 'PREFIX=/usr ./distdb-*/uninstall'
    inside '[ ! -e /usr/local/bin/distdbd ] && [ -e /usr/bin/distdbd ]'
    inside 'systemctl is-active distdbd@node1 && systemctl is-enabled distdbd@node1'
}

@test "a member of the group needs no variable, under cron and su" {
    install_package
    one_member
    ctl put k v
    inside <<'EOF'
useradd --create-home --groups distdb ann
distdbctl access allow ann read k
echo '@reboot ann distdbctl get k >got 2>&1' >/etc/cron.d/ann
# With this, cron takes its start for a boot.
rm -f /run/crond.reboot
systemctl restart cron
EOF
    eventually inside 'grep -x v /home/ann/got'
    [ "$(inside 'su ann -c "distdbctl get k"')" = v ]
    expect 77 inside 'runuser -u nobody distdbctl get k'
}

# limits_of NODE: its log is on stdin. `status` has only the quota.
limits_of() {
    grep -oE 'memory=[0-9]+ history=[0-9]+' && of "$1" status raft.quota_bytes
}

@test "the limits that depend on the machine are the same under the unit as outside it" {
    install_package
    # So high that the disk limits it.
    inside 'echo DISTDB_QUOTA=1000000G >>/etc/distdb/unit.env
        printf "%s\n" DISTDB_LISTEN=127.0.0.1:7101 DISTDB_BOOTSTRAP=true >>/etc/distdb/unit.env
        systemctl start distdbd@unit
        systemd-run --unit plain distdbd --node plain --listen 127.0.0.2:7101 --bootstrap --quota 1000000G'
    eventually ctl --node plain ready
    eventually inside 'journalctl -u distdbd@unit | grep history= && journalctl -u plain | grep history='
    inside 'journalctl -u distdbd@unit' | limits_of unit >under
    inside 'journalctl -u plain' | limits_of plain | diff under -
    [[ $(inside 'journalctl -u distdbd@unit') != *"can't read"* ]]
}

@test "DISTDB_DATA_DIR gets a warning, and the manual's recipe moves the data to another disk" {
    install_package
    one_member
    ctl put k kept
    inside 'hostname node1; mkdir /srv/disk; mount -t tmpfs tmpfs /srv/disk; mkdir /srv/disk/distdb
        echo DISTDB_DATA_DIR=/srv/disk >>/etc/distdb/node1.env
        systemctl restart distdbd@node1'
    holds node1 k kept
    eventually inside 'journalctl -u distdbd@node1 -p warning | grep "DISTDB_DATA_DIR=/srv/disk is ignored"'
    sed -n '/^## Data on another disk/,/^## /p' "$root/distdbctl/manual/storage.md" |
        sed -n '/^```text/,/^```$/{/^```/!p}' >recipe
    # An interactive shell goes on after a failure. The recipe must not.
    sed -i '1i set +e' recipe
    inside 'touch /srv/disk/distdb/in-the-way'
    refute inside "$(<recipe)"
    refute inside 'systemctl is-active distdbd@node1 || grep distdb /etc/fstab'
    inside 'rm /srv/disk/distdb/in-the-way; systemctl start distdbd@node1'
    inside "$(<recipe)"
    holds node1 k kept
    pid=$(pid_of distdbd@node1)
    refute inside "$(<recipe)"
    [ "$(pid_of distdbd@node1)" = "$pid" ]
    # As after a boot, the unit has to mount the directory.
    inside 'systemctl stop distdbd@node1 var-lib-distdb.mount
        [ -z "$(ls /var/lib/distdb)" ]; [ -s /srv/disk/distdb/node1/node ]
        systemctl start distdbd@node1'
    holds node1 k kept
    refute inside 'grep MOVED /etc/distdb/node1.env'
    # Without the disk, systemd must not make an empty directory in its place.
    inside 'systemctl stop distdbd@node1 var-lib-distdb.mount; umount /srv/disk'
    refute inside 'systemctl start distdbd@node1'
    inside '[ ! -e /srv/disk/distdb ] && [ -z "$(ls /var/lib/distdb)" ]'
}
