# The machines: containers with a disk each, on a bridge that leads nowhere else.
# Machine N has the address $NET.N, and sees the directory `shared` as /srv.
# shellcheck shell=bash disable=SC2154,SC2034  # rehearse.sh shares its variables.

# Reserved for documentation (RFC 5737).
NET=198.51.100
# The image is sparse. A node keeps history in a sixteenth of its disk.
DISK_SIZE=8G

inits=()
# The machines that run an agent. Those of the members are in $running.
agents=()

create_network() {
    # This hides the host's systemd, which doesn't know this namespace's process ids.
    mount -t tmpfs tmpfs /run
    ip link set lo up
    # Without an address of its own, a bridge changes it when a machine is added.
    ip link add name switch address 02:00:00:00:00:fe up type bridge
    ip address add $NET.254/24 dev switch
}

boot_machine() {
    local n=$1 disk=$dir/disks/$1 init
    mkdir -p "$disk"
    truncate --size $DISK_SIZE "$disk.img"
    mkfs.ext4 -q "$disk.img"
    mount -o loop,noinit_itable "$disk.img" "$disk"
    serve "console$n" exec_machine "$n" --bind "$disk:/var/lib/distdb" --bind "$dir/shared:/srv" \
        --bind-ro "$here/guest:/opt" --resolv-conf=off
    eventually has_booted "${pids[console$n]}" 2>>"console$n.log"
    inits[n]=$init
    at "$n" "hostname machine$n"
    ip link add name "port$n" up master switch type veth peer name eth0 netns "$init"
    nsenter --net --target "$init" sh -ec "ip address add $NET.$n/24 dev eth0; ip link set eth0 up"
}

# Shuts a machine down, and destroys its disk.
discard_machine() {
    at "$1" 'journalctl --utc --output short-precise' >"journal$1-discarded.log"
    stop TERM "console$1"
    unset "inits[$1]"
    eventually not ip link show "port$1" &>/dev/null
    ip neighbour flush to "$NET.$1"
    umount "disks/$1"
    rm "disks/$1.img"
}

exec_machine() {
    enter_cgroup "$1"
    exec_container "$debian" "machine$1" "${@:2}"
}

# Each systemd needs a cgroup of its own, or it would stop the units of the others.
enter_cgroup() {
    local controller path mount cgroup
    while IFS=: read -r _ controller path; do
        case $controller in
            '') mount=$(findmnt -nfo TARGET -t cgroup2) || continue ;;
            name=systemd) mount=$(findmnt -nfo TARGET -t cgroup -O name=systemd) || continue ;;
            *) continue ;;
        esac
        cgroup=$mount${path%/}/${dir##*/}-$1-$BASHPID
        echo "$cgroup" >>cgroups
        mkdir -p "$cgroup"
        echo $BASHPID >"$cgroup/cgroup.procs"
    done </proc/$$/cgroup
}

# at N [SCRIPT]: runs it, or else stdin, as root of a machine.
at() {
    init=${inits[$1]} inside "${2:-}"
}

# Replaces that of cluster.bash, whose other functions then ask the machines.
ctl() {
    local words=("${@:2}")
    at "$1" "distdbctl --node node$1 ${words[*]@Q}"
}

# property N UNIT NAME
property() {
    at "$1" "systemctl show --value --property $3 $2"
}

freeze_disk() {
    touch "disks/$1.frozen"
    fsfreeze --freeze "disks/$1"
}

thaw_disks() {
    local marker
    for marker in disks/*.frozen; do
        fsfreeze --unfreeze "${marker%.frozen}"
        rm "$marker"
    done
}

save_journals() {
    local n
    for n in "${!inits[@]}"; do
        at "$n" 'journalctl --utc --output short-precise' >"journal$n.log"
    done
}
