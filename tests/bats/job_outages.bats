#!/usr/bin/env bats
# Services that start while the cluster is down, and jobs whose commands hang, fail or leave
# processes behind.

load common
load jobs
load agents
load rollout

mode=raft

prepare() {
    export DISTDB_NODE=node1
}

@test "after a power failure, exec and render start from the copy of one member" {
    start_cluster 3
    write_service
    ctl access allow role:web read,write,lock
    start_agent web1 --join "$(invite node1 --agent web)"
    start_machines a
    stop_machine a
    echo 'v={{app/V}}' >template
    expect 0 ctl exec app/ --or-stale -- printenv V
    [ -z "$stderr" ]
    declare -A addresses
    for node in node1 node2 node3; do addresses[$node]=$(address $node); done
    for node in node1 node2 node3; do kill_node $node; done
    listen=${addresses[node1]} start_node node1

    expect_answer 69 ctl exec app/ --timeout 1s -- true
    eventually ctl --node web1 get app/V --read stale
    for node in node1 web1; do
        [ "$(ctl --node $node exec app/ --read stale -- printenv V)" = 1 ]
        [ "$(ctl --node $node render template - --once --read stale)" = v=1 ]
        expect 0 ctl --node $node exec app/ --or-stale --timeout "${slowness}s" -- printenv V
        [[ $output == 1 && $stderr == *warning*stale* ]]
        expect 0 ctl --node $node render template - --once --or-stale --timeout "${slowness}s"
        [[ $output == v=1 && $stderr == *warning*stale* ]]
    done

    unset DISTDB_TIMEOUT
    job render template first --read stale
    job render template second --or-stale
    job exec app/ --restart --read stale -- sh service b
    start_machine c --or-stale
    eventually grep -qsx v=1 first
    eventually grep -qsx v=1 second
    eventually runs_with b 1
    eventually runs_with c 1
    listen=${addresses[node2]} start_node node2
    eventually ctl put app/V 2
    eventually grep -qx v=2 first
    eventually grep -qx v=2 second
    eventually runs_with b '1 2'
    eventually runs_with c '1 2'
}

@test "register --start-anyway starts its command without a daemon, and registers later" {
    expect 68 ctl register web x --timeout 100ms -- true
    expect 9 ctl register web x --start-anyway -- sh -c 'exit 9'
    service=(--start-anyway -- sh -c 'echo "$DISTDB_KEY" >>keys; exec tail -f /dev/null')
    touch keys
    job register a 1 --instance mine "${service[@]}"
    job register b 2 "${service[@]}"
    DISTDB_NODE='' job register c 3 "${service[@]}"
    eventually has_lines keys 3
    [ "$(sort keys | xargs)" = "services/a/mine services/b/node1 services/c/$(uname -n)" ]
    start_single
    eventually holds node1 services/a/mine 1
    eventually holds node1 services/b/node1 2
    eventually holds node1 "services/c/$(uname -n)" 3
    # The key does not depend on whether the daemon was there first.
    DISTDB_NODE='' expect 0 ctl register d 4 --start-anyway -- "$bin/distdbctl" list services/d/
    [ "$output" = "services/d/$(uname -n)"$'\t4' ]
}

@test "elect and register name the processes that they kill after their command" {
    start_single
    script='setsid tail -f /dev/null & echo $! >pid; until grep -q tail /proc/$!/comm; do :; done'
    expect 0 ctl elect deploy v -- sh -c "$script"
    [[ $stderr == *"killed"*"tail (pid $(<pid))"* && ! -e /proc/$(<pid) ]]
    expect 0 ctl register deploy v -- sh -c "$script"
    [[ $stderr == *"tail (pid $(<pid))"* ]]
    expect 0 ctl elect deploy v -- sh -c 'true & wait'
    [ -z "$stderr" ]
}

@test "render warns of a hung command, and --command-timeout ends it" {
    start_single
    echo text >template
    job render template hung --reload 'exec tail -f /dev/null'
    hang='trap "exit 0" TERM; (trap "" TERM; exec flock held tail -f /dev/null) & wait'
    expect 7 ctl render template file --once --check "$hang" --command-timeout 1s
    [[ $stderr == *'the check has timed out'* && ! -e file ]]
    flock -n held true
    expect 124 ctl render template file --once --reload "$hang" --command-timeout 1s
    [[ $stderr == *'the reload has timed out'* && $(<file) == text ]]
    job render template file --reload '[ -e works ] && touch reloaded || exec tail -f /dev/null' \
        --command-timeout "${slowness}s"
    eventually grep -q 'the reload has timed out' said
    touch works
    eventually test -e reloaded
    eventually grep -q 'warning: the reload is still running' said
}

@test "a worker slows down after consecutive failures, until an item succeeds" {
    start_single
    for item in 1 2 3 4 5 6 7 8 works 9; do ctl queue push jobs $item; done
    expect 1 ctl queue take jobs --loop -n --retry-after 1h --max-pause 3s -- \
        sh -c 'date +%s%3N >>began; grep -q works'
    [ "$(grep -o '[0-9]* failures in a row.*' <<<"$stderr" | tr -dc '0-9\n' | xargs)" = '62 73 83' ]
    mapfile -t began <began
    [[ ${#began[@]} == 10 && $((began[8] - began[5])) -ge 8000 ]]
}

@test "after a pause, a worker takes the item with the fewest attempts" {
    start_single
    for item in bad1 bad2 bad3 good; do ctl queue push jobs $item; done
    job queue take jobs --loop --tries 4 --max-pause 100ms -- sh -c 'xargs | tee -a taken | grep -q good'
    eventually grep -qs good taken
    [ "$(head -n 8 taken | xargs)" = 'bad1 bad1 bad1 bad1 bad2 bad2 bad3 good' ]
}

@test "a worker slows down by default, but neither for one bad item nor with -n" {
    start_single
    for item in 1 2 3 4 5 6 7; do ctl queue push jobs $item; done
    expect 1 ctl queue take jobs --loop -n --retry-after 1h -- false
    [[ $stderr != *pausing* ]]
    ctl queue push one bad
    job queue take one --loop --tries 7 --retry-after 100ms -- false
    eventually ctl queue take one.failed -n -- true
    refute grep pausing said
    ctl queue push one worse
    eventually grep -q '8 failures in a row; pausing for 8s' said
}

@test "on a terminal, a restart by exec lets a nested register drain" {
    start_single
    ctl put app/V 1
    echo 'date +%s%3N >>began; trap "date +%s%3N >stopped; exit" TERM; tail -f /dev/null & wait' >service
    background script -qec "exec $bin/distdbctl exec app/ --restart --kill-after 1h -- \
        $bin/distdbctl register web x --drain 2s -- sh service" /dev/null >/dev/null
    eventually test -s began
    changed=$(date +%s%3N)
    ctl put app/V 2
    eventually has_lines began 2
    [ $(($(<stopped) - changed)) -ge 2000 ]
}
