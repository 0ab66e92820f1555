#!/usr/bin/env bats
# Long-running programs as process 1 of a container, and with a stderr that nobody reads.

load common
load etcd

# Runs a program as process 1 in the background, and sets $init.
contain() {
    local container=(unshare --user --map-root-user --pid --fork --kill-child)
    "${container[@]}" true 2>/dev/null || skip 'it needs a PID namespace'
    background "${container[@]}" "$bin/$1" "${@:2}" >>contained.log 2>&1
    eventually has_handler
}

# Whether it has a handler for SIGTERM.
has_handler() {
    init=$(pgrep -P "$helper") && (("0x$(grep -oP '^SigCgt:\s*\K.*' "/proc/$init/status")" & 1 << 14))
}

# ends_with SIGNAL CODE
ends_with() {
    local code=0
    kill "-$1" "$init"
    eventually test ! -e "/proc/$init"
    wait "$helper" || code=$?
    [ $code = "$2" ]
}

# Creates the pipe `full`, in which every write blocks.
fill_pipe() {
    mkfifo full
    exec 5<>full
    refute dd if=/dev/zero of=full bs=4096 oflag=nonblock 2>/dev/null
}

@test "as process 1, each long-running command ends on SIGTERM" {
    start_single
    echo text >template
    mkfifo input
    lease=$(ctl lease grant 1m)
    for command in 'backup --follow backups' 'watch k' 'watch k -- true' 'wait key k' \
        "lease keep $lease" 'render template file' 'batch --file input' 'import input'; do
        echo "$command"
        # shellcheck disable=SC2086  # These are words.
        contain distdbctl $command
        ends_with TERM 143
    done
    contain distdbctl backup --follow backups
    eventually ctl backup verify backups
    ends_with INT 130
}

@test "as process 1, servers ignore SIGHUP and stop in order, or at once while they start" {
    start_single
    contain distdb-etcd --listen 127.0.0.1:0 --insecure
    eventually grep -q 'serving etcd clients' contained.log
    kill -HUP "$init"
    eventually grep -q 'ignoring SIGHUP' contained.log
    ends_with TERM 0
    contain distdbd --node new --listen 127.0.0.1:0 --data-dir new --bootstrap
    eventually answers new
    ends_with TERM 0
    mkfifo slow
    contain distdbd --node old --listen 127.0.0.1:0 --data-dir old --restore slow
    ends_with TERM 143
}

@test "a gateway whose log is not read serves, and stops on SIGTERM" {
    start_single
    fill_pipe
    background "$bin/distdb-etcd" --listen 127.0.0.1:0 --insecure 2>full
    has_url() { url=$(ctl members | grep -oP 'http://[0-9.:]+'); }
    eventually has_url
    answers_with '*"revision"*' post kv/put '{"key":"aw=="}'
    init=$helper ends_with TERM 0
}

@test "a continuous backup whose messages are not read goes on" {
    start_single
    fill_pipe
    background "$bin/distdbctl" backup --follow backups --timeout $((1 * slowness))s 2>full
    eventually ctl backup verify backups
    kill_node node1
    # The thread starts with the first message.
    has_message() { grep -qsx stderr "/proc/$helper/task/"*/comm; }
    eventually has_message
    start_node node1
    ctl put k v
    has_put() { ctl backup verify backups | grep -P '^revision\t2$'; }
    eventually has_put
}
