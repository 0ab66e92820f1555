#!/usr/bin/env bats
# A detected address is checked and corrected; an explicit one is only checked.

load common
load network
load resolver

@test "each member restarts before its private interface is up" {
    form
    addresses=("$PRIVATE".{1,2,3})
    for n in 1 2 3; do
        halt $n
        remove_address $n "$PRIVATE.$n"
        boot $n
        advertises $n "$PUBLIC.$n"
        add_address $n "$PRIVATE.$n"
        # Health is not declared before the address is right, even if all links work.
        eventually ctl --node node$n health
        advertises $n "$PRIVATE.$n"
        settles_at "${addresses[@]}"
    done
}

@test "all members restart with a wrong stored address, and only one is a seed" {
    seeds=$PRIVATE.1
    new_machines 1 2 3
    # At first they reach each other at their public addresses, so all records have these.
    for n in 1 2 3; do
        add_address $n "$PRIVATE.$n"
        on $n ip route add "$PUBLIC.0/24" dev private
        boot $n --advertise "$PUBLIC.$n:7101"
    done
    ctl --node node1 init
    settles_at "$PUBLIC".{1,2,3}
    for n in 1 2 3; do
        kill_node node$n
        on $n ip route delete "$PUBLIC.0/24"
    done
    for n in 1 2 3; do boot $n; done
    settles_at "$PRIVATE".{1,2,3}
}

@test "empty nodes that start before their private interfaces form a cluster, and join it" {
    new_machines 1 2 3 4
    for n in 1 2 3 4; do boot $n --initial-members node1,node2,node3; done
    for n in 1 2 3; do add_address $n "$PRIVATE.$n"; done
    settles_at "$PRIVATE".{1,2,3}
    add_address 4 "$PRIVATE.4"
    settles_at "$PRIVATE".{1,2,3,4}
}

@test "each member gets a new lease while it runs, also in broadcast mode" {
    form --mode broadcast
    addresses=("$PRIVATE".{1,2,3})
    for n in 1 2 3; do
        remove_address $n "$PRIVATE.$n"
        add_address $n "$PRIVATE.1$n"
        addresses[n - 1]=$PRIVATE.1$n
        settles_at "${addresses[@]}"
    done
    # No seed is left, so the new addresses must have been stored.
    for n in 1 2 3; do kill_node node$n; done
    for n in 1 2 3; do boot $n; done
    settles_at "${addresses[@]}"
}

@test "two machines swap their addresses, although both can still bind the old ones" {
    form
    for n in 1 2; do
        on $n sh -c 'echo 1 >/proc/sys/net/ipv4/ip_nonlocal_bind'
        remove_address $n "$PRIVATE.$n"
    done
    eventually reports 1 "$PRIVATE.1:7101; its machine does not have that address"
    add_address 1 "$PRIVATE.2"
    add_address 2 "$PRIVATE.1"
    settles_at "$PRIVATE".{2,1,3}
    halt 1
    remove_address 1 "$PRIVATE.2"
    add_address 1 "$PRIVATE.11"
    boot 1
    settles_at "$PRIVATE".{11,1,3}
    [ "$(moves 1)" = 1 ]
}

@test "an address that goes is replaced without losing a link, and a worse one is not taken back" {
    form
    read -r n _ < <(by_id)
    for m in 1 2 3; do
        add_address $m "$OTHER.$m"
        [ $m = "$n" ] || block $m "$PRIVATE.$n"
    done
    addresses=("$PRIVATE".{1,2,3})
    addresses[n - 1]=$OTHER.$n
    settles_at "${addresses[@]}"

    lost_links=$(cat node*.log | grep -c 'peer disconnected' || true)
    remove_address "$n" "$OTHER.$n"
    for m in 1 2 3; do [ $m = "$n" ] || unblock $m "$PRIVATE.$n"; done
    settles_at "$PRIVATE".{1,2,3}
    [ "$(cat node*.log | grep -c 'peer disconnected')" = "$lost_links" ]
    # Each report takes a new connection, whose hello has another address than the link began with.
    for m in 1 2 3; do
        ctl --node node$m debug bundle - >reports
        refute grep -a 'a copy' reports
    done
    add_address "$n" "$OTHER.$n"
    halt "$n"
    boot "$n"
    settles_at "$PRIVATE".{1,2,3}
    [ "$(moves "$n")" = 2 ]
}

@test "a node takes the address that all peers reach, even if it is the source of no route" {
    form
    read -r first second n < <(by_id)
    add_address "$n" "$PRIVATE.1$n"
    halt "$n"
    block "$first" "$PRIVATE.$n"
    boot "$n"
    addresses=("$PRIVATE".{1,2,3})
    addresses[n - 1]=$PRIVATE.1$n
    settles_at "${addresses[@]}"
    [ "$(moves "$first") $(moves "$second") $(moves "$n")" = '0 0 1' ]
}

@test "an IPv6 network comes up late, and is renumbered" {
    unshare --net ip address add "$IPV6:1" dev lo 2>/dev/null || skip "it needs IPv6"
    seeds="[$IPV6:1],$PRIVATE.1"
    new_machines 1 2
    for n in 1 2; do
        on $n sh -c 'echo 1 >/proc/sys/net/ipv6/ip_nonlocal_bind'
        boot $n
        advertises $n "$PUBLIC.$n"
    done
    for n in 1 2; do add_address $n "$IPV6:$n"; done
    eventually advertises 1 "[$IPV6:1]"
    ctl --node node1 init --force
    settles_at "[$IPV6:"{1,2}"]"
    remove_address 2 "$IPV6:2"
    eventually reports 2 'its machine does not have that address'
    add_address 2 "$IPV6:12"
    settles_at "[$IPV6:"{1,12}"]"
}

@test "a founder without seeds corrects its address when the first member joins" {
    use_own_resolver
    echo "$PUBLIC.1 $HOSTNAME" >hosts
    new_machines 1 2
    for n in 1 2; do add_address $n "$PRIVATE.$n"; done
    seeds='' boot 1 --bootstrap
    advertises 1 "$PUBLIC.1"
    seeds=$PRIVATE.1 boot 2
    settles_at "$PRIVATE".{1,2}
}

@test "a single node follows a new lease, so that its tokens work" {
    use_own_resolver
    echo "$PRIVATE.1 $HOSTNAME" >hosts
    new_machines 1
    add_address 1 "$PRIVATE.1"
    seeds='' boot 1 --bootstrap
    remove_address 1 "$PRIVATE.1"
    eventually advertises 1 "$PUBLIC.1"
    add_address 1 "$PRIVATE.11"
    settles_at "$PRIVATE.11"
    new_machines 2
    add_address 2 "$PRIVATE.2"
    seeds=$(invite node1) boot 2
    settles_at "$PRIVATE".{11,2}
}

@test "all members move to another network, and find each other through the name of their seeds" {
    use_own_resolver
    printf '%s db.test\n' "$PRIVATE".{1,2,3} >hosts
    echo 'multi on' >host.conf
    seeds=db.test
    RESOLV_HOST_CONF=$PWD/host.conf form
    for n in 1 2 3; do remove_address $n "$PRIVATE.$n"; done
    for n in 1 2 3; do add_address $n "$OTHER.$n"; done
    printf '%s db.test\n' "$OTHER".{1,2,3} >hosts
    settles_at "$OTHER".{1,2,3}
}

@test "the clone of a member that has moved stays out, and the member stays in" {
    export DISTDB_ELECTION_TIMEOUT=$((2 * slowness))s
    form
    remove_address 3 "$PRIVATE.3"
    add_address 3 "$PRIVATE.13"
    settles_at "$PRIVATE".{1,2,13}
    new_machines 4
    add_address 4 "$PRIVATE.3"
    kill -STOP "${pids[node3]}"
    cp -a data-node3 image
    kill -CONT "${pids[node3]}"
    rm image/LOCK
    background on 4 "$bin/distdbd" --node node3 --data-dir image --runtime-dir other \
        --secret-file cluster.secret --join "$seeds" 2>clone.log
    eventually reports 1 "node3 has a twin"
    eventually grep -q 'a member has refused this node' clone.log
    ctl --node node3 put k v
    lists 1 "$PRIVATE".{1,2,13}
}

@test "an explicit address that peers can't reach is reported everywhere, and never changed" {
    form
    # The first dials all its links, so they work. The last has none.
    read -r first _ last < <(by_id)
    for n in "$first" "$last"; do
        halt "$n"
        boot "$n" --advertise "$OTHER.$n:7101"
        for m in 1 2 3; do
            eventually reports $m "can't reach node$n at its advertised address $OTHER.$n:7101"
        done
        advertises "$n" "$OTHER.$n"
        on "$n" ip address add "$OTHER.$n/32" dev private
        for m in 1 2 3; do on $m ip route add "$OTHER.$n" dev private; done
        for m in 1 2 3; do eventually ctl --node node$m health; done
    done
}

@test "a firewall that lets only the established links through is reported" {
    form
    read -r n _ < <(by_id)
    for m in 1 2 3; do [ $m = "$n" ] || block $m "$PRIVATE.$n"; done
    for m in 1 2 3; do
        eventually reports $m "can't reach node$n at its advertised address $PRIVATE.$n:7101"
    done
    ctl --node "node$n" put k v
    [ "$(moves "$n")" = 0 ]
}

@test "members whose links outlive their network find new addresses through the seeds" {
    # Both networks are listed, so that neither is better.
    seeds+=,$OTHER.1,$OTHER.2,$OTHER.3
    new_machines 1 2 3
    for n in 1 2 3; do
        add_address $n "$PRIVATE.$n"
        add_address $n "$OTHER.$n"
        boot $n --advertise "$OTHER.$n:7101"
    done
    ctl --node node1 init
    settles_at "$OTHER".{1,2,3}
    for n in 1 2 3; do
        halt $n
        boot $n
    done
    settles_at "$OTHER".{1,2,3}
    for n in 1 2 3; do
        for port in $(on $n ss -Htn state established dport = :7101 | awk '{ print $3 }'); do
            on $n ip rule add pref 10 ipproto tcp sport "${port##*:}" lookup main
        done
        for m in 1 2 3; do
            on $n ip rule add pref 20 to "$OTHER.$m" ipproto tcp dport 7101 prohibit
        done
    done
    settles_at "$PRIVATE".{1,2,3}
}

@test "an address that is lost for a moment is kept, although peers reach another" {
    form
    add_address 1 "$PRIVATE.200"
    on 1 sh -c 'echo 1 >/proc/sys/net/ipv4/conf/private/promote_secondaries'
    remove_address 1 "$PRIVATE.1"
    eventually grep -q 'its machine does not have that address' node1.log
    add_address 1 "$PRIVATE.1"
    settles_at "$PRIVATE".{1,2,3}
    [ "$(moves 1)" = 0 ]
}
