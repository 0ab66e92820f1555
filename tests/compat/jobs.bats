#!/usr/bin/env bats
# The distdbctl of a release, in DISTDB_RELEASED_BIN, and this tree's share their jobs.

load ../bats/common
load ../bats/locks
load ../bats/jobs
load ../bats/agents

released=$DISTDB_RELEASED_BIN
old=$released/distdbctl
new=$bin/distdbctl

# A cluster in the middle of its upgrade: one node runs the release, and the other this tree.
start_nodes() {
    bin=$released start_single
    start_node node2 --join "$(invite node1)"
    eventually has_voters node2 2
    export DISTDB_NODE=node1
}

@test "once: each version takes over from the other, and accepts the other's run" {
    for pair in "$old $new" "$new $old"; do
        read -r first second <<<"$pair"
        rm -f held go-*
        background "$first" once n --per 1d -- ./work first
        eventually holds_lock first
        background "$second" --node node2 once n --per 1d -- ./work second
        eventually wait_behind once/n 1
        kill -KILL "$(command_of first)"
        touch go-second
        wait "$helper"
        expect 4 "$first" once n --per 1d -- true
        expect 4 "$second" once n --per 1d -- true
        ctl delete once/n
    done
    nobody_met
}

@test "once: of simultaneous calls of both versions, one runs the job" {
    for name in {1..10}; do
        for program in "$old" "$new" "$new" "$old"; do
            background "$program" once "$name" --per 1d -E 0 -- sh -c "echo $name >>runs"
        done
        for pid in "${helpers[@]: -4}"; do wait "$pid"; done
    done
    [ "$(cat runs)" = "$(seq 10)" ]
}

work_together() {
    cat >item <<'SCRIPT'
#!/bin/bash
item=$(cat)
exec 9>"mutex-$item"
flock -n 9 || echo "$item" >>met
[ $((item % 10)) != 0 ] || [ "$DISTDB_TRY" != 1 ] || exit 1
echo "$item $1" >>done
SCRIPT
    chmod +x item
    for item in {1..30}; do "$old" queue push jobs "$item"; done
    for node in node1 node2; do
        background "$old" --node $node queue take jobs --loop -- ./item old
        background "$new" --node $node queue take jobs --loop -- ./item new
        background "$new" --node $node queue take jobs --loop --retry-after 200ms -- ./item new
    done
    for item in {31..60}; do "$new" queue push jobs "$item"; done
    is_empty() { [ -z "$("$old" queue list jobs)" ]; }
    eventually is_empty
    [ "$(cut -d ' ' -f 1 'done' | sort -n)" = "$(seq 60)" ]
    [ "$(cut -d ' ' -f 2 'done' | sort -u | xargs)" = 'new old' ]
    nobody_met
}

finalize() {
    kill_node node1
    start_node node1
    eventually ctl upgrade finalize
}

@test "queue: workers of both versions do each item once, although first tries fail" {
    work_together
}

@test "queue: workers of both versions do each item once, also at cluster version 7" {
    finalize
    work_together
}

@test "queue: each version repeats the other's push with --once, across upgrade finalize" {
    "$old" queue push jobs a --once first
    "$new" queue push jobs b --once second
    finalize
    "$new" queue push jobs a --once first
    "$old" queue push jobs b --once second
    [ "$("$new" queue list jobs | cut -f 4 | xargs)" = 'a b' ]
}

@test "queue: the released worker leaves a delayed item alone" {
    "$old" queue push jobs a
    expect 9 "$new" queue take jobs --retry-after 1h -- sh -c 'exit 9'
    expect 1 "$old" queue take jobs -n -- true
    [ "$("$old" queue list jobs | cut -f 4)" = a ]
}

@test "an agent gets its users' rules only if it runs this tree" {
    ctl put shared 1
    ctl put own 1
    ctl access allow role:web read shared
    bin=$released start_agent old --join "$(invite node1 --agent web)"
    start_agent new --join "$(invite node1 --agent web)"
    for agent in old new; do holds $agent shared 1; done
    finalize
    ctl access allow "role:web/$UID" read own
    eventually holds new own 1
    eventually holds old shared 1
    expect 77 ctl --node old get own
}
