#!/usr/bin/env bats
# Host names whose addresses change or resolve slowly, and addresses that peers can't use.

load common
load resolver

mode=raft

listens_on() {
    [[ $(address "$1") == "$2":* ]]
}

@test "a running member follows its name to a new address, where its peers find it" {
    use_own_resolver
    printf '%s\n' "$net.1 one.test" "$net.2 two.test" >hosts
    listen=one.test:0 start_single
    listen=two.test:0 start_node node2 --join "$(invite node1)"
    eventually has_voters node2 2
    old=$(address node1)
    printf '%s\n' "$net.3 one.test" "$net.4 two.test" >hosts
    kill_node node2
    listen=two.test:0 start_node node2
    eventually listens_on node1 "$net.3"
    [ "$(address node1)" = "$net.3:${old#*:}" ]
    eventually ctl --node node2 put k v
    listen=two.test:0 start_node node3 --join "$(invite node1)"
    wait_for node3 members=3
}

@test "a single node follows its name when the machine loses the old address" {
    hash ip nsenter || skip "it needs ip and nsenter"
    use_own_resolver --net
    echo '127.0.0.1 one.test' >hosts
    listen=one.test:7101 start_single
    inside() { nsenter --net --target "${pids[node1]}" "$@"; }
    inside ip link set lo up
    inside ip address add 192.0.2.1/32 dev lo
    echo '192.0.2.1 one.test' >hosts
    invite node1
    eventually listens_on node1 192.0.2.1
    inside ip address delete 192.0.2.1/32 dev lo
    eventually grep -q 'still listening for peers on 192.0.2.1:7101' node1.log
    inside ip address add 192.0.2.2/32 dev lo
    echo '192.0.2.2 one.test' >hosts
    eventually listens_on node1 192.0.2.2
}

@test "a listener stays where it is while its name is unknown or a wildcard address" {
    use_own_resolver
    echo "$net.1 one.test" >hosts
    listen=one.test:0 start_single
    old=$(address node1)
    start_node node2 --join "$(invite node1)"
    eventually has_voters node2 2
    kill_node node2
    : >hosts
    eventually grep -q "failed to lookup.*still listening for peers on $old" node1.log
    echo '0.0.0.0 one.test' >hosts
    eventually grep -q "no address that peers could reach; still listening for peers on $old" node1.log
    [ "$(address node1)" = "$old" ]
    socat -u /dev/null "TCP:$old"
}

@test "recover hears unknown members although each look-up waits for a silent name server" {
    use_own_resolver
    echo "$net.3 three.test" >hosts
    start_cluster 2
    ctl --node node1 member seats 5
    listen=three.test:0 start_node node3 --join "$(invite node1)"
    eventually has_voters node3 3
    kill_node node3
    start_node node4 --join "$(invite node1)"
    eventually has_voters node4 4
    kill_node node1
    kill_node node2
    background socat -u "UDP4-RECV:53,bind=$net.53" CREATE:questions
    eventually test -e questions
    # The file answers only after the server's silence.
    printf '%s\n' "nameserver $net.53" 'search .' 'options timeout:3 attempts:1' >resolv.conf
    echo 'hosts: dns files' >nsswitch.conf
    run "$bin/distdbd" recover --node node3 --data-dir data-node3 --plan
    [[ $output == *node4* && $output != *"can't listen"* ]]
}

@test "--check-config warns of the addresses that a start warns of" {
    while read -r part listen advertise; do
        expect 0 "$bin/distdbd" --node n --data-dir data --bootstrap --check-config \
            --listen "$listen" --advertise "$advertise"
        [[ $stderr == *WARN*"$part"* ]]
    done <<END
loopback 0.0.0.0:0 localhost:7101
wildcard 0.0.0.0:0 0:7101
proxy 127.0.0.1:0 192.0.2.1:7101
END
}
