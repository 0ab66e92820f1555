#!/usr/bin/env bats
# When a rollout counts as complete, how long a repair takes, and what a rollout costs.

load common
load jobs
load rollout
load traffic

mode=raft

prepare() {
    write_service
    export DISTDB_NODE=node1
    start_single
}

lists() {
    ctl rollout web | grep -qP "$1"
}

# has_listed COUNT PATTERN
has_listed() {
    [ "$(ctl rollout web | grep -cP "$2")" = "$1" ]
}

wait_rollout() {
    expect "$1" ctl wait rollout web --timeout "$((2 * WAIT_SECONDS_MAX))s"
}

last_value_of() {
    sed -n "s/^$1 //p" runs | tail -n 1
}

good_value() {
    ctl get app/V --rev "$(ctl get rollout/web/good | scalar revision)"
}

# Leaves V=2 on machine a, and halted by machine b.
halt_after_a() {
    start_machines a b
    eventually has_listed 2 healthy
    kill -STOP "${machines[b]}"
    # Keeps a from declaring its state good.
    touch hold.2
    ctl put app/V 2
    eventually runs_with a '1 2'
    touch crash.2
    kill -CONT "${machines[b]}"
    eventually eval 'ctl call leader "{\"name\":\"rollout/web/lock\"}" | grep -q "\"waiting\":1"'
    rm hold.2
    wait_rollout 7
    eventually is_idle
}

@test "after a revert, wait rollout lasts until the machines have it" {
    CHECK_TIMEOUT=$((3 * slowness))s halt_after_a
    touch hold.1
    ctl put app/V 1
    expect 124 ctl wait rollout web --timeout 1s
    [ "$(ctl rollout web -o json | jq -r .state)" = running ]
    rm hold.1
    wait_rollout 0
    runs_with a '1 2 1'
    is_idle
    lists '^rollout web is complete'
}

@test "wait rollout waits for a process, and fails without one" {
    start_machines a
    stop_machine a
    eventually lists 'no running process'
    expect 1 env -u DISTDB_TIMEOUT "$bin/distdbctl" wait rollout web
    [[ $stderr == *'rollout web has no running process'* ]]
    [ "$(ctl rollout web -o json | jq -r .state)" = unknown ]
    ctl put app/V 2
    expect 1 ctl wait rollout web --timeout 1s
    job wait rollout web
    waiter=$helper
    eventually grep -q 'waiting for the first' said
    start_machine a
    wait "$waiter"
    runs_with a '1 1 2'
}

@test "wait rollout fails once the last process has ended" {
    CHECK_TIMEOUT=1h start_machines a
    touch hold.2
    ctl put app/V 2
    eventually runs_with a '1 2'
    background env -u DISTDB_TIMEOUT "$bin/distdbctl" wait rollout web 2>said
    stop_machine a
    code=0
    wait "$helper" || code=$?
    [[ $code == 1 && $(<said) == *'no running process'* ]]
}

@test "wait rollout fails if the revert halts" {
    CHECK_TIMEOUT=$((3 * slowness))s halt_after_a
    touch crash.1
    ctl put app/V 1
    wait_rollout 7
    [[ $stderr == *"failed on "*":${machines[a]} at node1"* ]]
}

@test "wait rollout waits for a process without contact, and names it after it has left the list" {
    start_machines a b
    eventually has_listed 2 healthy
    kill -STOP "${machines[b]}"
    ctl put app/V 2
    wait_rollout 0
    [[ $stderr == *"${machines[b]} at node1 still runs revision "*'has left the list'* ]]
    refute lists "${machines[b]} at"
}

@test "a sick process that lags is excused, and named" {
    start_machines a b
    touch sick.b
    echo '[ "$1 $V" != "b 2" ] || { echo "$1 $V" >>runs; exit 3; }' | cat - service >strict
    mv strict service
    ctl put app/V 2
    wait_rollout 0
    [[ $stderr == *"${machines[b]} at node1 still runs"* ]]
    [[ $stderr == *"${machines[b]} at node1 is sick"* ]]
    runs_with b '1 2 1'
    lists '^rollout web is complete'
}

@test "the turns of sick machines don't wait for --min-healthy, but good does" {
    ctl put app/V 1
    for name in a b c; do start_machine $name --min-healthy 1h; done
    eventually has_record good
    touch sick.{a,b,c}.1
    eventually has_listed 3 '\tsick'
    ctl put app/V 2
    eventually has_listed 3 'current\thealthy'
    eventually is_idle
    [ "$(good_value)" = 1 ]
}

@test "a sick machine does not run its check again before its turn" {
    # With V=1, each check hangs until its timeout.
    cat >check <<'END'
[ "$V" = 1 ] || exit 0
echo began >>checks
tail -f /dev/null
END
    ctl put app/V 1
    background "$bin/distdbctl" exec app/ --restart --rollout web --check 'sh check' \
        --check-timeout "$((6 * slowness))s" -- sh service a 2>a.said
    eventually has_lines checks 2
    ctl put app/V 2
    eventually runs_with a '1 2'
    has_lines checks 2
}

@test "after an exit with 0 at its start, the next start gets the repair" {
    start_machines a
    stop_machine a
    ctl put app/V 2
    piped='{ echo "a $V" >>runs; [ $V != 1 ] && exec tail -f /dev/null; } | cat'
    expect 0 ctl exec app/ --restart --rollout web --min-healthy 1h -- sh -c "$piped"
    runs_with a '1 1'
    refute has_record failed
    background "$bin/distdbctl" exec app/ --restart --rollout web -- sh -c "$piped"
    wait_rollout 0
    runs_with a '1 1 2'
}

@test "a later exit with 0 is no crash, so unproven keys still need a turn" {
    ctl put app/V 1
    start_machine a --min-healthy 1h
    eventually has_record good
    ctl put app/V 2
    eventually runs_with a '1 2'
    # An exit within 6 s would be a failed start. Two crashes would give the third run V=2.
    run_batch_job b $((7 + slowness))
    run_batch_job b $((7 + slowness))
    run_batch_job b 0
    runs_with b '1 1 1'
}

@test "a sick machine that has gone back frees the lock without waiting for its check" {
    ctl put app/V 1
    CHECK_TIMEOUT=$((6 * slowness))s start_machine a
    eventually has_record good
    # Back at V=1, the check hangs.
    touch sick.a crash.2 hold_second.1
    eventually has_listed 1 '\tsick'
    ctl put app/V 2
    eventually runs_with a '1 2 1'
    eventually is_idle
    [ "$(grep -c 'warning: the check failed' a.said)" = 1 ]
    eventually eval '[ "$(grep -c "warning: the check failed" a.said)" = 2 ]'
}

# Machine b misses the rollouts of these values, and then fails its turn for the last one.
fail_after_missing() {
    local value
    start_machines a b
    eventually has_listed 2 healthy
    kill -STOP "${machines[b]}"
    for value; do
        eventually record_is_since good "$(ctl put app/V "$value" -v)"
    done
    touch "crash.$value"
}

@test "good moves back to the state that it named just before" {
    fail_after_missing 2 2
    kill -CONT "${machines[b]}"
    eventually has_record failed
    [ "$(good_value)" = 1 ]
}

@test "a machine that has missed two rollouts does not move good back" {
    fail_after_missing 2 3
    kill -CONT "${machines[b]}"
    eventually has_record failed
    [ "$(good_value)" = 3 ]
    rm crash.3
    start_machine c
    eventually runs_with c 3
}

@test "good stays if its history is compacted" {
    fail_after_missing 2
    ctl compact "$(ctl put other 1 -v)"
    kill -CONT "${machines[b]}"
    eventually has_record failed
    record_is_since good "$(ctl get app/V -o json | jq .mod_revision)"
}

@test "the OOM kill of a worker halts the rollout if it takes the unit, as with OOMPolicy=kill" {
    CHECK_TIMEOUT=1h start_machines a b
    touch hold.2
    ctl put app/V 2
    eventually has_lines runs 3
    first=$(machines_with 2)
    kill -KILL -- "-${machines[$first]}"
    wait_rollout 7
    [ "$(machines_with 2)" = "$first" ]
}

@test "the manual's units name their node, and those with --rollout have OOMPolicy=kill" {
    for page in commands/jobs rollouts tutorial; do
        page=$root/distdbctl/manual/$page.md
        [ "$(grep -c '^Environment=DISTDB_NODE=' "$page")" = "$(grep -c '^ExecStart=distdbctl' "$page")" ]
        [ "$(grep -c '^OOMPolicy=kill$' "$page")" = "$(grep -c '^ExecStart=distdbctl exec' "$page")" ]
    done
}

@test "no unit depends on the host name that systemd sees at boot" {
    refute grep -rE '^[A-Z][A-Za-z]+=.*%[Hlq]' "$root"/{README.md,distdbctl/manual,distdbd/systemd,tests/rehearsal}
}

@test "rollout names its columns only on a terminal" {
    start_machines a
    eventually lists healthy
    [ "$(ctl rollout web | wc -l)" = 2 ]
    NO_COLOR=1 script -qec "stty cols 80; '$bin/distdbctl' rollout web" /dev/null </dev/null >screen
    grep -qiE '^host:pid at node +revision +keys +health' screen
}

@test "explain prints a hand-written failure on one line" {
    revision=$(ctl put app/V 1 -v)
    ctl put rollout/web/failed \
        "{\"revision\":$revision,\"keys\":1,\"prefix\":\"app/\",\"where\":\"a\\nb\",\"why\":\"c\\r\\nd\"}"
    expect 0 ctl explain
    [[ $output == *'failed on a b (c  d)'* ]]
}

@test "a process transfers a large prefix no more often while the others take their turns" {
    seq -f "put app/KEY%.0f $(printf %01000d 0)" 40 | ctl txn
    ctl put app/V 1
    start_relay node1
    DISTDB_NODE='' start_machine a --socket relay.sock --min-healthy 500ms
    eventually has_record good
    for name in b c d e f g; do start_machine $name --min-healthy 500ms; done
    eventually has_listed 7 healthy
    # The others queue behind a.
    for name in b c d e f g; do kill -STOP "${machines[$name]}"; done
    reset_traffic
    ctl put app/V 2
    eventually runs_with a '1 2'
    for name in b c d e f g; do kill -CONT "${machines[$name]}"; done
    wait_rollout 0
    # Once for the new state, and once for the good one.
    [ "$(grep -c '"app/KEY40"' received)" -le 2 ]
    traffic_is_below 200000
}
