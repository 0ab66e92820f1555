#!/usr/bin/env bats
# The node says what it has left out of an answer, so that no command has to ask.

load common
load agents
load traffic

mode=raft

prepare() {
    start_single
    export DISTDB_NODE=node1
    ctl put app/db/password secret
    ctl put app/web/port 80
}

# start_web PREFIX...: starts the agent web1, whose role may read and write these prefixes.
start_web() {
    for prefix; do ctl access allow role:web read,write "$prefix"; done
    start_agent web1 --join "$(invite node1 --agent web)"
}

# sends_at_most COUNT ARGUMENT...
sends_at_most() {
    reset_traffic
    ctl --socket relay.sock "${@:2}" >/dev/null
    cut -c-100 sent
    [ "$(wc -l <sent)" -le "$1" ]
}

@test "export and delete of a folder take at most two requests for a page" {
    start_web app/
    for node in node1 web1; do
        mkdir "via-$node"
        cd "via-$node"
        ctl put app/web/port 80
        start_relay $node
        sends_at_most 1 list app/
        sends_at_most 2 export app/
        sends_at_most 2 export app/ --format env
        sends_at_most 2 exec app/ -- true
        sends_at_most 2 delete --prefix app/
    done
}

@test "commands that need a whole prefix refuse a part, and name the missing rule" {
    start_web app/web/
    echo 'web: {port: 81}' >app.yaml
    for command in 'export app/' 'export app/ --format env' 'exec app/ -- true' \
        'revert --prefix app/ 2' 'apply app.yaml --prefix app/ --prune'; do
        read -ra words <<<"$command"
        expect 77 ctl --node web1 "${words[@]}"
        [[ -z $output && $stderr == *'whole prefix "app/"'*'access allow role:web/'*' read'*' app/' ]]
    done
    [ "$(ctl get app/web/port)" = 80 ]
}

@test "commands that show a part go on, and call shows what is left out" {
    start_web app/web/
    expect 0 ctl --node web1 list app/ --keys
    [[ $output == app/web/port && -z $stderr ]]
    expect 0 ctl --node web1 watch app/ --from 1 --count 1
    [[ $output == $'put\tapp/web/port\t80' && -z $stderr ]]
    expect 0 ctl --node web1 history --prefix app/
    [[ $stderr == *'only a part of the prefix "app/"'* ]]
    expect 0 ctl --node web1 call list '{"prefix":"app/"}'
    [[ $(jq -c .header.omitted <<<"$output") = '{"forbidden":true,"who":"role:web/'*'"}' ]]
}

@test "render notices without a write that a part of its second prefix is forbidden" {
    ctl put all/k v
    start_web all/ app/ app/web/
    start_relay web1
    echo '{{#each all/}}{{value}}{{/each}} {{#each app/}}{{value}}{{/each}}' >template
    background ctl --socket relay.sock render template - >file
    eventually grep -q secret80 file
    [ "$(requests watch | wc -l)" = 2 ]
    ctl access remove role:web read app/
    wait "$helper" || code=$?
    [ "$code" = 77 ]
}

@test "a failure names its reason, also if a follower has forwarded the request" {
    start_node node2 --join "$(invite node1)"
    wait_for node2 synced
    for node in node1 node2; do
        # The client would also derive the reason from the message, so read the node's own line.
        line=$(socat -t 30 - "UNIX:$(socket $node)" <<<'{"op":"member_promote","member":"node1"}')
        [ "$(jq -r .error.reason <<<"$line")" = already_voter ]
    done
}
