#!/usr/bin/env bats
# A member returns to the best address that all members reach.
# distdbd/src/connect/address_monitor/choice/simulation.rs tries the same on random networks.

load common
load network

explains() {
    [[ $(ctl --node "node$1" explain || true) == *"$2"* ]]
}

# Machine 4 has only the second network, so the others move there.
add_off_site_member() {
    local n
    new_machines 4
    for n in 1 2 3 4; do add_address $n "$OTHER.$n"; done
    seeds=$OTHER.1 boot 4
    settles_at "$OTHER".{1,2,3,4}
}

@test "members keep their second addresses for an off-site member, and return after its removal" {
    form
    add_off_site_member
    eventually explains 1 "instead of $PRIVATE.1:7101, because node4 can't reach it there"
    new_machines 5
    add_address 5 "$PRIVATE.5"
    background on 5 "$bin/distdbd" --agent --node app --data-dir app \
        --join "$(invite node1 --agent web)" 2>app.log
    eventually ctl --node app ready
    halt 1
    eventually ctl --node app ready
    boot 1

    kill_node node4
    eventually explains 2 "instead of $PRIVATE.2:7101, which can't be tested without node4"
    lists 1 "$OTHER".{1,2,3,4}
    eventually ctl --node node1 member remove node4
    eventually advertises 1 "$PRIVATE.1"
    settles_at "$PRIVATE".{1,2,3}
    refute explains 1 'instead of'
    [ "$(moves 1) $(moves 2) $(moves 3)" = '2 2 2' ]
}

@test "members return to a network that comes up late, also a founder without seeds" {
    new_machines 1 2 3
    for n in 1 2 3; do add_address $n "$OTHER.$n"; done
    seeds='' boot 1 --bootstrap --advertise "$OTHER.1:7101"
    for n in 2 3; do seeds=$OTHER.1 boot $n; done
    settles_at "$OTHER".{1,2,3}
    for n in 1 2 3; do
        halt $n
        if [ $n = 1 ]; then seeds='' boot 1; else seeds=$PRIVATE.1 boot $n; fi
    done
    settles_at "$OTHER".{1,2,3}
    for n in 1 2 3; do add_address $n "$PRIVATE.$n"; done
    eventually advertises 2 "$PRIVATE.2"
    settles_at "$PRIVATE".{1,2,3}
}

@test "a member takes its stable IPv6 address, although its routes use a temporary one" {
    unshare --net ip address add "$IPV6:1" dev lo 2>/dev/null || skip "it needs IPv6"
    seeds="[$IPV6:1]"
    new_machines 1 2
    add_address 1 "$IPV6:1"
    on 2 sh -c 'cd /proc/sys/net/ipv6/conf/private && echo 2 >use_tempaddr && echo 0 >accept_dad'
    on 2 ip address add "$IPV6:2/64" dev private nodad mngtmpaddr
    routes_from_temporary() {
        on 2 ip route get "$IPV6:1" | grep src | grep -qv "src $IPV6:2 "
    }
    eventually routes_from_temporary
    boot 1
    ctl --node node1 init --force
    boot 2
    settles_at "[$IPV6:"{1,2}"]"
    [ "$(moves 2)" = 0 ]
    on 2 ip address add "$IPV6:12/64" dev private nodad mngtmpaddr
    remove_address 2 "$IPV6:2"
    settles_at "[$IPV6:"{1,12}"]"
    [ "$(moves 2)" = 1 ]
}

@test "members without seeds return to the addresses that they have left" {
    form
    for n in 1 2 3; do
        halt $n
        seeds='' boot $n
    done
    settles_at "$PRIVATE".{1,2,3}
    add_off_site_member
    kill_node node4
    eventually ctl --node node1 member remove node4
    eventually advertises 1 "$PRIVATE.1"
    settles_at "$PRIVATE".{1,2,3}
}

@test "neither a retired seed nor a floating one draws a member from its address" {
    form
    for n in 1 2 3; do
        add_address $n "$OTHER.$n"
        on $n ip route replace default via "$OTHER.254" dev private
    done
    on 2 ip address add "$PRIVATE.100/32" dev private
    halt 1
    seeds=$PUBLIC.99 boot 1
    halt 2
    seeds=$PRIVATE.1,$PRIVATE.100 boot 2
    settles_at "$PRIVATE".{1,2,3}
    # The third leaves and returns, which takes longer than the others would.
    block 1 "$PRIVATE.3"
    eventually advertises 3 "$OTHER.3"
    unblock 1 "$PRIVATE.3"
    settles_at "$PRIVATE".{1,2,3}
    [ "$(moves 1) $(moves 2)" = '0 0' ]
}
