#!/usr/bin/env bash
# Measures production workloads through the etcd gateway, beside etcd, and prints a table. A second
# table has ten times the counts, with values of a tenth of the size. As root, the daemon and the
# gateway run as two users, as in the package.
#   tests/bench/load.sh [GROUP,...]   only these groups of rows
# DISTDB_BIN is where the binaries are. SIZE (1) is a factor for all counts, such as 0.01. TIMES
# ("1 10") selects the tables. CHART=FILE also draws the times of the first table as an SVG. It
# fails if a row of distdb can't be measured. WRITES (30) is the MB/s while a large member catches up.
set -euo pipefail
shopt -s inherit_errexit

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
export LC_ALL=C
PATH=$PATH:$root/target/release
ALL=packaged,update,past,resume,list,stream,purge,history,leases,read,watches,compact,snapshot,catchup
IFS=', ' read -ra wanted <<<"${*:-$ALL}"
for group in "${wanted[@]}"; do
    [[ ,$ALL, == *",$group,"* ]] || { echo "unknown group '$group'; expected some of $ALL" >&2 && exit 64; }
done
[[ ${SIZE:=1} =~ ^[0-9]*\.?[0-9]+$ ]] || { echo 'SIZE must be a number, such as 0.1' >&2 && exit 64; }
reference=$("$root/tests/etcd-clients/install.sh" etcd)

dir=$(mktemp -d "${TMPDIR:-/var/tmp}/distdb-bench-XXXXXX")
scene=$dir/scene
unset DISTDB_SOCKET DISTDB_HOST DISTDB_SESSION DISTDB_NODE
# A loopback address of its own, where ports are free.
loopback=127.$((RANDOM % 200 + 1)).$((RANDOM % 200)).1
as_daemon=()
as_gateway=()
pids=()
bars=()
status=0
# For each of distdb and etcd, the figures of the last scene.
declare -A figures

# The settings of a scene, which a caller may override.
members=1
sync_ms=0
gateway=user
backup=no
history_events=0
extra_flags=()
patience=30

launch() {
    "$@" >>"$scene/log" 2>&1 </dev/null &
    pids+=($!)
}

# The same for a process whose syncs are delayed. With -D, it keeps its process id.
launch_store() {
    local syncs=fsync,fdatasync strace=()
    [ "$sync_ms" = 0 ] || strace=(strace -D -f --seccomp-bpf -o /dev/null -e "trace=$syncs"
        -e "inject=$syncs:delay_exit=$((sync_ms * 1000))")
    launch "${strace[@]}" "$@"
}

end_scene() {
    if [ ${#pids[@]} -gt 0 ]; then
        { kill -KILL "${pids[@]}"; wait "${pids[@]}"; } 2>/dev/null || true
    fi
    pids=()
    rm -rf "$scene"
}

patiently() {
    local deadline=$((SECONDS + patience))
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $deadline ] || { echo "not within $patience s: $*" && tail "$scene/log" && return 1; } >&2
        sleep 0.05
    done
}

ctl() {
    "${as_daemon[@]}" "$dir/distdbctl" --socket "$scene/node1/control.sock" "$@"
}

has_voters() {
    [ "$(ctl members -o json | jq -s '[.. | select(.role? | IN("leader", "follower"))] | length')" = "$1" ]
}

# start_member NUMBER [FLAG...]
start_member() {
    launch_store "${as_daemon[@]}" "$dir/distdbd" --node "node$1" --runtime-dir "$scene" \
        --data-dir "$scene/data$1" --listen "$loopback:2480$1" --socket-mode 0660 "${extra_flags[@]}" "${@:2}"
}

start_distdb() {
    local n join=(--bootstrap) flags=() as=()
    [ "$history_events" -le 250000 ] || flags=(--history-events "$history_events")
    [ "$gateway" = root ] || as=("${as_gateway[@]}")
    for ((n = 1; n <= members; n++)); do
        [ $n = 1 ] || join=(--join "$(ctl member invite 2>/dev/null)")
        start_member $n "${join[@]}" "${flags[@]}"
        patiently ctl wait "members=$n"
        ctl access allow @70000 admin --yes >/dev/null
        launch "${as[@]}" "$dir/distdb-etcd" --socket "$scene/node$n/control.sock" \
            --daemon-user "$daemon_user" --listen "$loopback:2479$n" --insecure
    done
    patiently has_voters "$members"
    [ "$backup" = yes ] || return 0
    launch "${as_daemon[@]}" "$dir/distdbctl" --socket "$scene/node1/control.sock" backup --follow "$scene/backup"
    patiently compgen -G "$scene/backup/*"
}

start_etcd() {
    local n peers=''
    for ((n = 1; n <= members; n++)); do peers+=,e$n=http://$loopback:2480$n; done
    for ((n = 1; n <= members; n++)); do
        launch_store "$reference/etcd" --name e$n --data-dir "$scene/data$n" --initial-cluster "${peers#,}" \
            --{listen,initial-advertise}-peer-urls="http://$loopback:2480$n" \
            --{listen,advertise}-client-urls="http://$loopback:2479$n"
    done
}

# Takes a scene of etcd_load, its count and the size of its values, and runs it on new clusters.
# Sets `count` and `bytes` to what was used.
play() {
    local store n endpoints
    count=$(scaled "$2")
    bytes=$(($3 / times))
    for store in etcd distdb; do
        install -d -o "$daemon_user" "$scene"
        if [ $store = etcd ]; then start_etcd; else start_distdb; fi
        endpoints=()
        for ((n = 1; n <= members; n++)); do
            endpoints+=("$loopback:2479$n")
            patiently "$reference/etcdctl" --endpoints "$loopback:2479$n" get ready
        done
        figures[$store]=$(IFS=, && timeout --foreground --verbose 600 etcd_load --scene "$1" "$count" $bytes "${pids[*]}" "${endpoints[@]}") ||
            [ $store = etcd ] || status=1
        end_scene
    done
}

# Whether the leader has dropped its first entries. It keeps 32 MiB, and each has 500 KB.
has_cut_log() {
    [ "$(ctl call status | jq .result.snapshot_index)" -gt 150 ]
}

# catch_up KEYS MB/S HISTORY [LINK]: a voter returns to so many keys of 10 KB, while the writes go
# on. LINK limits its rate. The figures are the snapshots that it installs, its seconds, the MB/s
# that were written, and the leader's peak memory in MB before and meanwhile.
catch_up() {
    local members=3 extra_flags=(--enable-faults --quota 8G --history-size "$3")
    local leader begun revision before seconds=failed
    count=$(jq -n "[$1 * $SIZE | round, 50] | max")
    install -d -o "$daemon_user" "$scene"
    start_distdb
    leader=/proc/${pids[0]}
    { kill -KILL "${pids[4]}" && wait "${pids[4]}"; } 2>/dev/null || true
    patiently "$reference/etcdctl" --endpoints "$loopback:24791" get ready
    etcd_load --scene fill "$count" 10000 "${pids[0]}" "$loopback:24791"
    [ -z "${4:-}" ] || ctl fault rate node3 "$4" >/dev/null
    launch etcd_load --scene steady "$(jq -n "$2 * 100 | round")" 10000 "${pids[0]}" "$loopback:24791"
    patience=300 patiently has_cut_log
    before=$(awk '/^VmHWM/ { print int($2 / 1000) }' "$leader/status")
    echo 5 >"$leader/clear_refs"
    begun=$EPOCHREALTIME revision=$(ctl call status | jq .result.revision)
    start_member 3
    if "${as_daemon[@]}" "$dir/distdbctl" --socket "$scene/node3/control.sock" wait synced --timeout 600s >/dev/null; then
        seconds=$(jq -n "$EPOCHREALTIME - $begun | round")
    else
        status=1
    fi
    figures[etcd]=$'-\n-\n-\n-\n-'
    figures[distdb]=$(
        grep -c 'installed a snapshot' "$scene/log" || true
        echo "$seconds"
        # Each revision has 50 puts.
        ctl call status | jq "(.result.revision - $revision) / 2 / ($EPOCHREALTIME - $begun) * 10 | round / 10"
        echo "$before"
        awk '/^VmHWM/ { print int($2 / 1000) }' "$leader/status"
    )
    end_scene
}

scaled() {
    jq -n "[$1 * $times * $SIZE | round, 1] | max"
}

# Takes a store and the number of one of its figures.
figure() {
    sed -n "${2}p" <<<"${figures[$1]}" | grep . || echo failed
}

# row NUMBER TEXT [OPERATOR LIMIT [FACTOR]]: prints a figure of both stores. The limit for distdb is
# a number, or `etcd`. It applies only at the standard size.
row() {
    local ours theirs limit=${4:-failed} target=-
    ours=$(figure distdb "$1")
    theirs=$(figure etcd "$1")
    limit=${limit/etcd/$theirs}
    if [[ $times$SIZE = 11 && $ours$limit != *failed* ]]; then
        target=$(jq -rn "($limit * ${5:-1} * 100 | round / 100) as \$limit |
            \"$3 \(\$limit)\" + if $ours $3 \$limit then \"\" else \", missed\" end")
    fi
    line "$group: $2" "$ours" "$theirs" "$target"
}

line() {
    printf '| %-78s | %8s | %8s | %-18s |\n' "$@"
}

# plot NUMBER LABEL UNIT: adds a figure of both stores to the chart.
plot() {
    [ "$times" != 1 ] || bars+=("$2|$3|$(figure distdb "$1")|$(figure etcd "$1")")
}

packaged_rows() {
    local as_root
    sync_ms=5 gateway=root play writes 64 8000
    row 1 "writes/s of $bytes B, $count clients, 5 ms syncs, gateway as root"
    as_root=$(figure distdb 1)
    sync_ms=5 play writes 64 8000
    row 1 'the same, gateway as its own user' '>=' "$as_root" 0.8
    sync_ms=5 backup=yes play writes 64 8000
    row 1 'the same beside backup --follow' '>=' "$as_root" 0.6
    play refused 10000 0
    row 1 "refused of $count watches" '<=' 0
}

catchup_rows() {
    [ "$times" = 1 ] || return 0
    catch_up 7000 7.5 8M 10M
    row 1 "snapshots for a voter, $((count / 100)) MB, writes at 75 % of its link" '<=' 2
    catch_up 100000 "${WRITES:-30}" 1G
    row 1 "snapshots for a voter, $((count / 100)) MB and full history" '<=' 2
    row 2 'time until it has caught up, s'
    row 3 'written meanwhile, MB/s'
    row 4 "the leader's peak memory before, MB"
    row 5 "the leader's peak memory meanwhile, MB"
}

list_rows() {
    play list 100000 2000
    row 1 "$(((count + 9) / 10)) keys of $bytes B descending, CPU us/key"
    row 2 'the same sorted by revision'
    row 3 "$count keys descending, CPU us/key" '<=' "$(figure distdb 1)" 1.5
    row 4 'the same sorted by revision' '<=' "$(figure distdb 2)" 1.5
    row 5 "slowest get beside a list of $((count * bytes / 1000000)) MB, ms" '<=' 50
    plot 4 "CPU per key to list $count keys, sorted" µs
    plot 5 "Slowest read while a client lists $((count * bytes / 1000000)) MB" ms
}

stream_rows() {
    [ "$times" = 1 ] || return 0
    play stream 1000000 100
    row 4 "$count keys of $bytes B in pages of 10000, CPU us/key"
    row 2 'the same by RangeStream' '<=' "$(figure distdb 4)"
    row 1 'growth of the gateway or of etcd during that stream, MiB' '<' 50
    row 3 'slowest get beside that stream, ms' '<=' 20
    row 5 'slowest get beside one Range of these keys, ms' '<=' 20
}

rows() {
    local each
    case $group in
    packaged) packaged_rows ;;
    list) list_rows ;;
    stream) stream_rows ;;
    catchup) catchup_rows ;;
    compact)
        play compact 90000 8000
        row 1 "slowest put after compacting $((count * bytes / 1000000)) MB of history, ms" '<=' etcd
        ;;
    snapshot)
        play snapshot 100000 10000
        row 1 "put p99 during a snapshot of $((count * bytes / 1000000)) MB, ms" '<=' etcd
        row 2 'that snapshot, s' '<=' etcd 0.5
        ;;
    update)
        for each in 2000 10000; do
            members=3 play update 12000 $each
            row 1 "$count watched writes of $bytes B, three members, CPU us/write" '<=' etcd 0.5
            plot 1 "CPU to write $((bytes / 1000)) KB and notify a watcher" µs
        done
        ;;
    past)
        members=3 history_events=$(scaled 250000) play past 200000 100
        row 1 "list 50 busy keys $count changes ago, ms" '<=' etcd 2
        row 2 'elections meanwhile' '<=' 0
        plot 1 "Time to read 50 keys as of $count writes ago" ms
        ;;
    resume)
        history_events=$(scaled 250000) play resume 10000 256
        row 1 "$count quiet watches, $((10 * count)) changes back, s" '<=' etcd
        plot 1 "Time to resume $count watches" s
        ;;
    purge)
        play purge 100000 3000
        row 1 "events missed when $count keys of $bytes B are deleted" '<=' 0
        ;;
    history)
        # Five minutes at 150 writes a second.
        play history 45000 8000
        row 1 "compacted of the last $count writes of $bytes B, %" '<=' 0
        ;;
    leases)
        for each in 1 1000 10000; do
            members=3 play leases $each 0
            row 1 "GB/day written by an idle member, with $count" '<=' 1
        done
        ;;
    read)
        play read 500 10000
        row 1 "$count values of $bytes B, CPU ms" '<=' etcd 1.5
        plot 1 "CPU to read $count values of $((bytes / 1000)) KB" ms
        ;;
    watches)
        play idle 5000 0
        row 1 "$count idle ones on $((count < 10000 ? count : 10000)) streams, % of a core" '<=' etcd 2
        plot 1 "CPU load with $count idle watches" %
        ;;
    esac
}

trap 'end_scene; rm -rf "$dir"' EXIT
trap 'exit 130' INT TERM
# Other users may not be allowed to enter the checkout.
chmod 755 "$dir"
install "${DISTDB_BIN:-$root/target/release}"/{distdbd,distdbctl,distdb-etcd} "$dir"
daemon_user=$(id -un)
if [ $EUID = 0 ]; then
    daemon_user=nobody
    as_daemon=(setpriv --reuid nobody --regid 70000 --clear-groups)
    as_gateway=(setpriv --reuid 70001 --regid 70000 --clear-groups)
else
    echo 'without root, all processes run as one user, so the limits for users are not measured' >&2
fi
version=$("$reference/etcd" --version | sed -n '1s/ Version://p')
echo "$(nproc) cores; $version; CPU times are sums over all server processes"
echo 'default settings, but past and resume raise --history-events above the standard size'
for times in ${TIMES:-1 10}; do
    echo
    line workload distdb etcd target
    line --- --: --: ---
    for group in "${wanted[@]}"; do rows; done
done
[ -z "${CHART:-}" ] || printf '%s\n' "${bars[@]}" | "$root/tests/bench/chart.sh" "$version" >"$CHART"
[ $status = 0 ]
