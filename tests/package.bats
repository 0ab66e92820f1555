#!/usr/bin/env bats
# The package DISTDB_DEB in a clean Debian with a real systemd. `make deb-check` runs it, as root.
# Each test boots a container of its own, which has no network but its loopback and keeps no change.

load bats/common
load container
load package

prepare() {
    boot_container
    install_package
}

@test "the README's lines form a cluster, and bring a reinstalled machine back" {
    readme_example 'Run a cluster' 1 >start
    readme_example 'Run a cluster' 2 >create
    dpkg-deb --extract "$deb" unpacked
    form_cluster unpacked/usr/bin
    ctl put k kept
    inside 'echo yes | DEBIAN_FRONTEND=teletype dpkg --purge distdb; [ ! -e /var/lib/distdb ]'
    inside <start
    inside <create
    eventually has_voters web1 3
    holds web1 k kept
    upgrade
    eventually ctl health
}

@test "from the package to three members, and their jobs" {
    refute inside 'systemctl is-active "distdb*"'
    # As it comes, the example founds nothing.
    refute inside 'systemctl start distdbd@node1'
    [ "$(inside 'systemctl show --property ExecMainStatus --value distdbd@node1')" = 78 ]
    three_members
    inside <<'END'
export DISTDB_NODE=node1
distdbctl put greeting hello
[ "$(distdbctl --node node2 get greeting)" = hello ]
END
    readme_example Recipes 1 >recipes
    inside "export DISTDB_NODE=node1; exec >recipes.log 2>&1 3>&-; $(<recipes)"
    eventually inside 'grep -q 192.0.2.1 app.conf && grep -q item work.log'
    inside 'grep -q "sending the daily report" recipes.log'
    expect 4 inside 'distdbctl --node node2 once report --per 1d -- true'
}

@test "a member of the group may use the socket, but not read the tokens" {
    three_members
    inside 'useradd --groups distdb ann'
    refute inside 'runuser -u ann -- distdbctl --runtime-dir /run/distdb --node node1 put a 1'
    inside 'distdbctl --node node1 access allow ann write a'
    inside 'runuser -u ann -- distdbctl --runtime-dir /run/distdb --node node1 put a 1'
    refute inside 'runuser -u nobody -- distdbctl --runtime-dir /run/distdb --node node1 get a'
    refute inside 'runuser -u ann -- cat /etc/distdb/node2.env'
}

@test "under the unit's sandbox, a new node refuses a secret that all users can read" {
    inside 'printf "%s\n" DISTDB_LISTEN=127.0.0.1:7101 DISTDB_BOOTSTRAP=true >/etc/distdb/node1.env'
    for file in /etc/secret /run/secret; do
        inside "distdbctl secret >$file; chmod 644 $file; echo DISTDB_SECRET_FILE=$file >>/etc/distdb/node1.env"
        refute inside 'systemctl start distdbd@node1'
        eventually inside "journalctl -u distdbd@node1 | grep 'all users can read --secret-file $file'"
    done
    inside 'chgrp distdb /run/secret; chmod o-r /run/secret; systemctl start distdbd@node1'
}

@test "the gateway serves as a user of its own once that is granted, and is back after an upgrade" {
    one_member
    inside 'systemctl enable --now distdb-etcd@node1'
    eventually inside 'journalctl -u distdb-etcd@node1 | grep -e --insecure'
    refute put_through_gateway closed
    inside 'echo DISTDB_ETCD_INSECURE=true >/etc/distdb/node1.etcd.env; systemctl restart distdb-etcd@node1'
    eventually inside 'journalctl -u distdb-etcd@node1 | grep "access allow distdb-etcd"'
    refute put_through_gateway denied
    inside 'distdbctl access allow distdb-etcd admin'
    eventually put_through_gateway before
    holds node1 k before
    pid=$(pid_of distdb-etcd@node1)
    [ "$(inside "stat -c %U /proc/$pid")" = distdb-etcd ]
    upgrade
    eventually put_through_gateway after
    holds node1 k after
    [ "$(pid_of distdb-etcd@node1)" != "$pid" ]
}

@test "the DNS server answers as a user of its own, and is back after an upgrade" {
    one_member
    inside 'distdbctl put services/web/a 192.0.2.1:80
        systemctl enable --now distdb-dns@node1'
    eventually resolves
    expect 77 inside 'runuser -u distdb-dns -g distdb -- distdbctl --node node1 get k'
    pid=$(pid_of distdb-dns@node1)
    [ "$(inside "stat -c %U /proc/$pid")" = distdb-dns ]
    upgrade
    eventually resolves
    [ "$(pid_of distdb-dns@node1)" != "$pid" ]
}

@test "an agent serves within its role, also a DNS server, and is back after an upgrade" {
    one_member
    inside <<'END'
distdbctl access allow role:web read,write services/
printf '%s\n' DISTDB_AGENT=true "DISTDB_JOIN=$(distdbctl member invite --agent web)" >/etc/distdb/web1.env
systemctl enable --now distdbd@web1 distdb-dns@web1
distdbctl --node web1 wait synced
systemd-run --unit web distdbctl --node web1 register web 192.0.2.1:80 -- sleep infinity
END
    eventually resolves
    expect 77 ctl --node web1 get k
    pid=$(pid_of distdbd@web1)
    expect 0 upgrade
    [[ $stderr != *'is not back'* ]]
    [ "$(pid_of distdbd@web1)" != "$pid" ]
    eventually resolves
    eventually holds web1 services/web/web1 192.0.2.1:80
}

@test "one refusal gives the package's users their rules, on a member and on an agent" {
    one_member
    inside <<'END'
printf '%s\n' DISTDB_AGENT=true "DISTDB_JOIN=$(distdbctl member invite --agent web)" >/etc/distdb/web1.env
systemctl enable --now distdbd@web1
distdbctl --node web1 wait synced
distdbctl --node node1 put secrets/shop/key classified
END
    for node in node1 web1; do
        as_user="runuser -u www-data -g distdb -- distdbctl --node $node"
        for command in 'exec secrets/shop/ -- true' 'once nightly --per 1ms -- true' \
            'register web 192.0.2.1:80 -- true' 'queue push mail hello' 'queue take mail -- true'; do
            expect 77 inside "$as_user $command"
            inside "export DISTDB_NODE=node1; $(grep -o 'distdbctl access allow .*' <<<"$stderr")"
            inside "$as_user $command"
        done
        expect 77 inside "$as_user list secrets/db/"
        expect 77 inside "runuser -u distdb-dns -g distdb -- distdbctl --node $node get secrets/shop/key"
    done
    # The daemon's user has the rules of all users on its agent.
    inside 'runuser -u distdb -- distdbctl --node web1 get secrets/shop/key'
}

@test "a stopped daemon stays stopped, and a mount of its directory works again after its start" {
    one_member
    allow_gateway node1
    inside 'systemctl start distdb-etcd@node1
        mount --bind /run/distdb/node1 /mnt
        systemctl stop distdbd@node1
        systemctl restart distdb-etcd@node1'
    upgrade
    refute inside 'systemctl is-active distdbd@node1'
    inside 'systemctl start distdbd@node1'
    ctl --socket /mnt/control.sock put a 1
    # This gateway is not enabled.
    upgrade
    eventually put_through_gateway after
}

@test "the watchdog restarts a node that hangs, and its peers' warnings are warnings in the journal" {
    inside 'mkdir /etc/systemd/system/distdbd@.service.d
        printf "[Service]\\nWatchdogSec=4\\n" >/etc/systemd/system/distdbd@.service.d/watchdog.conf'
    three_members
    pid=$(pid_of distdbd@node1)
    inside 'systemctl kill --signal STOP distdbd@node3'
    eventually inside '[ "$(systemctl show --property NRestarts --value distdbd@node3)" = 1 ]'
    wait_for node3 members=3
    # This one has run for longer than the watchdog waits.
    [ "$(pid_of distdbd@node1)" = "$pid" ]
    expect 0 inside 'journalctl --unit distdbd@node1 --priority warning'
    [[ $output == *'peer is suspected'* && $output != *'peer connected'* ]]
}

# Counts up in the key $1, with the flags $2, until it is told to stop or a put fails.
write() {
    inside "until [ -e enough ]; do distdbctl ${2:-} put $1 \$((++count)) >/dev/null; done
        echo \$count" >"$1.count"
}

@test "an upgrade restarts all that runs, and no put fails" {
    three_members
    inside 'systemctl enable --now distdb-backup@node1'
    declare -A before writers
    for unit in distdbd@node{1,2,3} distdb-backup@node1; do before[$unit]=$(pid_of "$unit"); done
    for node in node1 node2 node3; do
        background write $node "--node $node"
        writers[$node]=$helper
        wait_for $node key $node
    done
    upgrade
    inside 'touch enough'
    for node in node1 node2 node3; do
        wait "${writers[$node]}"
        holds node1 $node "$(<$node.count)"
        echo "# $(<$node.count) puts through $node" >&3
    done
    for unit in "${!before[@]}"; do
        inside "systemctl is-active $unit"
        [ "$(pid_of "$unit")" != "${before[$unit]}" ]
    done
    inside 'systemctl start distdb-backup-check@node1'
}

@test "nor does a put fail that has to find the machine's only node" {
    one_member
    background write count
    wait_for node1 key count
    upgrade
    inside 'touch enough'
    wait "$helper"
    holds node1 count "$(<count.count)"
}

@test "the backup units notice damage, and DISTDB_RESTORE works in the daemon's sandbox" {
    one_member
    refute inside 'systemctl start distdb-backup-check@node1'
    inside 'systemctl enable --now distdb-backup@node1 distdb-backup-check@node1.timer'
    eventually ctl --node node1 health --backup-within 1m
    backups=/var/lib/distdb-backup/node1
    ctl --node node1 put k good
    ctl --node node1 put k mistake
    eventually inside "distdbctl backup verify $backups | grep -P '^revision\t3$'"
    inside 'systemctl start distdb-backup-check@node1'
    inside "printf '%s\n' DISTDB_LISTEN=127.0.0.2:7101 DISTDB_RESTORE=$backups DISTDB_AT=2 >/etc/distdb/old.env
        systemctl start distdbd@old"
    eventually holds old k good
    inside 'distdbctl --node node1 backup /root/hidden.backup
        printf "%s\n" DISTDB_LISTEN=127.0.0.3:7101 DISTDB_RESTORE=/root/hidden.backup >/etc/distdb/new.env'
    refute inside 'systemctl start distdbd@new'
    [ "$(inside 'systemctl show --property ExecMainStatus --value distdbd@new')" = 78 ]
    inside "systemctl stop distdb-backup@node1; truncate -s -10 $backups/*.backup"
    refute inside 'systemctl start distdb-backup-check@node1'
}

@test "all units work with the system call filter of systemd 239, as on RHEL 8" {
    inside <<'END'
for unit in /usr/lib/systemd/system/distdb*.service; do
    printf '[Service]\nSystemCallFilter=~clone3 rseq\n' |
        install -Dm 0644 /dev/stdin "/etc/systemd/system/${unit##*/}.d/239.conf"
done
END
    one_member
    ctl put services/web/a 192.0.2.1:80
    allow_gateway node1
    inside 'systemctl start distdb-{etcd,dns,backup}@node1'
    eventually put_through_gateway filtered
    eventually resolves
    eventually ctl health --backup-within 1m
    inside 'systemctl start distdb-backup-check@node1'
}

@test "a node that doesn't come back ends the restarts, but not the upgrade" {
    three_members
    pid=$(pid_of distdbd@node2)
    inside 'echo DISTDB_MODE=nonsense >>/etc/distdb/node1.env'
    expect 0 upgrade
    [[ $stderr == *'distdbd@node1.service is not back'* ]]
    [ "$(inside 'dpkg-query --show --showformat=\${Status} distdb')" = 'install ok installed' ]
    [ "$(pid_of distdbd@node2)" = "$pid" ]
    ctl --node node2 put a 1
}

@test "a removal stops all and keeps the data, and so does a purge that can't ask" {
    three_members
    ctl --node node1 put a 1
    inside 'systemctl enable --now distdb-backup@node1 distdb-backup-check@node1.timer'
    inside 'apt remove -y distdb'
    [ -z "$(inside 'systemctl list-units --state=active --type=service,timer --no-legend "distdb*"')" ]
    inside 'apt install -y ./distdb_*.deb && systemctl start distdbd@node{1,2,3}'
    holds node2 a 1
    inside 'touch /etc/distdb.secret /etc/distdb.token; apt purge -y distdb'
    inside '[ -n "$(ls /var/lib/distdb/node1)" ]'
    [ -z "$(inside 'find /etc /usr -name "*distdb*"')" ]
}

@test "a purge asks, and deletes the data after a yes" {
    three_members
    expect 0 inside 'echo yes | DEBIAN_FRONTEND=teletype dpkg --purge distdb'
    [[ $output == *'Delete the data of distdb?'* ]]
    inside '[ ! -e /var/lib/distdb ]'
}
