#!/usr/bin/env bats
# once and queue: a job never runs twice at the same time, and is never lost.

load common
load locks
load jobs

@test "once: of three machines one runs a short job, and the others exit 4 in silence" {
    for node in node1 node2 node3; do
        job --node $node once nightly --per 1d -- sh -c 'echo ran >>runs'
    done
    for pid in "${helpers[@]}"; do
        end_of "$pid"
        echo "$code" >>codes
    done
    [ "$(sort codes | xargs)" = '0 4 4' ]
    has_lines runs 1
    [ ! -s said ]
    expect 0 ctl once nightly --per 1d -E 0 -- false
}

@test "once: a failure does not count, and -n does not wait" {
    expect 7 ctl once n --per 1d -- sh -c 'exit 7'
    expect 127 ctl once n --per 1d -- ./missing
    job once n --per 1d -- ./work first
    eventually holds_lock first
    expect 4 ctl once n --per 1d -n -- true
    expect 2 ctl once n -- true
}

@test "once: done means begun less than nine tenths of a period ago, and not far in the future" {
    began() { ctl put once/n "$(date -ud "$1" +%FT%TZ) web1:1"; }
    began '-53 min'
    expect 4 ctl once n --per 1h -- true
    began '-55 min'
    expect 0 ctl once n --per 1h -- true
    began '+1 year'
    expect 0 ctl once n --per 1h -- true
    expect 4 ctl once n --per 1h -- true
}

@test "once: the period counts from the start, and who waited for a long run does not repeat it" {
    job lock once/n -- ./work gate
    eventually holds_lock gate
    job once n --per 1s -- ./work first
    eventually wait_behind once/n 1
    job once n --per 1s -- true
    eventually wait_behind once/n 2
    touch go-gate
    eventually holds_lock first
    eventually has_passed "$(now_ms)" 1000
    touch go-first
    end_of "$helper"
    [ "$code" = 4 ]
    expect 0 ctl once n --per 1s -- true
}

@test "once: a late retry counts for the period of the run that failed" {
    expect 7 ctl once n --per 1h -- sh -c 'exit 7'
    [ -z "$(ctl get once/n)" ]
    [[ $(ctl get once/n/tried) == 20*Z\ * ]]
    start=$(date -ud '-40 min' +%FT%T.000Z)
    ctl put once/n/tried "$start web1:1"
    ctl once n --per 1h -- true
    [[ $(ctl get once/n) == "$start "* ]]
    expect 4 ctl once n --per 1h -- true
}

@test "once: --force runs under the lock, and counts for no period" {
    expect 4 ctl once n --force -- "$bin/distdbctl" once n --force -n -- true
    ctl once n --per 1d --force -- true
    ctl once n --per 1d -- true
    before=$(ctl list once/)
    ctl once n --per 1d --force -- touch ran
    [ -e ran ]
    [ "$(ctl list once/)" = "$before" ]
}

once_is_taken_over() {
    job once n --per 1d --ttl $((2 * slowness))s -- ./work first
    first=$helper
    eventually holds_lock first
    job --node node2 once n --per 1d --ttl $((5 * slowness))s -- ./work second
    eventually wait_behind once/n 1
    strike "$1" "$first"
    eventually holds_lock second
    touch go-second
    wait "$helper"
    nobody_met
    expect 4 ctl --node node3 once n --per 1d -- true
}

@test "once: another takes over from one that is killed" { once_is_taken_over killed; }
@test "once: from one that is stopped" { once_is_taken_over stopped; }
@test "once: from one whose node, the leader, is killed" { once_is_taken_over node_killed; }
@test "once: from one that is cut off" { once_is_taken_over cut_off; }

@test "queue: items come in order and unchanged, and an empty queue is waited for" {
    head -c 1048576 /dev/urandom >large
    ctl queue push jobs <large
    ctl queue push jobs -- -
    ctl queue push jobs ''
    ctl queue take jobs -- cmp - large
    [ "$(ctl queue list jobs)" = $'000000000002\twaiting\t0\t-\n000000000003\twaiting\t0\t' ]
    [ "$(ctl queue take jobs -n --loop -- sh -c 'echo "$DISTDB_ITEM:$(cat)"' | xargs)" = '000000000002:- 000000000003:' ]
    expect 1 ctl queue take jobs -n -- true
    job --node node2 queue take jobs -- sh -c 'cat >got'
    ctl queue push jobs late
    wait "$helper"
    [ "$(cat got)" = late ]
    [ "$(ctl list queue/ --keys)" = queue/jobs/last ]
    expect 2 ctl queue push a/b 1
}

@test "queue: an item ends in jobs.failed, be it that its workers fail or die" {
    ctl queue push jobs bad
    expect 127 ctl queue take jobs --tries 2 -- no-such-program
    expect 9 ctl queue take jobs --tries 2 -- sh -c 'exit 9'
    [ "$(ctl queue list jobs -o json | jq .tries)" = 1 ]
    expect 9 ctl queue take jobs --tries 2 -- sh -c 'exit 9'
    ctl queue push jobs deadly
    job queue take jobs --tries 1 --ttl $((2 * slowness))s -- ./work first
    eventually holds_lock first
    kill -KILL "$helper"
    job queue take jobs --tries 1 -- sh -c 'cat >got'
    ctl queue push jobs good
    wait "$helper"
    is_buried() { ctl queue take jobs --tries 1 -n -- true || [ -z "$(ctl queue list jobs)" ]; }
    eventually is_buried
    [ "$(ctl queue list jobs.failed | cut -f 4 | xargs)" = 'bad deadly' ]
    [ "$(cat got)" = good ]
}

@test "queue: TERM ends a loop, and gives the item back without counting the try" {
    ctl queue push jobs a
    job queue take jobs --loop --tries 1 -- ./work first
    eventually holds_lock first
    ctl queue list jobs | grep "taken by .*:$helper"
    kill "$helper"
    end_of "$helper"
    [ "$code" = 143 ]
    [ "$(ctl queue list jobs | cut -f 2,3)" = $'waiting\t0' ]
}

@test "queue: loops share the items, and outlast their leader" {
    for node in node2 node2 node3; do
        job --node $node queue take jobs --loop --ttl $((10 * slowness))s -- sh -c 'echo "$(cat)" >>done'
    done
    for item in {1..30}; do
        ctl --node node2 queue push jobs "$item"
        [ "$item" != 15 ] || kill_node node1
    done
    eventually has_lines 'done' 30
    [ "$(sort -n 'done')" = "$(seq 30)" ]
}

# No other part of a queue begins with that letter.
has_sleepers() {
    [ "$(ctl list queue/jobs/s --count)" = "$1" ]
}

@test "queue: an item costs few log entries with many workers, be they busy or idle" {
    seq -f 'queue/jobs/items/%012.0f' 40 | sed 's/.*/put & a/' | ctl batch >/dev/null
    ctl put queue/jobs/last 40
    before=$(of node1 status commit_index)
    # A short lease costs entries for each second, not for each item: renewals, and the leader's ticks.
    for _ in {1..10}; do job queue take jobs --loop --ttl 1h -- sh -c 'echo "$DISTDB_ITEM" >>done'; done
    eventually has_lines 'done' 40
    eventually has_sleepers 10
    between=$(of node1 status commit_index)
    [ $((between - before)) -le $((40 * 6)) ]
    for count in {41..45}; do
        ctl queue push jobs a
        eventually has_lines 'done' "$count"
        eventually has_sleepers 10
    done
    [ $(($(of node1 status commit_index) - between)) -le $((5 * 12)) ]
    [ "$(sort -u 'done' | wc -l)" = 45 ]
    kill "${helpers[@]}"
    for pid in "${helpers[@]}"; do end_of "$pid"; done
    [ "$(ctl list queue/ --keys)" = queue/jobs/last ]
}

@test "queue: idle workers that are dead or stopped hold up no item, and lose their places" {
    for count in 1 2 3; do
        job queue take jobs -- sh -c 'cat >>got'
        eventually has_sleepers "$count"
    done
    kill -KILL "${helpers[0]}"
    kill -STOP "${helpers[1]}"
    ctl queue push jobs a
    wait "${helpers[2]}"
    has_sleepers 0
    kill -CONT "${helpers[1]}"
    eventually has_sleepers 1
    ctl queue push jobs b
    wait "${helpers[1]}"
    [ "$(cat got)" = ab ]
}

@test "queue: --retry-after delays a failed item longer each time, and no other item" {
    ctl queue push slow a
    expect 1 ctl queue take slow --retry-after 1h -- false
    [ "$(ctl queue list slow | cut -f 2,3)" = $'delayed\t1' ]
    ctl queue list slow -o json | jq -e '.delayed and .worker == null'
    ctl queue push slow b
    [ "$(ctl queue take slow -n --loop -- cat)" = b ]
    ctl queue push jobs bad
    job queue take jobs --loop --tries 3 --retry-after 500ms -- sh -c 'date +%s%3N >>began; false'
    eventually holds node1 queue/jobs.failed/items/000000000001 bad
    mapfile -t at <began
    [ ${#at[@]} = 3 ]
    [ $((at[1] - at[0])) -ge 500 ]
    [ $((at[2] - at[1])) -ge 1000 ]
    expect 2 ctl queue take jobs --retry-after 10ms -- true
}

@test "queue: a queue that is full can be emptied" {
    start_node small --bootstrap --quota 1M
    export DISTDB_NODE=small
    head -c 50000 /dev/zero >item
    while ctl queue push jobs <item; do :; done
    expect 75 ctl queue push jobs <item
    # Other keys take the rest of the quota.
    head -c 5000 item >value
    while ctl put "key$((++count))" <value; do :; done
    while ctl put "key$((++count))" v; do :; done
    ctl queue take jobs -n --loop -- true
    ctl queue push jobs <item
}

item_comes_back() {
    ctl queue push jobs a
    job queue take jobs --ttl $((2 * slowness))s -- ./work first
    first=$helper
    eventually holds_lock first
    job --node node2 queue take jobs -- ./work second
    strike "$1" "$first"
    eventually holds_lock second
    touch go-second
    wait "$helper"
    nobody_met
    [ -z "$(ctl --node node3 queue list jobs)" ]
}

@test "queue: an item comes back from a worker that is killed" { item_comes_back killed; }
@test "queue: from one that is stopped" { item_comes_back stopped; }
@test "queue: from one whose node, the leader, is stopped" { item_comes_back node_stopped; }
@test "queue: from one that is cut off" { item_comes_back cut_off; }

@test "once and queue: the result is stored through a second node if the first hangs" {
    ctl queue push jobs a
    job --node node2,node3 once n --per 1d --ttl $((20 * slowness))s --timeout $((5 * slowness))s -- ./work first
    eventually holds_lock first
    job --node node2,node3 queue take jobs --ttl $((20 * slowness))s --timeout $((5 * slowness))s -- ./work second
    eventually holds_lock second
    kill -STOP "${pids[node2]}"
    touch go-first go-second
    is_done() { [ -z "$(ctl queue list jobs)" ] && ctl get once/n | grep -q Z; }
    eventually is_done
}

@test "queue: a result whose answer is lost is not taken for a lost item" {
    ctl queue push jobs a
    job --node node2 queue take jobs --ttl 1m -- ./work first
    eventually holds_lock first
    ctl --node node2 fault delay node1 $((900 * slowness))ms --in
    touch go-first
    eventually lacks node1 queue/jobs/items/000000000001
    port=$(address node2)
    kill_node node2
    listen=$port start_node node2
    wait "$helper"
}

@test "queue: an item moves to the failed queue although there is no space for a copy" {
    start_node small --bootstrap --quota 1M
    export DISTDB_NODE=small
    head -c 600000 /dev/zero | ctl queue push jobs
    ctl put queue/jobs/tries/000000000001 1
    ctl queue push jobs good
    expect 0 ctl queue take jobs -n --tries 1 -- cat
    [ "$output" = good ]
    [ -z "$(ctl queue list jobs)" ]
    [ "$(ctl get queue/jobs.failed/items/000000000001 | tr -d '\n' | wc -c)" = 600000 ]
}

@test "queue: a loop tells of failures, outlasts nohup's hangup, and ends a stopped command" {
    ctl queue push jobs a
    expect 9 ctl queue take jobs --loop -n --tries 1 -- sh -c 'exit 9'
    background nohup "$bin/distdbctl" queue take jobs.failed --loop -- ./work first
    eventually holds_lock first
    kill -HUP "$helper"
    touch go-first
    eventually lacks node1 queue/jobs.failed/items/000000000001
    rm go-first held
    ctl queue push jobs.failed b
    eventually holds_lock first
    kill -STOP "$(command_of first)"
    kill "$helper"
    end_of "$helper"
    [ "$code" = 143 ]
}

@test "once: a job whose result could not be stored is not run" {
    start_node small --bootstrap --quota 1M
    export DISTDB_NODE=small
    # It is written again before the run, and there is no space for that.
    head -c 600000 /dev/zero | ctl put once/n
    expect 75 ctl once n --per 1d -- touch ran
    [ ! -e ran ]
}

@test "a second node gets all the time that is left, if both are slow" {
    start_node slow --bootstrap --enable-faults --election-timeout 1m
    start_node slow2 --join "$(invite slow)" --election-timeout 1m
    eventually has_voters slow 2
    ctl --node slow fault delay slow2 $((4500 * slowness))ms --out
    expect 1 ctl --node slow,slow leader l --timeout $((12 * slowness))s
}
