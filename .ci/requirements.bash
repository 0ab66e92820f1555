# What each check of `make check-all` needs of the machine. A function whose name starts with needs_
# prints what is lacking, and then fails.
# shellcheck shell=bash

# can_run CHECK TARGET: CHECK is its name in .ci/run. Cheap questions precede any installation.
can_run() {
    case $1 in
        spec | trace-quick | trace-check) needs_tlc ;;
        sim*) needs_tools cargo cc ;;
        compat) needs_history ;;
        compare-etcd) needs_etcd && needs_tools cargo cc ;;
        etcd-clients-without-conda) needs_etcd && needs_tools curl jq openssl venv ;;
        etcd-clients) needs_history && needs_etcd && needs_tools curl jq openssl venv prometheus micromamba ;;
        etcd-storage) needs_debian && needs_tools curl jq openssl micromamba ;;
        resolvers) needs_namespaces && needs_debian ;;
        deb-check) needs_namespaces && needs_packaging ;;
        rehearsal)
            needs_namespaces && needs_loop_device && needs_history && needs_etcd && needs_packaging &&
                needs_tools micromamba curl jq openssl debootstrap systemd-nspawn ip tc mkfs.ext4 \
                    ansible-playbook ssh
            ;;
        arm64-check) needs_arm64_compilers ;;
        limits) needs_tools cargo cc ;;
    esac && needs_tools_of "$2"
}

lacks() {
    echo "$1"
    return 1
}

# As root, this installs them.
needs_tools() {
    local said
    said=$(PATH=$PATH:/usr/sbin .ci/tools "$@" 2>&1) ||
        lacks "$(grep ' is missing: ' <<<"$said" | paste -sd '\t' | sed 's/\t/; /g')"
}

# Those without which a target of the Makefile fails.
needs_tools_of() {
    local tools
    read -ra tools < <(sed -nE "/^$1:/,/^\$/s#^\t@(PATH=\S+ )?\.ci/tools ([^|]+)\$#\2#p" Makefile | xargs)
    [ ${#tools[@]} = 0 ] || needs_tools "${tools[@]}"
}

needs_tlc() {
    [ -n "${TLC:-}" ] || command -v tlc >/dev/null || needs_tools java pip
}

needs_namespaces() {
    [ "$(id -u)" = 0 ] || lacks 'it needs root' || return
    unshare --net --mount --pid --fork true 2>/dev/null ||
        lacks "it needs namespaces, which root can't create here; a container must be privileged"
}

needs_loop_device() {
    losetup --find >/dev/null 2>&1 || lacks 'it needs a loop device'
}

needs_history() {
    local commit
    commit=$(tail -n 1 tests/compat/releases/commits)
    git cat-file -e "$commit^{commit}" 2>/dev/null ||
        lacks "it needs the released commit $commit: use a git clone that is not shallow"
}

needs_debian() {
    [ -n "${DEBIAN_MIRROR:-}" ] || grep -qsx ID=debian /etc/os-release ||
        lacks "it needs Debian's packages: run it on Debian"
}

needs_etcd() {
    [ -n "${ETCD_BIN:-}" ] || needs_debian >/dev/null ||
        lacks 'it needs etcd 3.5: run it on Debian, or set ETCD_BIN or DEBIAN_MIRROR'
}

needs_packaging() {
    distdbd/debian/maintainer.sh >/dev/null 2>&1 ||
        lacks "it needs a package's maintainer: set DEBFULLNAME and DEBEMAIL" || return
    needs_tools cargo cc dpkg-shlibdeps
}

needs_arm64_compilers() {
    local triple=aarch64-unknown-linux-gnu
    [ -d "$(rustc --print target-libdir --target $triple 2>/dev/null)" ] ||
        lacks "Rust can't compile for arm64: rustup target add $triple" || return
    [ "$(uname -m)" = aarch64 ] || needs_tools aarch64-linux-gnu-gcc || return
    needs_tools cargo cc qemu-aarch64
}
