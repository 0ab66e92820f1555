#!/usr/bin/env bats
# The Debian package of the binaries under test: what it holds, and what its scripts do. They run
# below a directory of the test's, with stand-ins for systemd and debconf; `make deb-check` has the
# real ones.

load common

# lintian needs half a minute of a core, and shares the machine with all other tests.
export BATS_TEST_TIMEOUT=$((400 * slowness))

built=$BATS_FILE_TMPDIR
tree=$built/tree

setup_file() {
    command -v dpkg-shlibdeps >/dev/null || return 0
    mkdir "$built/release"
    ln -s "$bin"/{distdbd,distdbctl,distdb-etcd,distdb-dns} "$built/release"
    # With MAKE=true, nothing is compiled.
    DEBFULLNAME='R&D / Packaging' DEBEMAIL=packaging@distdb.test MAKEFLAGS='' \
        DPKG_DEB_COMPRESSOR_TYPE=gzip DPKG_DEB_COMPRESSOR_LEVEL=1 \
        make -s -C "$root" deb MAKE=true BUILT="$built"
    dpkg-deb --raw-extract "$built"/distdb_*.deb "$tree"
}

prepare() {
    needs dpkg-shlibdeps
    mkdir -p machine/{etc/distdb,etc/systemd/system/multi-user.target.wants,run/systemd/system} \
        machine/usr/share/debconf machine/var/lib/distdb stand-ins
    cp -r "$tree/usr/share/distdb" machine/usr/share
    # Each notes its call, and fails if that matches $failing.
    cat >stand-ins/systemctl <<'END'
#!/bin/sh
[ "$1" != list-units ] || { for unit in $active; do echo "$unit.service loaded active running"; done; exit; }
echo "${0##*/} $*" | tee -a calls | grep -qv "${failing:-^$}"
END
    chmod +x stand-ins/systemctl
    for name in deb-systemd-invoke distdbctl systemd-sysusers systemd-tmpfiles db_{input,go,purge}; do
        ln -s systemctl "stand-ins/$name"
    done
    echo 'db_get() { RET=$answer; }' >machine/usr/share/debconf/confmodule
    export active='distdb-backup@a distdb-dns@a distdb-etcd@a distdbd@a distdbd@b'
}

needs() {
    command -v "$1" >/dev/null || skip "$1 is missing"
}

# Runs a script of the package as dpkg would, with its paths below ./machine.
maintain() {
    sed -E 's#([ "])/(etc|run|usr|var)/#\1machine/\2/#g' "$tree/DEBIAN/$1" >"$1"
    # Any other path would be the real machine's.
    refute grep -E '^[^#]*[^[:alnum:]*}]/(etc|run|usr|var)\b' "$1" || return
    : >calls
    PATH=$dir/stand-ins:$PATH sh "$@"
}

@test "the package has the programs, stripped, and all that goes with them" {
    deb=("$built"/distdb_*.deb)
    version=$("$tree/usr/bin/distdbd" --version | cut -d ' ' -f 2)
    [ "${deb##*/}" = "distdb_${version}_$(dpkg --print-architecture).deb" ]
    [[ $(dpkg-deb --field "${deb[0]}" Depends) == *libc6* ]]
    [ "$(dpkg-deb --contents "${deb[0]}" | cut -d ' ' -f 2 | sort -u)" = root/root ]
    cd "$tree/usr"
    [[ $(readelf --sections bin/distdb{d,ctl,-etcd,-dns}) != *.symtab* ]]
    ls lib/{sysusers,tmpfiles}.d/distdb.conf share/distdb/{alerts.yml,dashboard.json,node.env.example} \
        share/man/{man1/distdbctl-put.1,man8/distdb{d,-etcd,-dns}.8}.gz share/zsh/vendor-completions/_distdbctl \
        share/bash-completion/completions/distdbctl share/fish/vendor_completions.d/distdbctl.fish
    grep -q '^ExecStart=/usr/bin/distdbd ' lib/systemd/system/distdbd@.service
    refute grep -r /usr/local lib
}

@test "the package has the licence texts of each crate in it" {
    cd "$tree/usr/share/doc/distdb"
    zcat licenses.txt.gz >"$dir/texts"
    grep -q '^tokio v' crates.txt
    diff <(cut -d : -f 1 crates.txt) <(grep -oE '^[a-z0-9_-]+ v[0-9][^ ,]*, ' "$dir/texts" |
        cut -d , -f 1 | LC_ALL=C sort -u)
    grep -q 'Mozilla Public License Version 2.0' "$dir/texts"
    # Of the C code in a crate.
    grep -q 'Microsoft Corporation, Daan Leijen' "$dir/texts"
}

@test "the maintainer comes from DEBFULLNAME and DEBEMAIL, else from git, and is never made up" {
    [ "$(dpkg-deb --field "$built"/distdb_*.deb Maintainer)" = 'R&D / Packaging <packaging@distdb.test>' ]
    maintainer() {
        env -u DEBFULLNAME -u DEBEMAIL GIT_DIR="$dir/none" GIT_CONFIG_NOSYSTEM=1 \
            GIT_CONFIG_GLOBAL="$dir/gitconfig" "$@" "$root/distdbd/debian/maintainer.sh"
    }
    expect 78 maintainer
    [[ $stderr == *DEBFULLNAME*user.name* ]]
    [ "$(maintainer DEBEMAIL='Build Team <b@distdb.test>')" = 'Build Team <b@distdb.test>' ]
    printf '[user]\nname = From Git\nemail = git@distdb.test\n' >gitconfig
    [ "$(maintainer)" = 'From Git <git@distdb.test>' ]
    [ "$(maintainer DEBEMAIL=b@distdb.test)" = 'From Git <b@distdb.test>' ]
    expect 78 maintainer DEBEMAIL=nobody
}

@test "lintian has neither an error nor a warning" {
    needs lintian
    # That slow check reports neither.
    lintian --fail-on error,warning --dont-check-part binaries/spelling "$built"/distdb_*.deb
}

@test "systemd finds no fault in the units, and the daemon's is exposed 1.6 at most" {
    needs systemd-analyze
    for unit in "$tree"/usr/lib/systemd/system/*; do
        sed "s|=/usr/bin/|=$tree/usr/bin/|" "$unit" >"${unit##*/}"
    done
    MANPATH=$tree/usr/share/man expect 0 systemd-analyze verify ./*@.*
    [[ $output$stderr != *distdb* ]]
    systemd-analyze security --offline=true --threshold=16 ./distdbd@.service
    systemd-analyze security --offline=true --threshold=16 ./distdb-etcd@.service
    systemd-analyze security --offline=true --threshold=16 ./distdb-dns@.service
    # It would hide who asks at the socket.
    refute grep ^PrivateUsers distdbd@.service
}

@test "a system call that a unit filters fails with ENOSYS, so that glibc falls back to an older one" {
    mapfile -t units < <(grep -rl '^ *SystemCallFilter=' "$tree/usr" "$root"/distdbd/{systemd,ansible} \
        "$root/distdbctl/manual" "$root/README.md")
    [ ${#units[@]} -ge 10 ]
    for unit in "${units[@]}"; do
        [ "$(grep -o 'SystemCallErrorNumber=.*' "$unit" | sort -u)" = SystemCallErrorNumber=ENOSYS ]
    done
}

@test "the manual's command shows the changelog before the package is installed" {
    cd "$built"
    sed -n '/^dpkg-deb --fsys/,/less$/ { s/ | less$//; p }' "$root/distdbctl/manual/upgrading.md" |
        bash | cmp - "$root/distdbd/CHANGELOG.md"
}

@test "installing makes the user, the directories and settings to edit, and starts nothing" {
    maintain postinst configure ''
    diff - calls <<'END'
systemd-sysusers distdb.conf
systemd-tmpfiles --create distdb.conf
systemctl --system daemon-reload
END
    cmp machine/etc/distdb/node1.env "$root/distdbd/systemd/node.env.example"
    [ "$(stat -c %a machine/etc/distdb/node1.env)" = 600 ]
}

@test "installing leaves the settings that are there" {
    echo mine >machine/etc/distdb/node1.env
    maintain postinst configure ''
    [ "$(<machine/etc/distdb/node1.env)" = mine ]
}

@test "installing warns if the files of the archive hide those of the package" {
    expect 0 maintain postinst configure ''
    [ -z "$stderr" ]
    install -D /dev/null machine/usr/local/lib/systemd/system/distdbd@.service
    expect 0 maintain postinst configure ''
    [[ $stderr == *'another installation hides'* ]]
}

@test "an upgrade stops nothing, and restarts a node when the one before serves again" {
    maintain prerm upgrade 9
    [ ! -s calls ]
    maintain postinst configure 0.7.0
    diff - <(sed 1,/daemon-reload/d calls) <<'END'
deb-systemd-invoke restart distdbd@a.service
distdbctl --socket machine/run/distdb/a/control.sock wait synced --timeout 1m
deb-systemd-invoke restart distdbd@b.service
distdbctl --socket machine/run/distdb/b/control.sock wait synced --timeout 1m
deb-systemd-invoke restart distdb-backup@a.service
deb-systemd-invoke restart distdb-dns@a.service
deb-systemd-invoke restart distdb-etcd@a.service
END
}

@test "a running node below cluster version 6 is not replaced" {
    rm stand-ins/distdbctl
    # Only the node b answers, with $answer.
    printf '%s\n' '#!/bin/sh' 'case $2 in */b/control.sock) echo "$answer" ;; *) exit 69 ;; esac' \
        >stand-ins/distdbctl
    chmod +x stand-ins/distdbctl
    active='distdbd@a distdbd@b'
    for old in '"cluster_version":5,' '"reason":"ready; at version 5 until distdbctl upgrade finalize"'; do
        answer=$old expect 1 maintain preinst upgrade 0.8.0 9
        [[ $stderr == *'b is running at cluster version 5'*'upgrade finalize'*'distdbctl backup'* ]]
    done
    for new in '"cluster_version":6,' '"cluster_version":12,' '"cluster_version":0,' '"reason":"ready"'; do
        answer=$new maintain preinst upgrade 0.8.0 9
    done
}

@test "a jump from a release before 0.8.0 is refused while its node runs" {
    for old in 0.1.0 0.5.0 0.7.0-1; do
        expect 1 maintain preinst upgrade $old 9
        [[ $stderr == *"release $old is running"*'to 0.8.0'*'distdbctl backup'* ]]
    done
    for old in 0.8.0 0.8.0-1 0.10.0; do maintain preinst upgrade $old 9; done
    maintain preinst install
    maintain preinst install 0.5.0 9
    active='' maintain preinst upgrade 0.5.0 9
}

@test "a node that doesn't come back ends the restarts, but not the upgrade" {
    for step in 'restart distdbd@a' 'wait synced'; do
        failing=$step expect 0 maintain postinst configure 0.7.0
        [[ $stderr == *'distdbd@a.service is not back'* ]]
        refute grep distdbd@b calls
    done
}

@test "without a running systemd, the scripts don't call it" {
    rmdir machine/run/systemd/system
    for step in 'preinst upgrade 0.5.0' 'postinst configure 0.7.0' 'prerm remove' 'postrm purge'; do
        # shellcheck disable=SC2086  # A script, and its arguments.
        maintain $step
        refute grep -E 'systemctl|invoke' calls
    done
}

@test "a removal stops the instances, and keeps settings and data" {
    touch machine/etc/distdb/a.env machine/var/lib/distdb/a
    maintain prerm remove
    grep -F 'stop distdb-etcd@* distdb-backup-check@* distdb-backup@* distdbd@* distdb-dns@*' calls
    answer=true maintain postrm remove
    ls machine/etc/distdb/a.env machine/var/lib/distdb/a
}

@test "a purge deletes the settings, and the data only after a yes" {
    grep -x 'Default: false' "$tree/DEBIAN/templates"
    touch machine/etc/distdb/a.env machine/var/lib/distdb/a \
        machine/etc/systemd/system/multi-user.target.wants/distdbd@a.service
    answer=false maintain postrm purge
    grep 'db_input high distdb/delete-data' calls
    [ -z "$(find machine/etc -name '*distdb*')" ]
    [ -e machine/var/lib/distdb/a ]
    answer=true maintain postrm purge
    [ ! -e machine/var/lib/distdb ]
}

@test "a purge deletes each credential that the manual or the playbook writes, and a removal none" {
    mapfile -t credentials < <(grep -rhoE '/etc/distdb[a-z/]*\.(secret|token)' "$root/README.md" \
        "$root/distdbctl/manual" "$root"/distdbd/{ansible,systemd} | sort -u | sed 's/^/machine/')
    [[ ${credentials[*]} == *distdb.secret*distdb.token* ]]
    touch "${credentials[@]}"
    maintain postrm remove
    ls "${credentials[@]}"
    answer=false maintain postrm purge
    [ -z "$(find machine/etc -name '*distdb*')" ]
}
