#!/usr/bin/env bats
# What `make dist` packs, and the archive's installer. Small programs stand in for the optimized
# ones, and execute the distdbctl under test. `make deb-check` installs the real ones.

load common

built=$BATS_FILE_TMPDIR
dist=$built/dist
# Outside a git checkout, the files would get the current time.
export SOURCE_DATE_EPOCH=1700000000

make_dist() {
    DEBFULLNAME=Packaging DEBEMAIL=packaging@distdb.test MAKEFLAGS='' make -s -C "$root" dist \
        STATIC_BIN="$built/static" DYNAMIC_BIN="$built/dynamic" "$@"
}

setup_file() {
    command -v dpkg-shlibdeps >/dev/null || return 0
    cd "$built" || return
    mkdir static dynamic dist
    printf '#include <unistd.h>\nint main(int n, char **words) { return execv("%s", words); }\n' \
        "$bin/distdbctl" >program.c
    cc -static -s -o static/distdbd program.c
    cc -o dynamic/distdbd program.c
    for folder in static dynamic; do
        for name in ctl -etcd -dns; do ln $folder/distdbd $folder/distdb$name; done
        echo $folder | tee $folder/{crates,licenses}.txt >$folder/NOTICE
    done
    touch dist/distdb_0.0.1_amd64.deb
    make_dist BUILT="$built" >/dev/null
}

prepare() {
    command -v dpkg-shlibdeps >/dev/null || skip 'dpkg-shlibdeps is missing'
    tar -xzf "$dist"/*.tar.gz
    installer=$(echo "$dir"/distdb-*/install)
}

@test "the checksums cover an archive, a package and an image of this version" {
    version=$(ctl --version | cut -d ' ' -f 2) architecture=$(dpkg --print-architecture)
    cd "$dist"
    diff <(sha256sum --check SHA256SUMS) <(printf '%s: OK\n' "distdb-$version-linux-$architecture.tar.gz" \
        "distdb_${version}_$architecture".{deb,tar})
    [ "$(find . -type f | wc -l)" = 4 ]
    [[ $(dpkg-deb --field ./*.deb Depends) == *libc6* ]]
}

@test "the archive is reproducible, and has the static programs with their notice" {
    cmp "$dist"/*.tar.gz "$(umask 077 && "$root/distdbd/dist/archive.sh" "$built/static" again)"
    cmp distdb-*/bin/distdbd "$built/static/distdbd"
    cmp distdb-*/share/doc/distdb/NOTICE "$built/static/NOTICE"
    [ "$(tar -tvzf "$dist"/*.tar.gz | cut -d ' ' -f 2 | sort -u)" = 0/0 ]
}

@test "the archive has the alert rules and the dashboard" {
    for name in alerts.yml dashboard.json; do
        cmp distdb-*/share/distdb/"$name" "$root/distdbd/$name"
    done
}

@test "the installer installs what make install does, whatever the umask" {
    (umask 022 && MAKEFLAGS='' make -s -C "$root" install PREBUILT="$built/static" PREFIX=/opt/db DESTDIR="$dir/made")
    (umask 077 && PREFIX=/opt/db/ DESTDIR='with space' sh "$installer")
    diff -r --exclude NOTICE made/opt 'with space/opt'
    diff <(find made/opt -printf '%P %m\n' | sort) <(find 'with space/opt' -printf '%P %m\n' | sort)
    grep -q '^ExecStart=/opt/db/bin/distdbd ' 'with space/opt/db/lib/systemd/system/distdbd@.service'
}

@test "the installer replaces a program that runs" {
    mkdir -p staged/usr/local/bin
    cp "$(command -v tail)" staged/usr/local/bin/distdbd
    background staged/usr/local/bin/distdbd -f /dev/null
    eventually grep -qx distdbd "/proc/$helper/comm"
    DESTDIR=$dir/staged "$installer"
    cmp staged/usr/local/bin/distdbd "$built/static/distdbd"
    kill -0 "$helper"
}

@test "the installer refuses arguments, an odd prefix and programs that don't run, and writes nothing" {
    export PREFIX=$dir/prefix
    expect 64 "$installer" --prefix "$dir/prefix"
    PREFIX=prefix expect 64 "$installer"
    PREFIX="$dir/prefix|" expect 64 "$installer"
    chmod -x distdb-*/bin/distdbd
    expect 65 "$installer"
    [[ $stderr == *"$(uname -m)"* ]]
    refute compgen -G 'prefix*'
}

@test "make dist refuses a wrong architecture, and dynamic programs for the archive" {
    expect 2 make_dist BUILT="$dir" STATIC_BIN= DYNAMIC_BIN= ARCH=x86
    [[ $stderr == *'expected amd64 or arm64'* ]]
    [ "$(uname -m)" = x86_64 ] && other=arm64 || other=amd64
    expect 2 make_dist BUILT="$dir" ARCH="$other"
    [[ $stderr == *"not for $other"* ]]
    expect 2 make_dist BUILT="$dir" STATIC_BIN="$built/dynamic"
    [[ $stderr == *'needs shared libraries'* ]]
    [ -z "$(ls dist)" ]
}

@test "a release is refused if its tag is not the version" {
    expect 64 "$root/.ci/release" v0.0.1
    [[ $stderr == *Cargo.toml* ]]
}
