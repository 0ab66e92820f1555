#!/usr/bin/env bats
# A cluster forms from one configuration, and there is never a second one.

load common
load forming
load resolver

INITIAL=(--initial-members 'node1,node2,node3')

# Runs init with these flags on all machines of $machines at once; one of them creates the cluster.
init_everywhere() {
    local n waited=()
    for n in $machines; do
        background ctl --node "node$n" init -o json "$@" >"init$n"
        waited+=("$helper")
    done
    for n in "${waited[@]}"; do
        wait "$n"
    done
    [ "$(jq -sc '[(map(select(.changed)), unique_by(.cluster)) | length]' init?)" = '[1,1]' ]
}

@test "the same settings form a cluster in any order, and only when all initial members are up" {
    for order in '1 2 3' '3 2 1' '3 1 2'; do
        read -r first second last <<<"$order"
        boot "$first" "${INITIAL[@]}"
        boot "$second" "${INITIAL[@]}"
        boot 4 "${INITIAL[@]}"
        eventually says "$first" "initial members node$last ("
        is_empty "$first"
        boot "$last" "${INITIAL[@]}"
        await_members 1 2 3 4
        ctl --node node4 put k v
        holds node1 k v
        for n in 1 2 3 4; do wipe $n; done
    done
}

@test "initial members find each other through one seed, and need the same list" {
    seeds=$net.3
    boot 1 "${INITIAL[@]}"
    boot 2 --initial-members node1,node2
    boot 3 --initial-members 'node3, node2, node1'
    eventually says 1 'node2 has a different --initial-members'
    is_empty 1
    kill_node node2
    boot 2 "${INITIAL[@]}"
    await_members 1 2 3
}

@test "empty initial members join the cluster that another seed has" {
    for n in 1 2 3; do boot $n; done
    ctl --node node3 init
    seeds+=,$net.4
    boot 4 --initial-members node4
    await_members 1 2 3 4
}

@test "init refuses while a seed is unreachable, creates the cluster once, and that survives restarts" {
    boot 1
    boot 2
    eventually grep -q 'run distdbctl init' node1.log
    expect 7 ctl --node node1 ready
    [[ $output == *'run distdbctl init'* ]]
    expect 3 ctl --node node1 init
    [[ $stderr == *"$net.3:7101 is unreachable"*--force* ]]
    is_empty 1
    expect 0 ctl --node node2 init --force -o json
    [ "$output" = "{\"cluster\":\"$(of node2 status cluster)\",\"changed\":true}" ]
    ctl --node node2 put k v
    for n in 1 2; do
        [ "$(ctl --node node$n init --force -o json)" = "${output/true/false}" ]
    done
    await_members 1 2
    kill_node node1
    kill_node node2
    for n in 3 2 1; do boot $n; done
    await_members 1 2 3
    holds node3 k v
}

@test "init on all machines at once creates one cluster" {
    machines='1 2 3 4 5'
    for n in $machines; do boot "$n"; done
    init_everywhere
    await_members 1 2 3 4 5
}

@test "so does a forced init on machines that share only one seed" {
    machines='1 2 3' seeds=$net.4,$net.5
    for n in $machines 4; do boot "$n"; done
    init_everywhere --force
    await_members 1 2 3 4
}

@test "a secret works in the other modes, too" {
    for mode in causal broadcast; do
        form --replace-after 1s
        ctl --node node1 put k v
        eventually holds node2 k v
        eventually holds node3 k v
        wipe 1
        boot 1
        await_members 1 2 3
        eventually holds node1 k v
        ctl --node node1 secret remove secret
        [ -z "$(ctl --node node1 secret list)" ]
        for n in 1 2 3; do wipe $n; done
    done
}

@test "nodes join through a DNS name that lists themselves, with a secret or a token" {
    use_own_resolver
    # An empty node, a missing one, and more than the addresses that are tried for a member.
    for n in 4 5 {10..30} 1 2 3; do echo "$net.$n db.test"; done >hosts
    export RESOLV_MULTI=on
    seeds=db.test
    for n in 3 2 1; do boot $n "${INITIAL[@]}"; done
    await_members 1 2 3
    token=$(invite node1)
    # The token's own addresses lead nowhere after this.
    for n in 1 2 3; do
        kill_node node$n
        listen=$net.2$n:7101 start_node node$n
        await_members 1 2 3
    done
    listen=$net.5:7101 start_node node5 --join "$NOWHERE"
    listen=$net.4:7101 start_node node4 --join "$token,db.test:7101"
    await_members 1 2 3 4
}

@test "the name, the port and the address have defaults" {
    hash ip || skip "it needs ip"
    unshare --net --uts true 2>/dev/null || skip "only root can create machines"
    on_machine() {
        background unshare --net --uts sh -ec "hostname $1; ip link set lo up
            ip address add 192.0.2.7/32 dev lo
            exec '$bin/distdbd' --data-dir data" 2>>machine.log
        eventually answers web1
    }
    export DISTDB_SECRET_FILE=secret DISTDB_JOIN=192.0.2.7:7333
    on_machine web1
    ctl init
    [ "$(address web1) $(of web1 status address)" = '0.0.0.0:7333 192.0.2.7:7333' ]
    kill "$helper"
    wait "$helper"
    # A member needs neither its host name nor a route to its seeds.
    DISTDB_JOIN=198.51.100.1 on_machine renamed
    [ "$(of web1 status address)" = 192.0.2.7:7333 ]
    DISTDB_JOIN=198.51.100.1 expect 71 unshare --net "$bin/distdbd" --data-dir other
    [[ $stderr == *--advertise* ]]
}

@test "the reinstalled first machine replaces its namesake, and grants no lock that is held" {
    form "${INITIAL[@]}" --replace-after 3s
    boot 4 --replace-after 3s
    await_members 1 2 3 4
    background ctl --node node2 lock job --ttl 1m -- sh -c 'touch held; exec tail -f /dev/null'
    eventually test -e held
    ctl --node node1 put k v
    old=$(of node1 status id) since=$(now_ms)
    wipe 1
    boot 1 "${INITIAL[@]}"
    [[ $(ctl --node node1 init) == *'already exists' ]]
    await_members 1 2 3 4
    (($(now_ms) - since >= 3000))
    [ "$(of node1 status id)" != "$old" ]
    [ "$(of node4 status role)" = observer ]
    holds node1 k v
    expect 4 ctl --node node1 lock job --nonblock -- true
}

@test "nobody is replaced without a majority, and no cluster is created instead" {
    form "${INITIAL[@]}" --replace-after 1s
    ctl --node node1 put k v
    kill_node node2
    wipe 1
    boot 1 "${INITIAL[@]}"
    eventually says 1 'no leader'
    eventually grep -q 'unknown key.*expected after a reinstall' node3.log
    kill_node node3
    eventually says 1 'initial members node2, node3'
    is_empty 1
    boot 2 --replace-after 1s
    boot 3 --replace-after 1s
    await_members 1 2 3
    holds node1 k v
}

@test "the name of a running member is refused" {
    form --replace-after 1s
    before=$(of node1 members 'members[].id')
    background "$bin/distdbd" --node node2 --listen "$net.4:7101" --secret-file secret --join "$seeds" \
        --data-dir other --runtime-dir elsewhere 2>other.log
    eventually grep -q 'a running member is already named node2' other.log
    [ "$(of node1 members 'members[].id')" = "$before" ]
}

@test "a node joins neither of two clusters behind one name, and their members report each other" {
    use_own_resolver
    export RESOLV_MULTI=on
    seeds=db.test
    for n in 1 2; do
        boot $n
        ctl --node node$n init --force
    done
    printf "$net.%s db.test\n" 1 2 3 >hosts
    boot 3
    expect 3 ctl --node node3 init --force
    [[ $stderr == *'different clusters'*"$(of node2 status cluster) at $net.2:7101"* ]]
    eventually says 1 "$net.2:7101, an address of --join, belongs to a second cluster"
    says 3 'different clusters'
    is_empty 3
    kill_node node2
    await_members 1 3
}

@test "explain reports on both sides that --bootstrap has created a second cluster" {
    listen=$net.1:7101 start_single
    start_node node2 --join "$(invite node1)"
    await_members 1 2
    refute says 1 'second cluster'
    wipe 1
    listen=$net.1:7101 start_single
    eventually says 1 'second cluster'
    eventually says 2 'second cluster'
}
