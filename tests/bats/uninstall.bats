#!/usr/bin/env bats
# `make uninstall` and the archive's `uninstall`, below a directory of the test's. `make deb-check`
# tries them with a real systemd.

load common

built=$BATS_FILE_TMPDIR
uninstall=$root/distdbd/dist/uninstall

# Small programs stand in for the real ones, and execute the distdbctl under test.
setup_file() {
    mkdir "$built/programs"
    cd "$built/programs" || return
    printf '#include <unistd.h>\nint main(int n, char **words) { return execv("%s", words); }\n' \
        "$bin/distdbctl" | cc -s -o distdbd -x c -
    for name in ctl -etcd -dns; do ln distdbd distdb$name; done
    touch {crates,licenses}.txt LICENSE-glibc
}

run_make() {
    MAKEFLAGS='' make -s -C "$root" PREBUILT="$built/programs" "$@"
}

files() {
    find "$1" -not -type d -exec md5sum {} + | sort
}

@test "make uninstall removes what was installed, keeps all else, says so, and can be repeated" {
    for file in etc/distdb/{a.env,added.secret} etc/distdb.{secret,token} var/lib/distdb{,-backup}/a/log \
        opt/db/{bin/distdb-mine,lib/systemd/system/distdb-mine@.service,share/man/man1/distdbctl-mine.1} \
        opt/db/share/distdb/ansible/{inventory.yml,distdb.secret} usr/local/bin/distdbd; do
        install -D <(echo mine) "staged/$file"
    done
    files staged >before
    run_make install PREFIX=/opt/db DESTDIR="$dir/staged"
    for round in 1 2; do
        expect 0 run_make uninstall PREFIX=/opt/db DESTDIR="$dir/staged"
        [[ -z $output && $stderr == *data*setting* ]]
        files staged | diff before -
    done
    [ ! -e staged/opt/db/share/doc/distdb ]
}

@test "the archive has it too, and either removes what the other has installed" {
    mkdir unpacked
    tar -xzf "$("$root/distdbd/dist/archive.sh" "$built/programs" .)" -C unpacked --strip-components 1
    export DESTDIR="$dir/with space"
    unpacked/install
    run_make uninstall
    [ -z "$(find "$DESTDIR" -path '*/usr/*distdb*' -o -type f)" ]
    run_make install DESTDIR="$dir/staged"
    DESTDIR=staged PREFIX=/usr/local/ unpacked/uninstall
    [ -z "$(find staged/usr -name '*distdb*' -o -type f)" ]
    [ -d staged/etc/distdb ]
    [ -x unpacked/bin/distdbd ]
}

@test "an empty PREFIX is not the default one" {
    run_make install DESTDIR="$dir/staged"
    files staged >before
    run_make install PREFIX= DESTDIR="$dir/staged"
    run_make uninstall PREFIX= DESTDIR="$dir/staged"
    files staged | diff before -
}

@test "the files of each release are removed, also man pages that this version lacks" {
    for file in $(<"$root/tests/compat/releases/installed-files.txt") \
        /usr/local/share/man/man7/distdb-former.7; do
        mkdir -p "staged${file%/*}"
        echo '.TH DISTDB-FORMER 7 "" "distdb 0.2.0"' >"staged$file"
    done
    DESTDIR=staged "$uninstall"
    [ -z "$(find staged -type f)" ]
}

@test "it refuses arguments and a relative prefix, and removes nothing" {
    run_make install DESTDIR="$dir/staged"
    export DESTDIR=$dir/staged/
    expect 64 "$uninstall" --help
    PREFIX=usr/local expect 64 "$uninstall"
    [ -e staged/usr/local/bin/distdbd ]
}

@test "it names the processes that still run a removed program, and leaves them running" {
    install -D "$(command -v tail)" staged/usr/local/bin/distdbd
    background staged/usr/local/bin/distdbd -f /dev/null
    eventually grep -qx distdbd "/proc/$helper/comm"
    DESTDIR=staged expect 0 "$uninstall"
    [[ $stderr == *"can't be restarted: $helper"$'\n'* ]]
    kill -0 "$helper"
}
