# Shows the servers a made-up machine, in a mount namespace of their own.
# shellcheck shell=bash disable=SC2016,SC2034,SC2154

can_mount() {
    unshare --mount mount -t tmpfs tmpfs /run 2>/dev/null || skip 'mounting takes root'
    real=$bin
}

# sandboxed COMMANDS: from now on, the servers start after these commands.
sandboxed() {
    bin=$dir/sandboxed
    mkdir -p "$bin"
    ln -sf "$real/distdbctl" "$bin"
    echo "$1"$'\nexec "$@"' >"$bin/enter"
    for name in distdbd distdb-etcd; do
        printf '#!/bin/bash\nexec unshare --mount sh -e %q %q "$@"\n' "$bin/enter" "$real/$name" >"$bin/$name"
        chmod +x "$bin/$name"
    done
}

# in_groups LINE...: ./groups stands for /sys/fs/cgroup, and the daemon is in these groups.
in_groups() {
    mkdir -p groups
    printf '%s\n' "$@" >cgroup
    sandboxed 'mount --bind groups /sys/fs/cgroup; mount --bind cgroup /proc/$$/cgroup'
}

# limit FILE BYTES
limit() {
    mkdir -p "groups/${1%/*}" && echo "$2" >"groups/$1"
}

# Makes $group, a control group below the test's own, with a real limit of $1 MiB.
limit_really() {
    local own file=memory.limit_in_bytes
    own=/sys/fs/cgroup/memory$(sed -n 's/^[0-9]*:memory://p' /proc/self/cgroup)
    [ -e "$own/$file" ] || own=/sys/fs/cgroup$(sed -n 's/^0:://p' /proc/self/cgroup) file=memory.max
    group=$own/distdb-test-$$
    mkdir "$group" 2>/dev/null || skip 'no control group can be made'
    [ -e "$group/$file" ] || skip 'the control group has no limit for memory'
    echo $(($1 << 20)) >"$group/$file"
    sandboxed "echo \$\$ >'$group/cgroup.procs'"
}
