#!/usr/bin/env bats
# Each fault fires exactly its own alert. node1 is scraped before and after the fault, and promtool
# runs the rules as if the fault lasted for half an hour, or for $minutes.

load common
load agents

mode=raft

prepare() {
    command -v promtool >/dev/null || skip 'promtool is not installed'
    export DISTDB_NODE=node1
    # The machine's own disk may be slow, or nearly full.
    mkdir disk
    mount -t tmpfs -o size=64m tmpfs disk 2>/dev/null || skip 'mounting takes root'
}

teardown() {
    stop_nodes
    umount "$dir/disk" 2>/dev/null || true
}

# begin NODES FLAGS...: the flags are node1's.
begin() {
    local count=$1 i calm=(--enable-faults --election-timeout "${patience:-$((5 * slowness))s}" --slow-request 1s)
    shift
    data_dir=$dir/disk/node1 start_single "${calm[@]}" --metrics 0 "$@"
    for ((i = 2; i <= count; i++)); do
        start_node "node$i" --join "$(invite node1)" "${calm[@]}"
    done
    eventually has_voters node1 "$count"
    port=$(sed -n 's/.*serving metrics.*:\([0-9]*\)$/\1/p' node1.log)
    scrape >before
}

# As Prometheus would see it, but with the node's clock as the difference to ours.
scrape() {
    if printf 'GET /metrics HTTP/1.1\r\n\r\n' | socat -t "$WAIT_SECONDS_MAX" - "TCP:127.0.0.1:$port" >answer; then
        sed '1,/^\r$/d; /^#/d' answer |
            awk -v now="$EPOCHSECONDS" '$1 == "distdb_clock_seconds" { $2 -= now } 1'
        echo up 1
    else
        echo up 0
    fi
}

shows() {
    scrape | grep -qEx "$1"
}

# Succeeds if just this alert fires, or none.
only() {
    [ -e after ] || scrape >after
    {
        echo "{rule_files: ['$root/distdbd/alerts.yml'], evaluation_interval: $((${minutes:-30} / 30))m,"
        echo "tests: [{interval: 1m, input_series: ["
        awk -v minutes="${minutes:-30}" 'NR == FNR { before[$1] = $2; next }
            { step = $1 ~ /_(total|bucket|sum|count)($|\{)/ ? $2 - before[$1] : 0 }
            $1 == "distdb_clock_seconds" { step = 60 }
            { sub(/\{/, "{job=\"distdb\",", $1) || $1 = $1 "{job=\"distdb\"}" }
            { printf "{series: \047%s\047, values: \047%f+%fx%d\047},\n", $1, $2, step, minutes }' before after
        echo "], promql_expr_test: [{expr: 'group by (alertname) (ALERTS{alertstate=\"firing\"})',"
        echo "eval_time: ${minutes:-30}m, exp_samples: [${1:+{labels: '{alertname=\"$1\"\}', value: 1\}}]}]}]}"
    } >test.yml
    promtool test rules test.yml
}

@test "promtool accepts rules and metrics, and a busy cluster raises no alert" {
    begin 3
    promtool check rules "$root/distdbd/alerts.yml"
    fill node1 500
    ctl backup saved
    ctl metrics | promtool check metrics
    only ''
    refute only DistdbDown
}

@test "a node is killed" {
    begin 1
    kill_node node1
    only DistdbDown
}

@test "a peer is killed, and then the majority is gone" {
    begin 3
    kill_node node3
    eventually shows 'distdb_peer_up.*node3.* 0'
    only DistdbPeerDown
    rm after
    kill_node node2
    eventually shows 'distdb_has_leader 0'
    only DistdbNoLeader
}

@test "a new node can't reach its cluster" {
    data_dir=$dir/disk/node1 mode=broadcast start_node node1 --join "$NOWHERE" --metrics 0
    port=$(sed -n 's/.*serving metrics.*:\([0-9]*\)$/\1/p' node1.log)
    scrape >before
    only DistdbNotReady
}

# No fault makes states differ: only a bug or damaged memory does.
@test "a node says that it has diverged" {
    begin 1
    sed 's/^distdb_diverged 0/distdb_diverged 1/; s/^distdb_ready 1/distdb_ready 0/' before >after
    only DistdbDiverged
}

@test "the leader changes again and again" {
    begin 2
    ctl member transfer node2
    eventually shows 'distdb_leader_changes_total 1'
    only DistdbLeaderUnstable
}

@test "a peer gets nothing, but still sends" {
    patience=$((2 * slowness))m begin 3
    ctl --node node3 fault delay '*' 60s --in
    fill node1 10100
    only DistdbPeerBehind
}

@test "a peer is connected, but stores nothing" {
    begin 3
    ctl --node node3 fault disk 60s
    ctl put a 1
    eventually shows 'distdb_member_behind.*node3.*stalled.* 1'
    only DistdbMemberStalled
    # That does not explain why this node is not ready.
    sed -i 's/^distdb_ready 1/distdb_ready 0/' after
    refute only DistdbMemberStalled
    ctl --node node3 metrics | grep -x 'distdb_stalled 1' >>after
    only DistdbMemberStalled
}

@test "a peer lacks a few long values" {
    begin 3
    ctl fault rate node3 20K
    head -c 1000000 /dev/zero | ctl put long
    eventually shows 'distdb_member_behind.*node3.*catching_up.* 1'
    only DistdbMemberCatchingUp
}

@test "a vote is still to move" {
    patience=$((1 * slowness))m begin 3
    start_node node4 --join "$(invite node1)" --zone other
    eventually shows 'distdb_vote_pending 1'
    eventually refute shows 'distdb_member_behind.*'
    only DistdbVotePending
}

@test "the disk fills up" {
    begin 1
    fallocate -l $(($(stat -fc '%a * %S' disk) - 5000000)) disk/filler
    only DistdbDiskFilling
    rm after
    cat /dev/zero >disk/rest || true
    head -c 100000 /dev/zero >value
    while ctl put "key$((++count))" <value; do :; done
    eventually shows 'distdb_disk_full 1'
    scrape >before
    only DistdbDiskFull
}

@test "the files are deleted" {
    begin 1
    rm disk/node1/wal-*
    eventually shows 'distdb_files_lost 1'
    only DistdbFilesLost
}

@test "a reinstalled node has created a second cluster" {
    begin 2
    local listen
    listen=$(address node1)
    kill_node node1
    data_dir=$dir/disk/again start_single --metrics "$port"
    eventually shows 'distdb_second_cluster 1'
    scrape >before
    only DistdbSecondCluster
}

@test "an agent is away" {
    begin 1
    start_agent web1 --join "$(invite node1 --agent web)"
    eventually shows 'distdb_agents\{state="connected"\} 1'
    scrape >before
    only ''
    rm after
    kill_node web1
    eventually shows 'distdb_agents\{state="away"\} 1'
    only DistdbAgentAway
}

@test "the node is marked as a twin" {
    begin 1
    kill_node node1
    touch disk/node1/TWIN
    data_dir=$dir/disk/node1 start_node node1 --metrics "$port"
    eventually shows 'distdb_twin 1'
    scrape >before
    only DistdbTwin
}

@test "the disk is slow" {
    begin 1
    ctl fault disk 1100ms
    ctl put a 1
    only DistdbDiskSlow
}

# slow.bats shows that the nodes report both.
@test "the disk hangs, or that of a peer has lost entries" {
    begin 2
    sed '/running_sync/s/ .*/ 6/; s/^distdb_ready 1/distdb_ready 0/' before >after
    only DistdbDiskHangs
    sed '$a distdb_peer_lost_entries{peer="node2"} 1' before >after
    only DistdbEntriesLost
}

@test "the network is slow" {
    begin 2
    ctl fault delay node2 1100ms --out
    ctl put a 1
    only DistdbRequestsSlow
}

@test "the quota fills up" {
    begin 1 --quota 1M
    head -c 900000 /dev/zero | ctl put big
    only DistdbQuotaFilling
}

# machine.bats shows that a node reports it.
@test "the memory runs low" {
    begin 1
    sed '$a distdb_memory_low 1' before >after
    only DistdbMemoryLow
}

@test "a day passes without a first backup" {
    begin 1
    cp before after
    minutes=1560 only DistdbBackupMissing
    ctl backup saved
    ctl metrics | grep ^distdb_backup_age_seconds >>after
    minutes=1560 only ''
}

@test "clients take nearly all connections" {
    mkdir limited
    printf '#!/bin/bash\nulimit -n 64; exec "%s" "$@"\n' "$bin/distdbd" >limited/distdbd
    chmod +x limited/distdbd
    ln -s "$bin/distdbctl" limited
    bin=$dir/limited begin 1
    for _ in {1..14}; do
        background ctl watch a
    done
    eventually shows 'distdb_connections 14'
    only DistdbConnectionsRunningOut
    rm after
    for _ in {1..3}; do
        background ctl watch a
    done
    eventually shows 'distdb_connections_refused_total [1-9].*'
    kill -- "${helpers[@]/#/-}"
    eventually shows 'distdb_connections 0'
    only DistdbConnectionsRunningOut
}

@test "two nodes write a causal key at the same time" {
    begin 2
    ctl mode set c/ causal
    eventually ctl --node node2 put c/a 0 --acks all
    ctl fault isolate
    ctl put c/a 1
    ctl --node node2 put c/a 2
    ctl fault heal
    eventually shows 'distdb_conflicts 1'
    wait_for node1 leader
    scrape >before
    only DistdbConflicts
}

@test "a causal write does not get through a thin link" {
    begin 2
    ctl mode set c/ causal
    eventually ctl put c/a 0 --acks all
    ctl fault rate node2 10K
    head -c 1000000 /dev/urandom | ctl put c/b
    eventually shows 'distdb_unsent_causal_writes 1'
    only DistdbUnsentWrites
}

@test "the clock is wrong, and a backup of that time is old" {
    begin 1
    ctl fault clock -- -2d
    eventually shows 'distdb_clock_seconds -17.*'
    ctl backup saved
    only DistdbClockWrong
    rm after
    ctl fault heal
    eventually shows 'distdb_backup_age_seconds 17.*'
    only DistdbBackupOld
}

@test "a DNS server is not current" {
    begin 1
    background "$bin/distdb-dns" --node node1 --listen 127.0.0.1:0 --metrics 0 2>dns.log
    eventually grep -q 'serving DNS' dns.log
    port=$(grep -oP 'metrics=\S+:\K\d+' dns.log)
    eventually shows 'distdb_dns_current 1'
    scrape >before
    only ''
    rm after
    kill_node node1
    eventually shows 'distdb_dns_current 0'
    only DistdbDnsStale
}
