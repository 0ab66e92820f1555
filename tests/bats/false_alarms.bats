#!/usr/bin/env bats
# A sound cluster raises no alarm, and advice works in the cluster that gives it.

load common

# Writes new values through node1 until the test ends.
write_steadily() {
    background sh -c 'for i in $(seq 100000); do "$0" --node node1 put k "v$i"; done' "$bin/distdbctl"
    eventually ctl --node node1 get k
}

@test "status --all finds no difference beside a steady writer in broadcast mode" {
    start_cluster 3
    eventually ctl --node node1 health
    write_steadily
    for _ in {1..30}; do expect 0 ctl status --all; done
}

@test "status --all finds no difference beside a steady writer in causal mode" {
    mode=causal start_cluster 3
    eventually ctl --node node1 health
    write_steadily
    for _ in {1..30}; do expect 0 ctl status --all; done
}

@test "status --all reports a lasting difference" {
    # Two clusters of one node never exchange their writes.
    start_single
    start_node other --bootstrap
    expect 0 ctl status --all
    ctl --node node1 put lacking v
    expect 7 ctl status --all
    [[ $stderr == *'different states'* ]]
    write_steadily
    expect 7 ctl status --all
}

@test "import --on-conflict skip leaves an existing set unchanged, and says what it lacks" {
    mode=raft start_single
    ctl mode set s/ causal --resolver set
    for set in lacking equal gone; do ctl add "s/$set" a b c; done
    ctl export s/ >exported
    ctl remove s/lacking b c
    ctl delete s/gone
    expect 0 ctl import exported --on-conflict skip
    [[ $stderr == *'set s/lacking, which lacks 2 elements'* && $stderr != *$'\n'* ]]
    [ "$(ctl get s/lacking)" = a ]
    [ "$(ctl get s/gone | xargs)" = 'a b c' ]
    # `list` shows a set as the lines of one value.
    expect 0 ctl import --on-conflict skip <<<'{"key":"s/lacking","value":"a\nd"}'
    [[ $stderr == *'lacks 1 element '* && $(ctl get s/lacking) == a ]]
    ctl import exported --on-conflict overwrite
    [ "$(ctl get s/lacking | xargs)" = 'a b c' ]
}

@test "a cluster in broadcast mode advises no mode command, which it would refuse" {
    start_single
    for command in 'incr k' 'put k v --ttl 1m' 'put k v --acks 2' 'add k a' 'conflicts list' \
        'lock l -- true' 'history k' 'queue push jobs item'; do
        # shellcheck disable=SC2086  # These are words.
        expect 65 ctl $command
        [[ $stderr == *'created in broadcast mode'* && $stderr != *'distdbctl mode'* ]]
    done
    expect 65 ctl import --partial <<<'{"key":"k","value":"v","mode":"raft"}'
    [[ $stderr == *'del(.mode)'* && $stderr != *'distdbctl mode'* ]]
}

@test "make cluster refuses a gateway for another mode before it starts a node" {
    for lab in causal broadcast; do
        run -1 env DISTDB_BIN="$bin" DISTDB_RUN="$PWD/$lab" LAB=$lab ETCD=1 "$root/tests/cluster.sh" start 3
        [[ $output == *'ETCD=1 needs a cluster in raft mode'* && ! -e $lab/node1 ]]
    done
}
