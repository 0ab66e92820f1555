#!/usr/bin/env bats
# Messages name the true cause, and warn only of what applies.

load common
load agents

mode=raft

@test "on an agent, a missing permission for a prefix is blamed on the role" {
    start_single
    ctl --node node1 access allow role:web read config/web/
    start_agent web1 --join "$(invite node1 --agent web)"
    expect 77 ctl --node web1 exec config/ -- true
    [[ $stderr == *'role:web lacks the right read for the whole prefix "config/"'* ]]
    expect 77 ctl --node web1 export --prefix config/
    [[ $stderr == *'role:web lacks the right read'* ]]
}

@test "the automatic raise warns of the longer history only if it passes cluster version 3" {
    for pair in ff1e7f8f=1 4c3e4c07=0 6d322d33=0; do
        mkdir "$dir/$pair"
        cd "$dir/$pair"
        tar --extract --gzip --no-same-owner --file "$root/tests/compat/releases/${pair%=*}/data.tar.gz"
        data_dir=$PWD/data-node1 start_node node1 --moved
        data_dir=$PWD/data-node2 start_node node2 --moved --join "$(address node1)"
        if [ "${pair%=*}" = ff1e7f8f ]; then
            awaits_gateway() { [[ $(of node1 status reason) == *'waits up to 30 s for its gateway' ]]; }
            eventually awaits_gateway
        fi
        wait_for_raise node1
        eventually ctl --node node1 put raised yes
        [ "$(grep -c '30 days' "$dir/node1.log")" = "${pair#*=}" ]
        : >"$dir/node1.log"
        for node in node1 node2; do kill_node $node; done
    done
}
