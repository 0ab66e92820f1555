#!/usr/bin/env bats
# What the programs take from the machine: memory, huge pages and default directories. Each sees a
# made-up machine, in a mount namespace of its own.

load common
load etcd
load machine

mode=raft

prepare() {
    can_mount
}

# Starts a node, and sets $memory and $history to the limits that it logs.
read_limits() {
    rm -rf node1.log data-node1
    start_single
    eventually grep -q history= node1.log
    kill_node node1
    [[ $(<node1.log) =~ memory=([0-9]+)\ history=([0-9]+) ]]
    memory=${BASH_REMATCH[1]} history=${BASH_REMATCH[2]}
}

@test "the size of the memory is known where the unit hides /proc/meminfo" {
    grep -x ProcSubset=pid "$root/distdbd/systemd/distdbd@.service"
    read_limits
    outside="$memory $history"
    sandboxed 'mount -t proc -o subset=pid,hidepid=invisible proc /proc; [ ! -e /proc/meminfo ]'
    read_limits
    [ "$memory $history" = "$outside" ]
    refute grep "can't read" node1.log
}

@test "the unit hands over the memory size that only an LXC container's /proc/meminfo shows" {
    input=$(sed -n 's/^StandardInput=file://p' "$root/distdbd/systemd/distdbd@.service")
    printf 'MemTotal: %15d kB\nMemFree: %16d kB\n' $((100 << 10)) 1 >meminfo
    # These are the steps of lxcfs, and then those of systemd.
    sandboxed "mount --bind meminfo /proc/meminfo; exec <$input
        mount -t proc -o subset=pid,hidepid=invisible proc /proc; [ ! -e /proc/meminfo ]"
    read_limits
    [ "$memory $history" = "$((100 << 20)) $((100 << 17))" ]

    # The container's limit can change while the daemon runs.
    start_single
    echo 'MemTotal: 1024 kB' >meminfo
    eventually explain_has ' of 1 MiB'
}

@test "the history follows the lowest limit of the control groups, of either version" {
    in_groups '0::/slice/unit'
    limit slice/unit/memory.max max
    limit slice/memory.max $((100 << 20))
    read_limits
    [ "$memory $history" = "$((100 << 20)) $((100 << 17))" ]
    limit slice/unit/memory.high $((90 << 20))
    read_limits
    [ "$memory" = $((90 << 20)) ]
    in_groups '5:pids:/slice' '4:cpu,memory:/docker/a:b' '0::/'
    limit memory/docker/a:b/memory.limit_in_bytes 9223372036854771712
    limit memory/memory.limit_in_bytes $((2400 << 20))
    read_limits
    ((memory <= 2400 << 20 && memory > 100 << 20))
    # A small machine, or a small disk, would allow less.
    ((memory < 2400 << 20 || $(stat -fc '%b * %S' .) < 8 << 30)) || [ "$history" = $((300 << 20)) ]
}

@test "a fact that can't be read is logged once, and is not taken as zero" {
    sandboxed 'mount -t tmpfs tmpfs /proc'
    start_single
    for _ in 1 2; do
        ctl metrics >page
    done
    refute grep -E '^(process_resident_memory_bytes|distdb_memory_low)' page
    eventually grep -q "WARN.*can't read /proc/self/status" node1.log
    [ "$(grep -c "WARN.*can't read /proc/self/cgroup" node1.log)" = 1 ]
    grep -E ' memory=[1-9]' node1.log
    mv data-node1 gone
    ctl metrics >page
    refute grep ^distdb_disk_free_ratio page
}

explain_has() {
    [[ $(ctl explain) == *"$1"* ]]
}

@test "explain and a metric warn while the node uses over half of its memory" {
    in_groups '0::/unit'
    limit unit/memory.max $((160 << 20))
    start_single --quota 2G
    wait_for node1 leader
    refute explain_has memory
    printf %01000000d 0 >value
    for i in {1..85}; do
        ctl put "key$i" <value
    done
    eventually explain_has ' of 160 MiB'
    ctl metrics | grep -x 'distdb_memory_low 1'
    eventually ctl health
    limit unit/memory.max max
    eventually refute explain_has memory
    [[ $(ctl metrics) != *distdb_memory_low* ]]
}

# has_huge_pages PID
has_huge_pages() {
    grep -qx $'THP_enabled:\t1' "/proc/$1/status"
}

@test "daemon and gateway use no huge pages of 512 MiB, but those of 2 MiB" {
    has_huge_pages $$ || skip 'this machine has no transparent huge pages'
    unset MIMALLOC_ALLOW_THP
    sandboxed 'mount --bind size /sys/kernel/mm/transparent_hugepage/hpage_pmd_size'
    echo $((2 << 20)) >size
    start_single
    has_huge_pages "${pids[node1]}"
    kill_node node1
    echo $((512 << 20)) >size
    start_single
    refute has_huge_pages "${pids[node1]}"
    gateway=("$bin/distdb-etcd") scheme=http
    start_gateway
    refute has_huge_pages "${pids[gateway]}"
}

@test "a variable that names another directory than its flag gets a warning, and the flag wins" {
    start_single
    kill_node node1
    DISTDB_DATA_DIR=$dir/disk start_node node1 --log-level error
    eventually grep -qF "DISTDB_DATA_DIR=$dir/disk is ignored" node1.log
    [[ -s data-node1/node && ! -e disk ]]
    check=("$bin/distdbd" --node a --listen 127.0.0.1:0 --bootstrap --check-config)
    DISTDB_DATA_DIR=disk expect 78 "${check[@]}" --data-dir data/a
    expect 0 "${check[@]}" --data-dir data/a --runtime-dir other
    [[ $stderr == *"DISTDB_RUNTIME_DIR=$dir/run is ignored"* ]]
    mkdir -p data/a && ln -s data link
    for same in data "$dir/data/" link data/a ''; do
        DISTDB_DATA_DIR=$same expect 0 "${check[@]}" --data-dir data/a --runtime-dir run
        [[ $stderr != *ignored* ]]
    done
}

# as_user [VARIABLE=VALUE...] distdbctl ...: without other variables, and with ./system as /run.
as_user() {
    unshare --mount sh -ec 'mount --bind system /run; exec "$@"' - \
        setpriv --reuid 70001 --regid 70001 --clear-groups env -i PATH="$dir" DISTDB_TIMEOUT="$DISTDB_TIMEOUT" "$@"
}

start_system_daemon() {
    chmod a+x "$BATS_RUN_TMPDIR"
    ln "$bin/distdbctl" . 2>/dev/null || cp "$bin/distdbctl" .
    mkdir -p system/user/70001 home
    export DISTDB_RUNTIME_DIR=$dir/system/distdb
    start_single --socket-mode 0666
    ctl access allow 70001 read,write
    ctl put k system
}

@test "a user without a daemon of their own reaches the system's, with or without a session" {
    start_system_daemon
    [ "$(as_user distdbctl get k)" = system ]
    [ "$(as_user HOME="$dir/home" XDG_RUNTIME_DIR=/run/user/70001 distdbctl --node node1 get k)" = system ]
    # su keeps root's variable.
    install -d -m 0700 system/user/0 system/user/0/distdb
    [ "$(as_user XDG_RUNTIME_DIR=/run/user/0 DISTDB_RUNTIME_DIR= distdbctl get k)" = system ]
}

@test "the system's daemon must still run as a trusted user" {
    mkdir -p system/distdb/node1
    chmod a+x "$BATS_RUN_TMPDIR" && chmod a+w system/distdb/node1
    ln "$bin/distdbctl" . 2>/dev/null || cp "$bin/distdbctl" .
    background setpriv --reuid 70002 socat -u UNIX-LISTEN:system/distdb/node1/control.sock,fork,mode=666 /dev/null
    eventually socat -u /dev/null UNIX-CONNECT:system/distdb/node1/control.sock
    expect 77 as_user distdbctl get k
    [[ $stderr == *70002* ]]
}

@test "a user whose own daemon is down does not reach the system's" {
    start_system_daemon
    cp "$bin/examples/counter" .
    as_user ./counter
    expect 68 as_user distdbctl --timeout 100ms --runtime-dir "$dir/none" get k
    while read -r own variable; do
        mkdir -p "$own"
        expect 68 as_user "$variable" distdbctl --timeout 100ms get k
        refute as_user "$variable" ./counter
        rmdir "$own"
    done <<EOF
session/distdb XDG_RUNTIME_DIR=$dir/session
system/user/70001/distdb HOME=$dir/home
home/.local/state/distdb HOME=$dir/home
state/distdb XDG_STATE_HOME=$dir/state
data DISTDB_DATA_DIR=$dir/data
EOF
}

@test "--host does not reach the system's daemon if the user's own is down" {
    start_system_daemon
    expect 0 as_user HOME="$dir/home" distdbctl bridge </dev/null
    [[ $output == '"Connected"' && -z $stderr ]]
    mkdir -p home/.local/state/distdb
    expect 68 as_user HOME="$dir/home" distdbctl bridge </dev/null
    [[ $output == *'--runtime-dir /run/distdb'* ]]
    expect 0 as_user HOME="$dir/home" distdbctl --runtime-dir /run/distdb bridge </dev/null
    [[ $output == '"Connected"' && -z $stderr ]]
}

@test "a node that the system lacks is awaited in the user's directory, too" {
    start_system_daemon
    ln "$bin/distdbd" . 2>/dev/null || cp "$bin/distdbd" .
    chown 70001 home system/user/70001
    variables=(HOME="$dir/home" XDG_RUNTIME_DIR=/run/user/70001)
    as_user "${variables[@]}" distdbctl --node test put k own --timeout 1m 2>said &
    client=$!
    eventually grep -q 'waiting for it' said
    background unshare --mount sh -ec 'mount --bind system /run; exec "$@"' - \
        setpriv --reuid 70001 --regid 70001 --clear-groups env -i "${variables[@]}" \
        ./distdbd --node test --bootstrap --listen 127.0.0.1:0
    wait $client
    [ "$(as_user "${variables[@]}" distdbctl get k)" = own ]
    [ "$(ctl get k)" = system ]
    expect 68 as_user "${variables[@]}" distdbctl --node node1 get k
}

@test "a delete that exceeds the history warns that it can't be undone" {
    start_single --history-events 100 --history-size 2M
    for form in '--prefix k/' '--start k/ --end k0'; do
        seq -f 'put k/%g v' 50 | ctl batch >/dev/null
        # shellcheck disable=SC2086  # They are several words.
        expect 0 ctl delete $form
        [ -z "$stderr" ]
        seq -f 'put k/%g v' 150 | ctl batch >/dev/null
        # shellcheck disable=SC2086  # They are several words.
        expect 0 ctl delete $form
        [[ $output == 150 && $stderr == *"can't be undone"* ]]
    done
    for command in batch txn; do
        seq -f 'put k/%g v' 150 | ctl batch >/dev/null
        if [ $command = txn ]; then
            expect 0 ctl txn 'delete --prefix k/'
        else
            expect 0 ctl batch <<<'delete --prefix k/'
        fi
        [[ $stderr == *"can't be undone"* ]]
    done
    for key in large/{1..5}; do head -c 900000 /dev/urandom | ctl put "$key"; done
    expect 0 ctl delete --prefix large/
    [[ $stderr == *"can't be undone"* ]]
}
