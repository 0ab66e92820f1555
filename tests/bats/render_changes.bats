#!/usr/bin/env bats
# What render and exec --restart cost, and that their copy of the keys is always right.

load common
load jobs
load agents
load traffic

mode=raft

prepare() {
    export DISTDB_NODE=node1
}

# start_role_agent PREFIX...: the agent web1 may read only these.
start_role_agent() {
    local prefix
    for prefix; do ctl access allow role:web read "$prefix"; done
    start_agent web1 --join "$(invite node1 --agent web)"
}

has() {
    [ "$(cat "$1" 2>/dev/null)" = "$2" ]
}

# Reads of a template are over once a change that was made after the start of its watches is there.
# settle FILE KEY
settle() {
    local round
    for round in 1 2; do
        ctl put "$2" "settled$round"
        eventually grep -qs "settled$round" "$1"
    done
    reset_traffic
}

@test "150 named keys are read together, without permission for their prefix" {
    start_single --fsync never
    seq 150 | awk '{ printf "put key/%d/%05d value%05d\n", $1 % 2, $1, $1 }' | ctl batch >/dev/null
    start_role_agent key/0/ key/1/
    start_relay web1
    expect 77 ctl --node web1 render <(echo '{{#each key}}{{/each}}') - --once
    seq 150 | awk '{ printf "{{key/%d/%05d}}\n", $1 % 2, $1 }' >plain
    sed -E 's/\{\{(.*)\}\}/{{ key("\1") }}/' plain >literal
    printf '%s\n' '{% if false %}{{ key("denied") }}{% endif %}' '{% for i in range(1, 151) %}' \
        '{{ key("key/%d/%05d" | format(i % 2, i)) }}' '{% endfor %}' >computed
    for template in plain '--jinja literal' '--jinja computed'; do
        reset_traffic
        # shellcheck disable=SC2086  # It has a flag.
        expect 0 ctl --socket relay.sock render $template - --once
        [ "$output" = "$(seq -f 'value%05.0f' 150)" ]
        # Only one waits for the leader, and only that one is not in a pipeline.
        [ "$(requests get | grep -cv '"read":"stale"')" = 1 ]
        [ "$(requests get | grep -cv '"id":')" = 1 ]
    done
}

@test "keys that are read together are of one revision, whatever their modes" {
    start_single --fsync never
    ctl mode set z/ causal
    ctl put z/1 causal
    ctl mode set mixed/z/ causal
    ctl put mixed/z/1 causal
    ctl put mixed/a raft
    ctl txn 'incr a; incr b; incr c'
    count() { yes "txn 'incr a; incr b; incr c'" | ctl batch >/dev/null; }
    background count
    has_counted() { [ "$(ctl get a)" -gt 2 ]; }
    eventually has_counted
    # The second prefix is read again, at the revision of the first.
    echo '{{a}} {{b}} {{c}} {{z/1}}{{#each none/}}{{/each}}{{#each mixed/}} {{value}}{{/each}}' >template
    for _ in {1..15}; do ctl render template - --once; done >seen
    has_lines seen 15
    awk '$1 != $2 || $2 != $3 || $4 $5 $6 != "causalraftcausal" { exit 1 }' seen
}

@test "a change of one of 1,000 named keys needs no read" {
    start_single --fsync never
    fill node1 1000
    start_relay node1
    seq -f '{{key%05.0f}}' 1000 >template
    job --socket relay.sock render template file --settle 1ms
    settle file key00001
    ctl put key00500 changed
    eventually grep -qx changed file
    refute has_requests 1 get
    traffic_is_below 50000
}

@test "a change of one of 5,000 instances costs render and exec less than 50 KB, through an agent" {
    start_single --fsync never
    seq -f 'put services/web/i%.0f 192.0.2.1:80' 5000 | ctl batch >/dev/null
    start_role_agent services/web/
    start_relay web1
    echo '{{#each services/web/}}{{key}} {{value}},{{/each}}' >template
    echo '{{ keys("services/web/") }}' >jinja
    job --socket relay.sock render template plain.out --settle 1ms
    job --socket relay.sock render --jinja jinja jinja.out --settle 1ms
    job --socket relay.sock exec services/web/ --restart -- sh -c 'echo $i7 >exec.out; exec tail -f /dev/null'
    for file in {plain,jinja,exec}.out; do settle "$file" services/web/i7; done
    ctl txn 'put services/web/i7 changed; delete services/web/i8'
    for file in {plain,jinja,exec}.out; do eventually grep -q changed "$file"; done
    traffic_is_below 50000
    ctl render template - --once | cmp - plain.out
    ctl render --jinja jinja - --once | cmp - jinja.out
}

# lose_half_of_prefix KEYS: the template also names so many other keys.
lose_half_of_prefix() {
    start_single --fsync never
    seq -f 'put key/%05.0f v' "$1" | ctl batch >/dev/null
    ctl txn 'put web/a 1; put web/b 1'
    start_role_agent key/ web/ web/a
    { echo '{{#each web/}}{{value}}{{/each}}' && seq -f '{{key/%05.0f}}' "$1"; } >template
    job --node web1 render template file --settle 1ms
    settle file key/00001
    ctl access remove role:web read web/
    ctl txn 'put web/a 2; put web/b 2'
    wait "$helper" || code=$?
    [[ $code == 77 && $(head -n 1 file) == 11 ]]
}

@test "a lost permission never shows half of a transaction" { lose_half_of_prefix 1; }
@test "nor if there is no space to watch the permission" { lose_half_of_prefix 999; }

count_quickly() {
    yes "txn 'incr a; incr web/sum; incr z'" | head -n 20 | ctl batch
}

# Each transaction gives a, web/sum and z the same value.
random_change() {
    local instance=web/i$((RANDOM % 6))
    local all="put a $1; put web/sum $1; put z $1"
    case $((RANDOM % 8)) in
        0 | 1) eventually ctl txn "$all; put $instance $1" ;;
        2) eventually ctl txn "$all; delete $instance" ;;
        3) eventually ctl txn "$all; put which $instance" ;;
        4) eventually ctl put "$instance" "$1" --ttl 300ms ;;
        5) eventually ctl put "mixed/causal/$((RANDOM % 2))" "$1" ;;
        6) eventually ctl put "mixed/raft$((RANDOM % 2))" "$1" ;;
        7) eventually count_quickly ;;
    esac >/dev/null
}

# The followers miss changes, which are then compacted; or they lose their node.
random_fault() {
    local node=node$((2 + RANDOM % 2)) port
    port=$(address $node)
    case $((RANDOM % 4)) in
        0) ctl --node $node fault isolate ;;
        1) kill -STOP "${followers[@]}" ;;
        2) kill_node $node ;;
        3) ctl transfer-leader $node || true ;;
    esac
    eventually ctl txn "put a $1; put web/sum $1; put z $1; put web/i0 $1"
    eventually ctl compact --keep 1ms
    [ -n "${pids[$node]:-}" ] || listen=$port start_node $node --enable-faults --fsync never
    ctl --node $node fault heal
    kill -CONT "${followers[@]}"
}

# follow NAME FLAG...: each text is also appended to `seen`.
follow() {
    background env -u DISTDB_TIMEOUT "$bin/distdbctl" render "${@:2}" "$1" --settle 1ms \
        --reload "cat $1 >>seen" 2>>said
    followers+=("$helper")
}

equal_fresh_renders() {
    ctl render template - --once >fresh && cmp -s fresh member && cmp -s fresh agent &&
        ctl render --jinja jinja - --once | cmp -s - stale
}

await_fresh_renders() {
    eventually equal_fresh_renders || { tail fresh member agent stale said && false; }
}

@test "after random changes, failovers and compactions, the file is that of a fresh render" {
    RANDOM=${SEED:-1}
    echo "to repeat these changes, set SEED=${SEED:-1}"
    start_cluster 3 --enable-faults --fsync never
    ctl mode set mixed/causal/ causal
    ctl txn 'put a 0; put web/sum 0; put z 0'
    start_role_agent a web/ z which mixed/
    echo '{{a}} {{web/sum}} {{z}}{{#each web/}} {{key}}={{value}}{{/each}}{{#each mixed/}} {{value}}{{/each}}' >template
    echo '{{ key("a") }} {{ keys("web/").sum }} {{ key("z") }} {{ key(key("which", "a"), "") }}' >jinja
    followers=()
    follow member template --node node2,node3
    follow agent template --node web1
    follow stale --jinja jinja --node node3,node2 --read stale
    for round in {1..8}; do
        for step in {1..6}; do
            # The second comes while the first is being rendered.
            random_change $((round * 1000 + step * 100))
            random_change $((round * 1000 + step * 100 + 50))
            await_fresh_renders
        done
        random_fault $((round * 1000 + 900))
        await_fresh_renders
    done
    [ -s seen ]
    awk '$1 != $2 || $2 != $3 { print; exit 1 }' seen
}
