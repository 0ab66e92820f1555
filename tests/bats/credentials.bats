#!/usr/bin/env bats
# Secrets and tokens stay private, and admit nobody by accident.

load common
load forming
load machine

@test "a file that gets a secret or a token is not left readable by all" {
    start_single
    umask 022
    ctl secret >new
    ctl member invite >token
    ctl member invite --agent web -o json >agent
    echo 'member invite' | ctl batch >batched
    [ "$(stat -c %a new token agent batched | xargs)" = '600 600 600 600' ]
    (umask 007 && ctl secret >grouped)
    [ "$(stat -c %a grouped)" = 600 ]
    install -m 0640 -g 70000 /dev/null shared 2>/dev/null || skip 'only root can give a file away'
    ctl secret >shared
    [ "$(stat -c %a shared)" = 640 ]
}

@test "a new node refuses a secret or token that all can reach and read, and a member only warns" {
    start_single
    invite node1 >token
    mkdir -m 0700 closed
    chmod a+r secret token
    cp -p token closed
    chmod a+x "$BATS_RUN_TMPDIR"
    for parent in "$dir" "${dir%/*}"; do chmod a+x "$parent"; done
    for flags in '--secret-file secret --bootstrap' '--join-file token' '--join-file token --agent'; do
        # shellcheck disable=SC2086  # They are several words.
        refused --node node2 --listen 127.0.0.1:0 --data-dir data-node2 $flags
        [[ $stderr == *'all users can read'*chmod* ]]
    done
    start_node node2 --join-file closed/token
    wait_for node2 synced
    kill_node node2
    start_node node2 --join-file token
    grep 'WARN.*all users can read' node2.log
}

@test "a new node accepts a secret that all can read if its own folder is a mount point" {
    can_mount
    mkdir -p mounted/below memory
    chmod a+r secret
    cp -p secret mounted
    cp -p secret mounted/below
    chmod a+x "$BATS_RUN_TMPDIR" "${dir%/*}" "$dir" mounted mounted/below
    sandboxed 'mount --bind mounted mounted; mount -t tmpfs tmpfs memory; cp -p secret memory
        mount -t tmpfs tmpfs /run; cp -p secret /run'
    for folder in mounted memory; do
        start_node $folder --bootstrap --secret-file $folder/secret
    done
    for folder in mounted/below /run; do
        refused --node new --listen 127.0.0.1:0 --data-dir new --bootstrap --secret-file $folder/secret
        [[ $stderr == *'all users can read'* ]]
    done
}

@test "a token in --join does not stay in the process list" {
    start_single
    token=$(invite node1)
    start_node node2 --join "$token"
    wait_for node2 synced
    grep -aF -- --join "/proc/${pids[node2]}/cmdline"
    refute grep -aF -e distdb1_ -e "${token:8:12}" "/proc/${pids[node2]}/cmdline"
}

@test "health fails on all members while one has a secret that the cluster has never accepted" {
    form
    eventually ctl --node node1 health
    kill_node node3
    cp -p secret own
    secret=own boot 3
    eventually ctl --node node1 health
    ctl secret >own
    is_named() { [[ $(ctl --node "$1" health 2>&1) == *'on node3'*'secret add'*'secret remove'* ]]; }
    for node in node1 node2 node3; do
        eventually is_named $node
        refute ctl --node $node health
    done
    mv own aside
    eventually ctl --node node1 health
    mv aside own
    eventually is_named node1
    ctl --node node1 secret add own
    for node in node1 node2 node3; do eventually ctl --node $node health; done
}

@test "a cluster in broadcast mode refuses --uses, because it can't count" {
    mode=broadcast start_single
    run --separate-stderr ctl member invite --uses 1
    [[ $status != 0 && -z $output && $stderr == *--uses*withdraw* ]]
    [ -z "$(ctl member invitations -o json)" ]
    ctl member invite
}

@test "a joining node exits if the member of its name answers" {
    form --replace-after 1s
    for name in node1 node3; do
        for way in "--secret-file=secret --join=$net.1" "--join=$(invite node1 --name $name)"; do
            # shellcheck disable=SC2086  # They are several words.
            refused --node $name --listen "$net.4:7101" --data-dir "rival-$name" --runtime-dir other $way
            [[ $stderr == *"a running member is already named $name"* ]]
        done
    done
}
