#!/usr/bin/env bash
# Installs a set of programs into the user's cache, unless it is there, and prints their directory.
#   tests/etcd-clients/install.sh etcd|kubernetes|traefik|patroni|libraries|consul|seaweedfs|storage
# It needs no root, and uses the registries that apt, pip and micromamba are configured for.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
glue=$root/tests/etcd-clients/storage
# Several clones share it, and `cargo clean` leaves it alone.
cache=${XDG_CACHE_HOME:-$HOME/.cache}/distdb/etcd-clients

# The first Debian with etcd 3.5. Version 3.4 sends progress ahead of events.
DEBIAN_SUITE=trixie
DEBIAN_KEYS=/usr/share/keyrings/debian-archive-keyring.gpg

# A set is installed again when its line changes. The libraries have exact versions, because the
# scenarios name some of their tests.
declare -A PACKAGES=(
    [etcd]='etcd-server etcd-client'
    [kubernetes]='kubernetes-server=1.34 kubernetes-client=1.34'
    [traefik]='traefik=3'
    [consul]='consul'
    [seaweedfs]='seaweedfs=4'
    [patroni]='patroni[etcd3,psycopg2-binary]==4.*'
    [libraries]='aetcd==1.0.0 etcd3gw==2.8.0'
    [storage]="golang-k8s-apiserver-dev go-nocgo=1.26 $(cat "$glue"/{build.sh,server.go} | sha256sum | cut -c 1-16)"
)

die() {
    echo "install.sh: $1" >&2
    exit 69
}

debian_mirror() {
    local codename
    codename=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)
    # shellcheck disable=SC2016  # It is apt's variable.
    apt-get indextargets --no-release-info --format '$(REPO_URI)' \
        "Release: $codename" 'Component: main' | grep -E '/debian/?$|^mirror\+' | sed -n 1p
}

# open_suite SUITE: with lists of its own, so that the machine's apt learns nothing of it.
open_suite() {
    local mirror apt=$prefix/apt
    mirror=${DEBIAN_MIRROR:-$(debian_mirror || true)}
    [[ -n $mirror && -e $DEBIAN_KEYS ]] ||
        die "etcd comes from Debian. Elsewhere, install debian-archive-keyring and set DEBIAN_MIRROR,
or set ETCD_BIN to a directory with etcd, etcdctl and etcdutl 3.5 or later"
    mkdir -p "$apt/lists/partial"
    echo "deb [signed-by=$DEBIAN_KEYS target=Packages] $mirror $1 main" >"$apt/sources.list"
    cat >"$apt/config" <<CONFIG
Dir::Etc::SourceList "$apt/sources.list";
Dir::Etc::SourceParts "-";
Dir::State::Lists "$apt/lists";
Dir::State::Status "/dev/null";
Dir::Cache "$apt";
#clear APT::Update;
CONFIG
    apt-get -qq -c "$apt/config" update --error-on=any
}

# unpack_packages DIR PACKAGE...: from the open suite, which it closes.
unpack_packages() {
    local package apt=$prefix/apt
    (cd "$apt" && apt-get -qq -c "$apt/config" download "${@:2}")
    for package in "$apt"/*.deb; do
        dpkg-deb --extract "$package" "$1"
    done
    rm -r "$apt"
}

install_etcd() {
    open_suite $DEBIAN_SUITE
    unpack_packages "$prefix" "$@"
    ln -s usr/bin "$prefix/bin"
    "$prefix/bin/etcd" --version
}

# Only sid has the sources of a recent Kubernetes, with all that they import.
install_storage() {
    local sources
    from_conda_forge "$2"
    open_suite sid
    apt-get -c "$prefix/apt/config" --simulate --no-install-recommends install "$1" >"$prefix/plan"
    sed -n "s/^Inst $1 (\([^ ]*\).*/\1/p" "$prefix/plan" >"$prefix/version"
    mapfile -t sources < <(sed -n 's/^Inst \(golang-[^ ]*-dev\) .*/\1/p' "$prefix/plan")
    unpack_packages "$prefix/debian" "${sources[@]}"
    "$glue/build.sh" "$prefix/bin/go" "$prefix/debian/usr/share/gocode" "$prefix/bin/storage.test"
    rm -r "$prefix/debian"
}

from_conda_forge() {
    "$root/.ci/tools" micromamba
    micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "$@"
}

pip() {
    "$prefix/bin/python" -m pip --quiet --disable-pip-version-check "$@"
}

install_patroni() {
    from_conda_forge postgresql=17 python=3.12 pip
    pip install --root-user-action ignore "$@"
}

# Only the source archive of aetcd has its tests.
install_libraries() {
    "$root/.ci/tools" venv
    python3 -m venv "$prefix"
    pip install "$@" 'pytest==9.*' 'pytest-asyncio==1.*' pytest-mock pytest-timeout \
        pytest-rerunfailures oslotest
    pip download --no-deps --no-binary aetcd --dest "$prefix" "$1"
    mkdir "$prefix/aetcd"
    tar --extract --file "$prefix"/aetcd-*.tar.gz --directory "$prefix/aetcd" \
        --no-same-owner --strip-components 1 --wildcards '*/tests'
}

name=${1:-none}
if [ -z "${PACKAGES[$name]:-}" ]; then
    echo "usage: install.sh NAME, one of: ${!PACKAGES[*]}" >&2
    exit 64
fi
if [ "$name" = etcd ] && [ -n "${ETCD_BIN:-}" ]; then
    realpath -e "$ETCD_BIN"
    exit
fi
prefix=$cache/$name
mkdir -p "$cache"
exec {lock}>"$prefix.lock"
flock "$lock"
if [ "$(cat "$prefix/installed" 2>/dev/null)" != "${PACKAGES[$name]}" ]; then
    echo "installing ${PACKAGES[$name]} into $prefix" >&2
    read -ra packages <<<"${PACKAGES[$name]}"
    rm -rf "$prefix"
    umask 022
    case $name in
        kubernetes | traefik | consul | seaweedfs) from_conda_forge "${packages[@]}" ;;
        *) "install_$name" "${packages[@]}" ;;
    esac >&2 </dev/null
    echo "${PACKAGES[$name]}" >"$prefix/installed"
fi
echo "$prefix/bin"
