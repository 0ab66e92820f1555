# Helpers for all shell tests: private nodes in a private directory, and assertions. Neither this
# file nor any test waits for a fixed time; conditions are polled, with a time limit.
# shellcheck shell=bash

bats_require_minimum_version 1.5.0

root=$(cd "${BASH_SOURCE[0]%/*}/../.." && pwd)
bin=$(cd "${DISTDB_BIN:-$root/target/debug}" && pwd)

# How the clusters of a file are founded; files about raft say so.
mode=broadcast

# Every time that a slow machine could exceed is a multiple of this. tests/run.sh measures it.
slowness=${TEST_SLOWNESS:-1}

# A test that takes longer hangs; most take a few seconds.
export BATS_TEST_TIMEOUT=$((240 * slowness))
# Of everything that is awaited. Machines may be slow and tests run side by side.
WAIT_SECONDS_MAX=$((30 * slowness))

# To clear huge pages is a fifth of the work of a daemon that lives for a second.
export MIMALLOC_ALLOW_THP=0

# A token of a cluster at 127.0.0.1:1.
export NOWHERE=distdb1_AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAABAQABCzEyNy4wLjAuMToxum-GTw

setup() {
    trace_only_tests
    local name
    # No variable of the caller's must reach the nodes.
    for name in "${!DISTDB_@}" NOTIFY_SOCKET NO_COLOR PREFIX DESTDIR; do
        unset "$name"
    done
    dir=$BATS_TEST_TMPDIR
    export DISTDB_RUNTIME_DIR=$dir/run
    export DISTDB_TIMEOUT=${WAIT_SECONDS_MAX}s
    # A node that waits for the CPU must not look dead to its peers. These scale the defaults.
    if ((slowness > 1)); then
        export DISTDB_HEARTBEAT_INTERVAL=$((100 * slowness))ms DISTDB_ELECTION_TIMEOUT=${slowness}s
    fi
    mkdir "$DISTDB_RUNTIME_DIR"
    declare -gA pids=()
    declare -ga helpers=()
    cd "$dir" || return
    [[ ${BATS_TEST_FILENAME##*/} != relayed_* ]] || load relayed
    prepare
}

# bats records the call stack before every command, which takes longer than most commands. This
# exempts bats' own code and this file. A failure here is reported at the calling line, but a
# timeout at the line before it, and a failed teardown at the last line of the test.
trace_only_tests() {
    local words
    eval "words=($(trap -p DEBUG))"
    # shellcheck disable=SC2064  # The current handler is meant.
    trap "[[ \$BASH_SOURCE == */common.bash || \$BASH_SOURCE == */bats-core/* ]] || ${words[2]:-:}" DEBUG
}

# What a file's tests start with; they may say more.
prepare() {
    :
}

teardown() {
    stop_nodes
}

# Ends what a test has started; of one that failed it shows the logs.
stop_nodes() {
    local pid name
    for pid in "${pids[@]}" "${helpers[@]}"; do
        kill -KILL -- "-$pid" 2>/dev/null || kill -KILL "$pid" 2>/dev/null || true
        wait "$pid" 2>/dev/null || true
    done
    eventually nobody_is_left
    if [ -n "${BATS_TEST_COMPLETED:-}" ]; then
        # bats keeps the files of all tests until its end, and the preallocated logs add up to over 10 GB.
        find "$BATS_TEST_TMPDIR" -xdev -type f -size +256k -delete 2>/dev/null || true
        return 0
    fi
    for name in "${!pids[@]}"; do
        echo "--- the last lines of $name:"
        tail -n 15 "$dir/$name.log" || true
    done
}

# Whatever a test has started has its runtime directory in the environment.
nobody_is_left() {
    local mark=DISTDB_RUNTIME_DIR=$DISTDB_RUNTIME_DIR
    ! DISTDB_RUNTIME_DIR='' grep -lsF "$mark" /proc/[0-9]*/environ
}

ctl() {
    "$bin/distdbctl" "$@"
}

# Repeats the command until it succeeds. The pauses grow to a tenth of a second, times the slowness.
eventually() {
    local deadline=$((SECONDS + WAIT_SECONDS_MAX)) _pause_ms=10 _pause
    until "$@"; do
        if [ $SECONDS -ge $deadline ]; then
            echo "never became true: $*" >&2
            return 1
        fi
        _pause_ms=$((_pause_ms < 50 * slowness ? _pause_ms * 2 : 100 * slowness))
        printf -v _pause %d.%03d $((_pause_ms / 1000)) $((_pause_ms % 1000))
        sleep "$_pause"
    done
}

# `! command` does not end a test; this does.
refute() {
    ! "$@"
}

# Runs the command and expects that exit code, as `run` does, with stdout in
# $output and stderr in $stderr.
expect() {
    local code=$1
    shift
    run --separate-stderr "-$code" "$@"
}

# As `expect`, for a distdbctl that ends at its --timeout with an error from the node. It waits only
# 100 ms longer than the node, however slow the machine is. So a slow machine gets more tries.
# shellcheck disable=SC2154  # `run` sets $stderr.
expect_answer() {
    local tries=$((3 * slowness))
    run --separate-stderr "${@:2}"
    while [[ $stderr == *'no answer from'* ]] && ((--tries)); do
        run --separate-stderr "${@:2}"
    done
    [ "$status" = "$1" ] || { echo "expected exit code $1, got $status: $stderr" && false; }
}

# Runs a command beside the test; it is gone when that ends. Its pid is in $helper.
background() {
    # With a process group of its own, which ends as a whole: a function's commands are children.
    set -m
    # The descriptors above 2 are bats' own: whoever holds them keeps it from ending.
    "$@" </dev/null 3>&- 4>&- &
    helper=$!
    set +m
    helpers+=("$helper")
}

# Starts a node without waiting for it.
spawn_node() {
    local name=$1 trace=()
    shift
    # For `make trace-check`: a folder for each test, a file in it for each node.
    if [ -n "${TRACES:-}" ]; then
        local folder
        folder=$TRACES/$(basename "$BATS_TEST_FILENAME" .bats)-$BATS_TEST_NUMBER
        mkdir -p "$folder"
        trace=(--trace "$folder/$name.ndjson")
    fi
    [ ! -e "$DISTDB_RUNTIME_DIR/$name" ] || rm -f "$DISTDB_RUNTIME_DIR/$name/peer.addr"
    "$bin/distdbd" --node "$name" --listen "${listen:-127.0.0.1:0}" \
        --data-dir "${data_dir:-$dir/data-$name}" --mode "$mode" "${trace[@]}" "$@" \
        >>"$dir/$name.log" 2>&1 </dev/null 3>&- 4>&- &
    pids[$name]=$!
}

answers() {
    [ -S "$DISTDB_RUNTIME_DIR/$1/control.sock" ] && ctl --node "$1" live >/dev/null 2>&1
}

# Starts a node and waits until its socket answers.
start_node() {
    spawn_node "$@"
    eventually answers "$1"
}

start_single() {
    start_node node1 --bootstrap "$@"
}

address() {
    local line
    read -r line <"$DISTDB_RUNTIME_DIR/$1/peer.addr" && echo "$line"
}

invite() {
    ctl --node "$1" member invite "${@:2}"
}

socket() {
    echo "$DISTDB_RUNTIME_DIR/$1/control.sock"
}

# Kills all of node1 to nodeN, and starts them again where they were.
restart_cluster() {
    local count=$1 i
    declare -A addresses
    for ((i = 1; i <= count; i++)); do
        addresses[node$i]=$(address "node$i")
    done
    for ((i = 1; i <= count; i++)); do
        kill_node "node$i"
    done
    for ((i = 1; i <= count; i++)); do
        listen=${addresses[node$i]} spawn_node "node$i"
    done
    for ((i = 1; i <= count; i++)); do
        eventually answers "node$i"
        wait_for "node$i" "members=$count"
    done
}

# Starts node1 to nodeN and waits until each sees all, with a vote where there is one.
start_cluster() {
    local count=$1 i
    shift
    DISTDB_SEATS=$((count > 3 ? count : 3)) start_node node1 --bootstrap "$@"
    for ((i = 2; i <= count; i++)); do
        spawn_node "node$i" --join "$(invite node1)" "$@"
    done
    for ((i = 1; i <= count; i++)); do
        eventually answers "node$i"
        wait_for "node$i" "members=$count"
        [ "$mode" != raft ] || eventually has_voters "node$i" "$count"
    done
}

# Whether a node knows so many voters.
has_voters() {
    local rest count=0 voter='"role":"(leader|follower)"(.*)'
    rest=$(ctl --node "$1" call members)
    while [[ $rest =~ $voter ]]; do
        rest=${BASH_REMATCH[2]} count=$((count + 1))
    done
    [ $count = "$2" ]
}

# Who leads, as a node sees it; nothing if it knows none.
leader() {
    ctl --node "$1" call status | scalar leader || echo
}

# The name of a node that is none of those named.
other_than() {
    local name
    for name in node1 node2 node3; do
        if [[ " $* " != *" $name "* ]]; then
            echo "$name"
            return
        fi
    done
}

wait_for() {
    local node=$1
    shift
    ctl --node "$node" wait "$@" >/dev/null
}

# Waits for two members on an old release's data. One that has had a gateway waits 30 s for it first.
wait_for_raise() {
    wait_for "$1" members=2 --timeout $((30 + WAIT_SECONDS_MAX))s
}

# Stores N keys, key00001 and so on, through one node.
fill() {
    local node=$1 count=$2
    seq -f '%05.0f' 1 "$count" | sed 's/.*/put key& value&/' | ctl --node "$node" batch >/dev/null
}

# As `fill`, with a log entry for each key: a put that returns the old value shares none.
fill_log() {
    seq -f '%05.0f' 1 "$2" | sed 's/.*/put key& value& --previous/' | ctl --node "$1" batch >/dev/null
}

# As a crash: no signal handler runs.
kill_node() {
    kill -KILL "${pids[$1]}"
    reap "$1"
}

# Waits for the end of a node; its exit code is in $status.
reap() {
    status=0
    wait "${pids[$1]}" || status=$?
    unset "pids[$1]"
}

# Runs a daemon that is expected to end by itself, and soon.
refused() {
    expect 78 timeout "$WAIT_SECONDS_MAX" "$bin/distdbd" "$@"
}

# One member of the result of an operation without members of its own.
of() {
    local node=$1 op=$2 member=$3
    ctl --node "$node" call "$op" | jq -r ".result.$member"
}

# The first number, boolean or plain string with this name in a line of JSON; fails if there is none.
# It is for polls and loops, because jq 1.6 takes 35 ms to start.
scalar() {
    local line pattern="[{,]\"$1\":(\"([^\"\\]*)\"|([0-9]+|true|false))[,}]"
    read -r line && [[ $line =~ $pattern ]] && echo "${BASH_REMATCH[2]}${BASH_REMATCH[3]}"
}

# peer_field NODE PEER NAME: a scalar from what a node's status says about a peer.
peer_field() {
    local reply start="{\"name\":\"$2\","
    reply=$(ctl --node "$1" call status) && [[ $reply == *'"peers":['*"$start"* ]] || return
    reply=${reply#*'"peers":['*"$start"}
    scalar "$3" <<<",${reply%%'{"name":'*}"
}

# sees_down NODE PEER
sees_down() {
    [ "$(peer_field "$1" "$2" state)" = down ]
}

# has_role NODE MEMBER ROLE
has_role() {
    [[ $(ctl --node "$1" call members) =~ \"name\":\"$2\"[^}]*\"role\":\"$3\" ]]
}

# Prints the first reply, and fails unless it is a success.
is_ok() {
    local line pattern='^\{("id":[^,]+,)?"ok":true,'
    read -r line && echo "$line" && [[ $line =~ $pattern ]]
}

state_hash() {
    ctl --node "$1" call status | scalar state_hash
}

have_one_state() {
    local first
    first=$(state_hash "$1") || return
    for node in "${@:2}"; do
        [ "$(state_hash "$node")" = "$first" ] || return 1
    done
}

# Whether a node prints this for a key.
holds() {
    [ "$(ctl --node "$1" get "$2" 2>/dev/null)" = "$3" ]
}

lacks() {
    local status=0
    ctl --node "$1" get "$2" >/dev/null 2>&1 || status=$?
    [ $status = 1 ]
}

# Hands stdin to a node's socket and prints what comes back until it closes.
# Socat waits for that as long as any test may take.
say() {
    local node=$1
    shift
    socat -t "$WAIT_SECONDS_MAX" "$@" - "UNIX-CONNECT:$(socket "$node")"
}

# Milliseconds since the machine's start.
now_ms() {
    local up
    read -r up _ </proc/uptime
    echo $((${up/./} * 10))
}
