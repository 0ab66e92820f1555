# Booted Debian containers, for `make deb-check` and `make rehearsal`. They need root.
# shellcheck shell=bash

DEBIAN_SUITE=bookworm

# bootstrap_debian DIRECTORY [PACKAGE,...]: creates the system that containers boot, unless it is there.
bootstrap_debian() {
    [ ! -d "$1" ] || return 0
    rm -rf "$1.new"
    mkdir -p "$1.new"
    debootstrap --variant=minbase --include="systemd,dbus${2:+,$2}" $DEBIAN_SUITE "$1.new" >/dev/null
    mv "$1.new" "$1"
}

# exec_container DIRECTORY NAME [FLAG...]: replaces this shell with a container that keeps no change,
# and has no network but its loopback.
exec_container() {
    local alone=()
    # Without a systemd out here, nobody can give the container a unit.
    [ -d /run/systemd/system ] || alone=(--keep-unit)
    exec systemd-nspawn --boot --directory "$1" --machine "$2" --register=no "${alone[@]}" \
        --volatile=overlay --private-network --link-journal=no --console=read-only "${@:3}"
}

# Takes the process of exec_container, and sets $init to the container's systemd.
has_booted() {
    init=$(pgrep -P "$1" -x systemd) && inside 'systemctl is-active -q multi-user.target'
}

# Runs a script as root in the container of $init, in its home: the argument, or else stdin.
inside() {
    nsenter --all --target "$init" env -i -C /root PATH=/usr/local/bin:/usr/sbin:/usr/bin HOME=/root \
        DEBIAN_FRONTEND=noninteractive bash -eo pipefail -c "${1:-$(cat)}"
}
