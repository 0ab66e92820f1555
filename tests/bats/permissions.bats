#!/usr/bin/env bats
# One refusal names all the rules that a command needs, and an agent tells its users apart.

load common
load agents

mode=raft

# Long enough for any stall of the machine.
ttl=5m

prepare() {
    setpriv --reuid nobody true 2>/dev/null || skip "only root can act as other users"
    chmod a+x "$BATS_RUN_TMPDIR"
    # They may not be allowed to enter the checkout.
    mkdir bin
    ln -L "$bin/distdbctl" bin 2>/dev/null || cp "$bin/distdbctl" bin
    export PATH=$dir/bin:$PATH DISTDB_SOCKET_MODE=0666 DISTDB_NODE=node1
    install -d -m 777 open
}

# as USER NODE COMMAND...
as() {
    setpriv --reuid "$1" --regid 70000 --clear-groups distdbctl --node "$2" "${@:3}"
}

start_agents() {
    local name token
    token=$(invite "$DISTDB_NODE" --agent web --uses $#)
    for name; do start_agent "$name" --join "$token"; done
}

# one_round RULES COMMAND...: without rules, the user is refused on $first before the command has
# run anything. The hint grants RULES to $who, after which the command works there and on $second.
one_round() {
    local lines node
    echo "${*:2}"
    expect 77 as nobody "$first" "${@:2}"
    [ ! -e open/ran ]
    lines=$(grep -o 'distdbctl access allow .*' <<<"$stderr")
    diff <(paste -s -d ';' <<<"${lines//distdbctl access allow $who /}") - <<<"$1"
    eval "$lines" >/dev/null
    # This read waits until the second member has the rules too.
    [ "$who" != nobody ] || ctl --node "$second" list none/
    for node in "$first" "$first" "$second"; do as nobody "$node" "${@:2}" >/dev/null; done
    expect 77 as nobody "$first" get shop2/key
    expect 77 as nobody "$first" get queue/other/last
    ctl access remove "$who" >/dev/null
    rm -f open/ran
}

keys_take_one_round() {
    printf 'put %s 1\n' shop/key shop2/key a/x b/y c/z | ctl batch >/dev/null
    revision=$(ctl put shop/key 2 -v)
    ctl put shop/key 3
    printf '{{a/x}} {{b/y}} {{#each c/}}{{value}}{{/each}}\n' >plain
    printf '{{ key("a/x") }}{%% if node == "other" %%}{{ key("b/y") }}{{ keys("c/") }}{%% endif %%}\n' >jinja
    printf 'A=1\nB=2\n' >settings.env
    printf '{"key":"%s","value":"1"}\n' a/x b/y >export.json
    one_round 'read shop/' list shop
    one_round 'read,write n' incr n
    one_round 'read a/x;write b/y' txn 'get a/x; put b/y 1'
    one_round 'lock distdb/leases' lease grant 1h
    one_round 'read,write app/' apply settings.env app/ --prune
    one_round 'read,write new/' import settings.env --prefix new/ --on-conflict skip
    one_round 'read,write a/x b/y' import export.json --on-conflict overwrite
    one_round 'read,write shop/' revert --prefix shop/ "$revision"
    one_round 'read a/x b/y c/' render plain - --once
    one_round 'read a/x b/y c/' render --jinja jinja - --once
    VISUAL='touch open/ran' one_round 'read,write shop/key' edit shop/key
    expect 77 as nobody "$first" render plain open/file
    [[ $stderr == *' read a/x b/y c/' ]]
}

jobs_take_one_round() {
    local run=(-- touch open/ran)
    ctl put app/V 1
    one_round 'lock job' lock job --ttl $ttl "${run[@]}"
    one_round 'lock primary' elect primary me --ttl $ttl "${run[@]}"
    one_round 'read,write,lock once/daily' once daily --per 1ms --ttl $ttl "${run[@]}"
    one_round 'read,write services/web/' register web a --ttl $ttl "${run[@]}"
    one_round 'read,write services/web/' register web a --check true --ttl $ttl "${run[@]}"
    one_round 'read,write queue/q/' queue push q item
    one_round 'read,write queue/q/' queue push q item --once first
    one_round 'read queue/q/' queue list q
    one_round 'read,write queue/q.failed/ queue/q/' queue take q --ttl $ttl "${run[@]}"
    one_round 'read app/' exec app "${run[@]}"
    one_round 'read app/;read,write,lock rollout/web/' exec app/ --restart --rollout web "${run[@]}"
}

@test "on members, one refusal names all the rules that a command needs" {
    start_cluster 2 --fsync never
    first=node1 second=node2 who=nobody
    keys_take_one_round
    jobs_take_one_round
}

@test "on agents, one refusal names all the rules that a command needs" {
    start_single --fsync never
    start_agents web1 web2
    first=web1 second=web2 who=role:web/nobody
    keys_take_one_round
    jobs_take_one_round
}

@test "rules that suffice on this machine are accepted, however narrow they are" {
    start_single
    ctl access allow nobody read,write services/web/node1 queue/q/last queue/q/items/ a/x
    as nobody node1 register web a --ttl $ttl -- true
    as nobody node1 queue push q item
    echo '{{ key("a/x", 1) }}{% if node == "other" %}{{ key("secret") }}{% endif %}' >template
    as nobody node1 render --jinja template - --once
}

@test "access allow checks all its prefixes first, and warns of an unknown user" {
    start_single
    expect 2 ctl access allow nobody read a/ 'app/*'
    expect 2 ctl access allow nobody read a/ ''
    expect 1 ctl access remove nobody
    expect 0 ctl access allow nobody read b/
    [ -z "$stderr" ]
    ctl access allow nobody read a/ b/ -o json | jq -se 'all(.changed)'
    ctl access allow nobody read a/ b/ -o json | jq -se 'all(.changed | not)'
    expect 0 ctl access allow nobodyy read a/
    [[ $stderr == *'no user nobodyy'* ]]
    for who in role:web/ role:web/@ops role:web/a/b role:/a; do expect 65 ctl access allow $who read; done
}

has_only_its_own_rule() {
    [ "$(as nobody web1 get secrets/shop/key)" = classified ]
    as 70001 web1 get secrets/db/key
    as 70001 web1 get public
    expect 77 as 70001 web1 get secrets/shop/key
    expect 77 as nobody web1 get secrets/db/key
    [ "$(as 70001 web1 list secrets/ --keys)" = secrets/db/key ]
    [ "$(ctl --node web1 list secrets/ --count)" = 2 ]
    expect 77 ctl --node web1 get other-role
}

@test "a user on an agent gets nothing of another's rule, also after a move and through --host" {
    start_cluster 3 --fsync never
    printf 'put %s classified\n' secrets/{shop,db}/key public other-role | ctl batch
    ctl access allow role:web read public
    ctl access allow role:web/nobody read secrets/shop/
    ctl access allow role:web/70001 read secrets/db/
    ctl access allow role:web2/nobody read other-role
    start_agents web1
    has_only_its_own_rule
    ctl access check role:web/nobody read public
    expect 77 ctl access check role:web/other read secrets/shop/key
    printf '%s\n' '#!/bin/sh' 'exec setpriv --reuid "$3" sh -c "$4"' >bin/ssh
    chmod +x bin/ssh
    ctl --host nobody --node web1 get secrets/shop/key
    expect 77 ctl --host 70001 --node web1 get secrets/shop/key
    kill_node "$(member_of web1)"
    eventually as nobody web1 get public
    has_only_its_own_rule
}

@test "a user with a rule of its own owns its leases on an agent, and history names it" {
    start_single
    ctl access allow role:web read,write
    start_agents web1
    shared=$(as nobody web1 lease grant 1h)
    ctl access allow role:web/nobody lock job
    own=$(as nobody web1 lease grant 1h)
    for verb in show renew revoke; do expect 77 as 70001 web1 lease $verb "$own"; done
    expect 77 as 70001 web1 put k v --lease "$own"
    [ "$(as 70001 web1 lease list -o json | jq -r .lease)" = "$shared" ]
    as nobody web1 put k v --lease "$shared"
    [ "$(ctl history k | cut -f 4)" = role:web/nobody@web1 ]
    ctl history --prefix k -o json | jq -e '.user == "role:web" and .agent_user == "nobody"'
    as 70001 web1 lease revoke "$shared"
    ctl --node web1 lease revoke "$own"
}

@test "a user who may read all keys may look, but not administer, and a role may not" {
    start_single
    ctl access allow nobody read
    ctl access allow role:web read
    start_agents web1
    lease=$(ctl lease grant 1h)
    for command in 'top -d 100ms' trace 'member agents' 'access list' 'lease list --all'; do
        read -ra words <<<"$command"
        as nobody node1 "${words[@]}"
        expect 77 as nobody web1 "${words[@]}"
    done
    expect 0 as nobody node1 lease list -o json
    [ -z "$output" ]
    [ "$(as nobody node1 lease list --all -o json | jq -r .lease)" = "$lease" ]
    expect 77 as nobody node1 lease revoke "$lease"
    expect 77 as nobody node1 call inspect
    expect 77 as nobody node1 member invitations
}

@test "before version 7, an agent's users are its role, and the raise keeps DNS working" {
    tar --extract --gzip --no-same-owner --file "$root/tests/compat/releases/8f3de1c0/data.tar.gz" ./data-restored
    export DISTDB_NODE=restored
    start_node restored --moved
    wait_for restored leader
    for observer in old-observer new-observer; do ctl member remove $observer --force; done
    for who in distdb-dns role:web; do ctl access remove $who --if-exists; done
    ctl access allow @distdb admin
    start_agents fresh
    first=fresh second=fresh who=role:web
    one_round 'read,write queue/new/' queue push new item
    one_round 'read,write queue/new.failed/ queue/new/' queue take new --ttl $ttl -- touch open/ran
    refute ctl access allow role:web/nobody read
    ctl access allow role:web read watched
    ctl put watched before
    background setpriv --reuid nobody distdbctl --node fresh watch watched --initial >seen
    eventually grep -q before seen
    ctl backup saved
    ctl upgrade finalize
    ctl access allow role:web/nobody read
    # A watch from before the raise gets its user's rule too.
    ctl access remove role:web
    ctl put watched after
    eventually grep -q after seen
    start_node copy --restore saved
    wait_for copy leader
    for DISTDB_NODE in restored copy; do
        ctl access remove @distdb admin
        ctl access check distdb-dns read services/
    done
}
