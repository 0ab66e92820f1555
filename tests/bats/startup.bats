#!/usr/bin/env bats
# How a daemon starts, refuses to start, and ends: the start-up table, sockets,
# signals, systemd.

load common


files_of() {
    (cd "$1" && find . -type f -exec md5sum {} + | sort)
}

@test "an empty data directory needs --bootstrap or --join, and both are shown" {
    refused --node node1 --listen 127.0.0.1:0 --data-dir data
    [[ $stderr == *--bootstrap* && $stderr == *--join* ]]
    refused --node node1 --listen 127.0.0.1:0 --data-dir data --bootstrap --join "$NOWHERE"
}

@test "a node resumes, with or without the flags that have created its cluster" {
    start_single
    id=$(of node1 status id)
    kill_node node1
    start_node node1
    [ "$(of node1 status id)" = "$id" ]
    kill_node node1
    start_node node1 --bootstrap
    [ "$(of node1 status id)" = "$id" ]
}

@test "who has founded a cluster alone, and is told to join another, says why it doesn't" {
    start_single
    refute grep -q 'is ignored' node1.log
    kill_node node1
    refused --node node1 --listen 127.0.0.1:0 --data-dir data-node1 --join "$NOWHERE"
    [[ $stderr == *'another cluster'*'move the directory aside'* ]]
    rm data-node1/settings.json
    start_node node1 --join "$NOWHERE"
    grep -q -- '--join is ignored.*empty data directory' node1.log
}

@test "the example of an environment founds no cluster on each machine that copies it" {
    mapfile -t variables < <(grep '^[A-Z]' "$root/distdbd/systemd/node.env.example")
    start_copied() { env "${variables[@]}" "$bin/distdbd" --node node1 "$@"; }
    expect 78 start_copied --listen 127.0.0.1:0 --data-dir data
    [[ $stderr == *--bootstrap* && $stderr == *--join* ]]
}

@test "M4: a new data directory is a new id" {
    start_single
    id=$(of node1 status id)
    kill_node node1
    rm -r data-node1
    start_single
    [ "$(of node1 status id)" != "$id" ]
}

@test "another node's data directory is refused and left as it is" {
    start_single
    kill_node node1
    before=$(files_of data-node1)
    refused --node node2 --listen 127.0.0.1:0 --data-dir data-node1 --bootstrap
    [[ $stderr == *node1* ]]
    [ "$(files_of data-node1)" = "$before" ]
}

@test "a copied data directory is refused, and starts once it is said to have moved" {
    start_single
    ctl put name alice
    kill_node node1
    cp -a data-node1 copy
    before=$(files_of copy)
    refused --node node1 --listen 127.0.0.1:0 --data-dir copy
    [[ $stderr == *--moved* && $stderr == *--join* ]]
    [ "$(files_of copy)" = "$before" ]
    rm -r data-node1
    mv copy data-node1
    start_node node1 --moved
    kill_node node1
    start_node node1
}

@test "--moved gets a warning once it is no longer needed" {
    start_single
    kill_node node1
    cp -a data-node1 copy
    data_dir=copy start_node node1 --moved
    kill_node node1
    refute grep -e '--moved is' node1.log
    data_dir=copy start_node node1 --moved
    eventually grep -q 'WARN --moved is not needed' node1.log
}

@test "--moved is refused if the data is not there, and with --bootstrap gets a warning" {
    ctl secret >key
    refused --node node1 --listen 127.0.0.1:0 --data-dir data-node1 --moved --secret-file key
    [[ $stderr == *"holds no node's data"* ]]
    start_node node1 --bootstrap --moved
    eventually grep -q "WARN --moved is set, but .*data-node1 holds no node's data" node1.log
}

@test "a data directory on NFS gets a warning" {
    # The type of the file system is the first field of the result.
    as_nfs=(strace -D -o /dev/null -e trace=statfs -e inject=statfs:poke_exit=@arg2=69690000)
    [ "$("${as_nfs[@]}" stat -fc %T .)" = nfs ] || skip 'it needs strace'
    expect 0 "${as_nfs[@]}" "$bin/distdbd" --node node1 --listen 127.0.0.1:0 --data-dir remote \
        --bootstrap --check-config
    [[ $stderr == *'remote is on NFS'* ]]
    start_single
    refute grep NFS node1.log
}

# A write that waited in the socket would use up its time, and then have an unknown outcome.
@test "while a node replays its log, a write is held back, and other commands wait" {
    local mode=raft daemon waiting=() pid
    strace -o /dev/null true || skip 'it needs strace'
    start_single
    ctl put app/PORT 80
    kill_node node1
    # The daemon stops as soon as it has marked its socket.
    background strace -D -y -o calls -e trace=read,linkat,/^unlink -e inject=linkat:signal=STOP:when=1 \
        "$bin/distdbd" --node node1 --listen 127.0.0.1:0 --data-dir "$dir/data-node1" --mode "$mode" 2>>node1.log
    daemon=$helper
    eventually grep -qs 'stopped by SIGSTOP' calls
    background ctl --timeout 60s exec app/ -- printenv PORT >port
    waiting+=("$helper")
    background ctl --timeout 60s put patient yes
    waiting+=("$helper")
    run strace -f -o connects -e trace=connect "$bin/distdbctl" --node node1 --timeout 1s put hasty yes
    [ "$status" = 69 ]
    [[ $output == *'is still replaying its log'* ]]
    # Closed connections would fill the listen queue, and then count against their user's limit.
    [ "$(grep -c control.sock connects)" = 1 ]
    kill -CONT "$daemon"
    for pid in "${waiting[@]}"; do wait "$pid"; done
    [ "$(cat port) $(ctl get patient)" = '80 yes' ]
    run ctl get hasty
    [ "$status" = 1 ]
    # The mark has lasted for the whole replay.
    sed -n '/^linkat/,/^unlink.*control.starting/p' calls | grep 'read.*/data-node1/.*wal'
    sed '1,/^linkat/d' calls | sed '1,/^unlink.*control.starting/d' >later
    refute grep 'read.*/data-node1/.*wal' later
}

@test "under systemd, a file that the unit hides gets a hint" {
    unset NOTIFY_SOCKET
    for flag in --restore --secret-file --join-file; do
        flags=(--node node1 --listen 127.0.0.1:0 --data-dir data "$flag" "/tmp/$dir/missing")
        refused "${flags[@]}"
        [[ $stderr != *'temporary directories'* ]]
        NOTIFY_SOCKET=$dir/notify refused "${flags[@]}"
        [[ $stderr == *'temporary directories'* ]]
    done
}

@test "D6, P7: a second daemon on the data directory is refused, and the live one stays" {
    start_single
    ctl put name alice
    for runtime in "$dir/run" "$dir/other"; do
        refused --node node1 --listen 127.0.0.1:0 --data-dir data-node1 --runtime-dir "$runtime"
    done
    [ "$(ctl get name)" = alice ]
    [ "$(address node1)" = "$(of node1 status address)" ]
}

@test "P7: a live socket is never taken, even with another data directory" {
    start_single
    ctl put name alice
    refused --node node1 --listen 127.0.0.1:0 --data-dir other --bootstrap
    [ "$(ctl get name)" = alice ]
    [ "$(address node1)" = "$(of node1 status address)" ]
}

@test "P7: the socket that kill -9 leaves behind is replaced" {
    start_single
    kill_node node1
    [ -S "$(socket node1)" ]
    start_single
    expect 1 ctl get nope
}

@test "P9: a path too long for a socket is refused, and so said" {
    long=$dir/$(printf 'long%.0s' {1..30})
    refused --node node1 --listen 127.0.0.1:0 --bootstrap --data-dir data --runtime-dir "$long"
    [[ $stderr == *107* ]]
    [ ! -e data ]
}

@test "a node that may be short of descriptors for its log is refused" {
    (
        ulimit -n 63
        refused --node node1 --listen 127.0.0.1:0 --data-dir data --bootstrap
        [[ $stderr == *"ulimit -n"* ]]
    )
    [ ! -e data ]
}

@test "what can't be meant is exit code 78 and one message" {
    start_single
    for flags in "--listen nowhere --bootstrap" \
        "--listen 127.0.0.1:0 --join nowhere" "--listen 127.0.0.1:0 --bootstrap --mode paxos" \
        "--listen 127.0.0.1:0 --bootstrap --bogus" "--bootstrap" \
        "--listen 127.0.0.1:0 --bootstrap --election-timeout 1ms" \
        "--listen 127.0.0.1:0 --bootstrap --socket-group nosuchgroup" \
        "--listen 0.0.0.0:0 --bootstrap"; do
        # shellcheck disable=SC2086  # Words of a command line.
        refused --node node2 --data-dir data $flags
        [ -n "$stderr" ]
    done
    [ "$(find run -name control.sock | wc -l)" = 1 ]
}

@test "what passes by itself is exit code 71, after which the unit starts it again" {
    start_single
    # A busy port, an address that this machine doesn't have yet, a name that isn't found.
    for listen in "$(address node1)" 192.0.2.1:7101 nowhere.invalid:7101; do
        expect 71 timeout "$WAIT_SECONDS_MAX" "$bin/distdbd" --node node2 --data-dir data --listen "$listen" \
            --bootstrap
        [[ $stderr == *"$listen"* ]]
    done
    unit=$root/distdbd/systemd/distdbd@.service
    grep -qx Restart=on-failure "$unit"
    grep -qx RestartPreventExitStatus=78 "$unit"
    grep -qx StartLimitIntervalSec=0 "$unit"
}

@test "a damaged data directory is refused and left as it is" {
    start_single
    kill_node node1
    while IFS= read -r file; do
        # The record of a node is there twice, the second copy from 128 KiB on.
        for at in 12 131084; do
            [ "$(stat -c %s "$file")" -gt $at ] || continue
            printf 'damaged' | dd of="$file" bs=1 seek=$at conv=notrunc status=none
        done
    done < <(find data-node1 -type f)
    before=$(files_of data-node1)
    run timeout "$WAIT_SECONDS_MAX" "$bin/distdbd" --node node1 --listen 127.0.0.1:0 --data-dir data-node1
    [ "$status" = 70 ] || [ "$status" = 78 ]
    [ "$(files_of data-node1)" = "$before" ]
}

@test "--check-config checks and touches nothing" {
    expect 0 "$bin/distdbd" --node node1 --listen 127.0.0.1:0 --bootstrap --data-dir data --check-config
    refused --node node1 --listen 127.0.0.1:0 --bootstrap --election-timeout 1ms --check-config
    [ ! -e data ]
    [ -z "$(ls run)" ]
}

@test "P8: the socket appears with its mode and its group" {
    start_single --socket-mode 0600 --socket-group "$(id -g)"
    [ "$(stat -c %a-%g "$(socket node1)")" = "600-$(id -g)" ]
}

@test "O4: SIGTERM and SIGINT end the daemon with 0, its socket gone" {
    for signal in TERM INT; do
        # A shell lets what it runs beside it ignore SIGINT; the daemon takes it all the same.
        start_single
        kill "-$signal" "${pids[node1]}"
        reap node1
        [ "$status" = 0 ]
        [ ! -e "$(socket node1)" ]
    done
}

@test "SIGHUP is logged, and the node goes on" {
    start_single
    kill -HUP "${pids[node1]}"
    eventually grep -q 'ignoring SIGHUP' node1.log
    ctl --node node1 put k v
}

@test "a name in --listen is what peers are told" {
    listen=localhost:0 start_cluster 2
    [ "$(ctl --node node2 members | grep -c 'localhost:[1-9]')" = 2 ]
}

@test "O4: a daemon with a client that never reads ends all the same" {
    start_single
    head -c 900000 /dev/zero | ctl put big
    mkfifo unread
    exec 5<>unread
    for id in {1..200}; do echo "{\"id\":$id,\"op\":\"get\",\"key\":\"big\"}"; done >lines
    background socat "OPEN:lines!!OPEN:unread" "UNIX-CONNECT:$(socket node1)"
    background eval 'exec "$bin/distdbctl" watch --prefix "" >seen 2>err'
    kill -TERM "${pids[node1]}"
    reap node1
    [ "$status" = 0 ]
    exec 5>&-
}

@test "O4: what waits is told that the daemon ends" {
    start_single
    # Sockets are compared by inode, not counted, because the connection that checked the daemon's
    # start may still be open in the first list.
    sockets() { find "/proc/${pids[node1]}/fd" -lname 'socket:*' -printf '%l\n'; }
    before=$(sockets)
    background "$bin/distdbctl" wait key nope
    is_connected() { grep -qvxF "$before" <<<"$(sockets)"; }
    eventually is_connected
    kill -TERM "${pids[node1]}"
    reap node1
    code=0
    wait "$helper" || code=$?
    [ "$code" = 69 ] || [ "$code" = 68 ]
}

@test "O1: READY=1 means that the socket answers; STATUS= says the rest" {
    background socat -u UNIX-RECV:notify.sock OPEN:told,creat,append
    has_socket() { [ -S notify.sock ]; }
    eventually has_socket
    NOTIFY_SOCKET=$dir/notify.sock spawn_node node1 --join "$NOWHERE"
    is_ready() { grep -qs READY=1 told; }
    eventually is_ready
    expect 0 ctl live
    expect 7 ctl ready
    has_status() { grep -qs STATUS= told; }
    eventually has_status
    kill -TERM "${pids[node1]}"
    reap node1
    [ "$status" = 0 ]
    is_stopping() { grep -qs STOPPING=1 told; }
    eventually is_stopping
}

@test "logs are text or JSON on stderr, and stdout is empty" {
    for format in text json; do
        "$bin/distdbd" --node "$format" --listen 127.0.0.1:0 --bootstrap --data-dir "$dir/data-$format" \
            --log "$format" >"$format.out" 2>"$format.log" 3>&- 4>&- </dev/null &
        pids["$format"]=$!
        eventually answers "$format"
        kill -TERM "${pids[$format]}"
        reap "$format"
        [ ! -s "$format.out" ]
        refute grep -q $'\e' "$format.log"
    done
    jq -e . json.log >/dev/null
}

@test "--trace writes an object a line" {
    start_single --trace trace.ndjson
    ctl put name alice
    kill -TERM "${pids[node1]}"
    reap node1
    [ -s trace.ndjson ]
    jq -e 'type == "object"' trace.ndjson >/dev/null
}

@test "a log that can't be written ends nobody" {
    ln -s /dev/full "$dir/node1.log"
    start_single
    ctl --node node1 put a b
    [ "$(ctl --node node1 get a)" = b ]
}

@test "members that keep their names and change their addresses meet again" {
    unshare --mount true 2>/dev/null || skip "only root can replace /etc/hosts"
    mkdir named
    cat >named/distdbd <<END
#!/bin/sh
exec unshare --mount sh -c 'mount --bind "$PWD/hosts" /etc/hosts && exec "\$@"' - "$bin/distdbd" "\$@"
END
    chmod +x named/distdbd
    ln -s "$bin/distdbctl" named
    local bin=$PWD/named mode=raft net=127.$((RANDOM % 200 + 1)).$((RANDOM % 200))
    printf '%s\n' "$net.1 one.test" "$net.2 two.test" >hosts
    listen=one.test:7101 start_single
    listen=two.test:7101 start_node node2 --join "$(invite node1)"
    eventually has_voters node1 2
    grep "one.test:7101 means $net.1:7101 here, which other machines can't reach" node1.log
    kill_node node1
    kill_node node2
    printf '%s\n' "$net.3 one.test" "$net.4 two.test" >hosts
    listen=one.test:7101 start_node node1
    listen=two.test:7101 start_node node2
    eventually ctl --node node2 put k v
}

@test "a node on the network that advertises a loopback address warns" {
    listen=0.0.0.0:0 start_single --advertise localhost:1
    grep -e '--advertise localhost:1 is a loopback address' node1.log
}
