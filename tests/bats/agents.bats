#!/usr/bin/env bats
# Agents: enrolment, permissions and limits. agents_failover.bats has the faults.

load common
load agents

mode=raft

prepare() {
    start_single --fsync never --enable-faults --snapshot-every 5 --user-limit 16
    export DISTDB_NODE=node1
    token=$(invite node1 --agent web --uses 5)
    start_agent web1 --join "$token"
}

web() {
    ctl --node web1 "$@"
}

agents() {
    [ "$(ctl member agents -o json | jq -rs 'map("\(.name):\(.role)") | join(" ")')" = "$*" ]
}

is_denied() {
    run ctl --node "$1" get k
    [[ $status = 77 && $output == *'was revoked'* ]]
}

# All that an operation could change, but for the time.
everything() {
    printf '{"op":"%s"}\n' list modes access_list members invitations fault | say node1 | jq -c .result
    ctl call status | jq -c '.result | [.revision, .term, (.raft | .floor, .leases, .claims, .seats)]'
    agents web1:web
}

# Sends the manual's example of each operation, and prints those that were not denied.
not_denied() {
    local example
    while read -r example; do
        printf '%s\n' "${example/members=3/members=1}" '{"op":"cancel","target":7}' | say web1 >answer
        cat answer >>answers
        head -n 1 answer | grep -q '"code":"denied"' || scalar op <<<"$example"
    done < <(grep '^{' "$root/distdbctl/manual/generated/operations.md")
}

@test "no operation reads or changes anything outside the role, with no rule or a narrow one" {
    ctl mode set tags/ causal --resolver set
    ctl mode set presence/ causal
    ctl mode set config/hidden/ broadcast
    ctl lease grant 10m --id 1a
    ctl lease grant 10m --id 2b
    printf 'put %s classified\n' name a b config/hidden config/hidden/b presence/web1 | ctl batch
    ctl add tags/web1 classified
    ctl put config/web/port granted
    before=$(everything)
    open='progress cancel wait hello status metrics members modes live ready health explain'
    diff <(not_denied | xargs) - <<<"$open"
    refute grep granted answers
    ctl access allow role:web read config/web/
    diff <(not_denied | xargs) - <<<"list diff watch watch_range $open"
    grep -q granted answers
    refute grep -e classified -e '"key":"config/hidden' answers
    ctl access remove role:web
    diff <(everything) - <<<"$before"
    [ "$(echo data-web1/*)" = 'data-web1/LOCK data-web1/agent.json data-web1/agent.key' ]
    refute grep -r -e granted -e config/ data-web1 web1.log
}

@test "rules for roles and rules for local users are independent" {
    ctl access allow role:web read config/web/
    expect 77 ctl access check 70001 read config/web/a
    ctl access check role:web read config/web/a
    expect 77 ctl access check role:other read config/web/a
    ctl access allow "$UID" admin
    expect 77 web put config/web/a 1
    [[ $stderr == *'role:web lacks the right write'* ]]
    # Root is told of hidden keys, too.
    echo '{{#each config/}}{{value}}{{/each}}' >template
    expect 77 web render template - --once
    expect 65 ctl access allow role: read
}

@test "it writes in all modes under its own name, and only with its role's leases" {
    ctl access allow role:web read,write,lock
    ctl access allow role:db write
    start_agent db1 --join "$(invite node1 --agent db)"
    ctl mode set c/ causal
    ctl mode set b/ broadcast
    head -c 1000000 /dev/urandom >value
    for key in k c/k b/k; do
        web put $key - <value
        web get $key -o json | jq -r .value_b64 | base64 -d | cmp - value
    done
    ctl history k -o json | jq -e '.node == "web1" and .user == "role:web"'
    [ "$(web register web a -- printenv DISTDB_KEY)" = services/web/web1 ]
    for owner in node1 db1; do
        expect 77 web lease revoke "$(ctl --node $owner lease grant 1h)"
    done
    printf '\xfb\0\0\0\x1a\0\0\0\x16{"op":"get","key":"k"}\n' | say web1 >frame
    tail -c 1000001 frame | head -c -1 | cmp - value
    [ "$(ctl members -o json | wc -l)" = 1 ]
}

@test "a client that does not read holds up no other, and an agent has a user's limits" {
    ctl access allow role:web read,write
    start_agent web2 --join "$token"
    head -c 500000 /dev/zero | tr '\0' x | web put long -
    yes '{"id":1,"op":"get","key":"long"}' | head -n 20 >gets
    background socat -u OPEN:gets,ignoreeof "UNIX-CONNECT:$(socket web1)"
    fill web1 200
    [ "$(say web1 <gets | wc -l)" = 20 ]
    for _ in {1..8}; do
        background "$bin/distdbctl" --node web1 watch k
    done
    is_full() { say web1 </dev/null | grep -q overloaded; }
    eventually is_full
    ctl --node web2 put k v
    kill "${helpers[@]}"
    web get k
}

@test "a revocation ends open connections, and outlasts restarts with the old token" {
    ctl access allow role:web read
    ctl put k v
    start_agent web2 --join "$token"
    background "$bin/distdbctl" --node web1 watch k --initial >seen
    eventually test -s seen
    expect 0 ctl member revoke web1
    [[ $stderr == *'member withdraw'* ]]
    wait "$helper" || code=$?
    [ "$code" = 77 ]
    expect 1 ctl member revoke web1
    ctl member revoke web1 --if-exists -o json | jq -e '.changed == false'
    fill node1 20
    eventually compgen -G 'data-node1/snap*'
    restart_cluster 1
    agents web2:web
    ctl --node web2 get k
    kill_node web1
    spawn_agent web1 --join "$token"
    eventually is_denied web1
    expect 7 web explain
    [[ $output == *'was revoked'* ]]
    kill_node web1
    start_agent web1 --join "$(invite node1 --agent db)"
    agents web1:db web2:web
}

@test "a token that an enrolled agent has ignored does not undo its revocation" {
    kill_node web1
    start_agent web1 --join "$(invite node1 --agent web)"
    ctl member revoke web1
    eventually is_denied web1
}

@test "an agent expires only while it is away, and not by the wall clock" {
    start_agent stays --join "$token" --forget-after $((3 * slowness))s
    start_agent leaves --join "$token" --forget-after $((3 * slowness))s
    kill_node leaves
    ctl fault clock 60d
    eventually agents stays:web web1:web
    spawn_agent leaves
    eventually is_denied leaves
}

@test "tokens, names and directories of agents and members are not interchangeable" {
    says() {
        refused "${@:2}"
        [[ $stderr == *"$1"* ]] || { echo "$stderr" && false; }
    }
    says 'add --agent' --node new --data-dir member --listen 127.0.0.1:0 --join "$token"
    agent=(--agent --data-dir agent --runtime-dir other)
    says 'is for a member' "${agent[@]}" --node new --join "$(invite node1)"
    says 'a member is named' "${agent[@]}" --node node1 --join "$token"
    says '--name web1' "${agent[@]}" --node web1 --join "$(invite node1 --agent db)"
    says 'needs --join' "${agent[@]}" --node new
    says 'keep it off agents' "${agent[@]}" --node new --secret-file secret
    says --bootstrap "${agent[@]}" --node new --bootstrap
    says 'data of a member' --agent --node node1 --data-dir data-node1
    says 'belongs to the agent web1' --agent --node new --data-dir data-web1
    says 'belongs to an agent' --node web1 --data-dir data-web1 --listen 127.0.0.1:0 --bootstrap
    ctl member withdraw "$token"
    says withdrawn "${agent[@]}" --node new --join "$token"
    DISTDB_AGENT=yes "$bin/distdbd" --node web1 --data-dir data-web1 --check-config
    background "$bin/distdbd" "${agent[@]}" --node web1 --join "$(invite node1 --agent db --name web1)"
    eventually is_denied web1
    agents web1:db
    mode=broadcast start_node plain --bootstrap
    expect 65 invite plain --agent web
}

@test "without a member it says why, refuses writes for certain, and then goes on" {
    ctl access allow role:web read,write
    [[ $(web status) == *'web1 (role:web) is connected to node1'* ]]
    [[ $(web explain) == *'is connected to node1'* ]]
    port=$(address node1)
    kill_node node1
    says_why() { [[ $(web "$1") == *"$port"*'connection refused'* ]]; }
    for command in status explain health ready; do
        eventually says_why $command
        expect 7 web $command
    done
    web live
    say web1 <<<'{"op":"put","key":"refused","value":"v"}' | jq -e '.error.applied == "no"'
    background "$bin/distdbctl" --node web1 put k v
    listen=$port start_node node1
    wait "$helper"
    [ "$(ctl list)" = $'k\tv' ]
}

@test "a restored cluster has the roles' rules, and its agents need only a new token" {
    ctl access allow role:web read
    ctl put k v
    ctl backup saved
    port=$(address node1)
    kill_node node1
    listen=$port data_dir=restored start_node node1 --restore saved
    eventually grep -q 'another cluster' web1.log
    advises() { [[ $(web explain) == *'before a restore'*'restart it with a new token'* ]]; }
    eventually advises
    kill_node web1
    start_agent web1 --join "$(invite node1 --agent web)"
    holds web1 k v
}

@test "a member gets the name of an agent only after its revocation" {
    flags=(--node web1 --data-dir member --runtime-dir other --listen 127.0.0.1:0 --join "$(invite node1)")
    refused "${flags[@]}"
    [[ $stderr == *'an agent is named web1'* ]]
    ctl member revoke web1
    background "$bin/distdbd" "${flags[@]}"
    wait_for node1 members=2
}

@test "the list of invitations has a column for roles only while one is for agents" {
    invite node1 --ttl 2h
    [ "$(ctl member invitations | cut -f 3,5 | xargs)" = 'uses_left role 4 web 1 -' ]
    ctl member invitations -o json | jq -es 'map(.role) == ["web", null]'
    ctl member withdraw "$token"
    [ -z "$(ctl member invitations | cut -f 5)" ]
}

@test "its metric and its readiness probe follow the link" {
    start_agent web2 --join "$token" --metrics 0
    scrape() { curl -fs --noproxy '*' "http://$(grep -oP 'serving metrics address=\K\S+' web2.log)/$1"; }
    eventually scrape readyz
    scrape metrics | grep -x 'distdb_agent_connected 1'
    kill_node node1
    eventually refute scrape readyz
    scrape metrics | grep -x 'distdb_agent_connected 0'
    scrape livez
}
