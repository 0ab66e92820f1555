#!/usr/bin/env bats
# With --or-stale or --read stale, render and exec --restart follow local keys without a majority.

load common
load jobs
load agents

mode=raft

prepare() {
    start_cluster 3 --enable-faults --fsync never
    export DISTDB_NODE=node1
    ctl mode set local/ causal
    ctl mode set app/local/ causal
    printf 'put %s\n' 'config/port 80' 'app/PORT 80' 'local/printer a' 'app/local/PRINTER a' | ctl batch
    eventually holds node3 local/printer a
    eventually holds node3 app/local/PRINTER a
    wait_for node3 "revision>=$(of node1 status revision)"
    echo '{{config/port}} {{local/printer}}' >template
    echo '{{ key("config/port") }} {{ keys("local/").printer }}' >jinja
    echo 'echo "$PORT $local_PRINTER" >>"$1"; exec tail -f /dev/null' >service
}

# Like `job`, with the default timeout, after which a command does not give up.
lasting_job() {
    background env -u DISTDB_TIMEOUT "$bin/distdbctl" "$@" 2>>said
}

# start_followers NAME FLAG...: the files NAME.* get a line for each state that is rendered or run.
start_followers() {
    lasting_job render template - "${@:2}" >"$1.plain"
    lasting_job render --jinja jinja - "${@:2}" >"$1.jinja"
    lasting_job exec app/ --restart "${@:2}" -- sh service "$1.exec"
}

# all_saw NAME LINE...
all_saw() {
    local file
    for file in "$1".{plain,jinja,exec}; do
        [ "$(cat "$file" 2>/dev/null)" = "$(printf '%s\n' "${@:2}")" ] || return
    done
}

set_printer() {
    ctl --node "$1" put local/printer "$2"
    ctl --node "$1" put app/local/PRINTER "$2"
}

set_port() {
    eventually ctl --node "$1" txn "put config/port $2; put app/PORT $2"
}

@test "a local write arrives while the site is offline, and a central one when it is back" {
    start_followers or --node node3 --or-stale
    start_followers stale --node node3 --read stale
    for name in or stale; do eventually all_saw $name '80 a'; done
    ctl --node node3 fault isolate
    set_port node1 81
    set_printer node3 b
    for name in or stale; do eventually all_saw $name '80 a' '80 b'; done
    eventually grep -q waiting said
    set_printer node3 c
    for name in or stale; do eventually all_saw $name '80 a' '80 b' '80 c'; done
    ctl --node node3 fault heal
    for name in or stale; do eventually all_saw $name '80 a' '80 b' '80 c' '81 c'; done
}

@test "the same through an agent that starts while its member is offline" {
    ctl access allow role:site read
    start_agent site --join "$(invite node1 --agent site)"
    used=$(member_of site)
    eventually holds "$used" app/local/PRINTER a
    for node in node1 node2 node3; do [ $node = "$used" ] || kill_node $node; done
    start_followers agent --node site --read stale
    eventually all_saw agent '80 a'
    set_printer "$used" b
    eventually all_saw agent '80 a' '80 b'
}

@test "keys in raft mode do not go back at a node with an older copy" {
    ctl --node node3 fault isolate
    set_port node1 81
    lasting_job render template - --node node1,node3 --read stale >moved.plain
    echo '{{ key("app/PORT") }} {{ keys("app/")["local/PRINTER"] }}' >jinja
    lasting_job render --jinja jinja - --node node1,node3 --or-stale >moved.jinja
    # exec takes only one node, so its socket is moved.
    ln -s "$(socket node1)" moving.sock
    lasting_job exec app/ --restart --socket moving.sock --or-stale -- sh service moved.exec
    eventually all_saw moved '81 a'
    ln -sf "$(socket node3)" moving.sock
    kill_node node1
    set_printer node3 b
    eventually all_saw moved '81 a' '81 b'
    [ "$(ctl --node node3 get config/port --read stale)" = 80 ]
    ctl --node node3 fault heal
    set_port node2 82
    eventually all_saw moved '81 a' '81 b' '82 b'
}

@test "with --timeout, render still gives up without a majority" {
    job render template file --node node3 --read stale --timeout "${slowness}s"
    eventually grep -qsx '80 a' file
    ctl --node node3 fault isolate
    eventually grep -q waiting said
    wait "$helper" || code=$?
    [ "$code" = 69 ]
}

@test "local changes do not keep --timeout from ending render" {
    job render template file --node node3 --or-stale --timeout "${slowness}s"
    render=$helper
    eventually grep -qsx '80 a' file
    ctl --node node3 fault isolate
    background eval 'while ctl --node node3 put local/printer $RANDOM; do :; done'
    eventually refute kill -0 "$render"
    wait "$render" || code=$?
    [ "$code" = 69 ]
}
