#!/usr/bin/env bats
# A real nginx, configured by register and render, serves through a rolling restart of its
# backends, by hand and by exec --rollout. `make nginx` runs it. The backends are nginx, too, and all
# listen on the loopback.

load bats/common
load bats/agents

mode=raft

# The configuration of the instance $1, around the rest of its http block on stdin.
configuration() {
    cat <<EOF
daemon off;
pid $dir/$1.pid;
error_log $dir/$1.errors;
events {}
http {
    access_log off;
$(for kind in client_body proxy fastcgi uwsgi scgi; do echo "${kind}_temp_path $dir/$1.$kind;"; done)
$(cat)
}
EOF
}

start_backend() {
    local address=$net.$1:8080
    configuration "web$1" >"web$1.conf" <<<"server { listen $address; return 200 'web$1 $2\n'; }"
    background "$bin/distdbctl" register web "$address" --instance "web$1" --drain "${DRAIN:-2s}" \
        --check "curl -fs http://$address/" --check-every 200ms --failures 3 -- \
        nginx -e stderr -c "$dir/web$1.conf"
    backends[$1]=$helper
}

# The load balancer, whose backends render reads at this node.
start_front() {
    # nginx may not hide a dead backend by trying the next.
    configuration front >front.j2 <<EOF
upstream web {
    {% for name, address in keys("services/web/").items() %}
    server {{ address }} max_fails=0; # {{ name }}
    {% else %}
    server 127.0.0.1:1 down;
    {% endfor %}
}
server {
    listen $net.9:8080;
    location / { proxy_pass http://web; proxy_next_upstream off; }
}
EOF
    local check='nginx -e stderr -qt -c "$DISTDB_FILE"'
    ctl render --jinja front.j2 front.conf --once --check "$check"
    background nginx -e stderr -c "$dir/front.conf"
    eventually test -s front.pid
    background "$bin/distdbctl" --node "$1" render --jinja front.j2 front.conf --check "$check" \
        --reload 'nginx -e stderr -s reload -c "$DISTDB_FILE"' 2>render.log
}

# Each request has a connection of its own, and gives a line: the answer, or curl's error.
request() {
    until [ -e enough ]; do
        curl -fsS -m 20 "$@" -H 'Connection: close' "http://$net.9:8080/[1-20]" >>answers 2>&1 || true
    done
}

@test "nginx answers every request while its backends restart one by one" {
    export no_proxy='*'
    net=127.$((RANDOM % 250 + 1)).$((RANDOM % 250))
    start_cluster 3
    export DISTDB_NODE=node1
    start_front node2
    for i in 1 2 3; do
        start_backend $i old
    done
    eventually curl -fs "http://$net.9:8080/"
    background request
    client=$helper

    for i in 1 2 3; do
        eventually grep -qx "web$i old" answers
    done
    for i in 1 2 3; do
        kill "${backends[i]}"
        wait "${backends[i]}"
        start_backend $i new
        eventually grep -qx "web$i new" answers
    done
    # nginx's own check keeps a bad entry from it.
    ctl put services/web/broken 'no address'
    eventually grep -q 'check failed' render.log
    refute grep -q broken front.conf

    touch enough
    wait "$client"
    echo "# $(wc -l <answers) requests, $(grep -cv '^web[123] ' answers) failed" >&3
    refute grep -v '^web[123] ' answers
}

# start_service N: nginx under exec --rollout and register, through the agent webN. With V=bad, it
# answers every request with an error.
start_service() {
    local address=$net.$1:8080
    local check="curl -fs http://$address/"
    configuration "web$1" >"web$1.in" <<<"server { listen $address; return @STATUS 'web$1 @V\n'; }"
    background "$bin/distdbctl" --node "web$1" exec config/web/ --restart --or-stale \
        --rollout web --check "$check" --check-timeout $((3 * slowness))s --kill-after 1m -- \
        "$bin/distdbctl" --node "web$1" register web "$address" --start-anyway \
        --check "$check" --check-every 500ms --failures 3 --drain $((2 * slowness))s -- \
        sh service "web$1" 2>>"web$1.said"
    backends[$1]=$helper
}

# Five services, their load balancer, and its client. Agents let all outlast a member.
start_fleet() {
    export no_proxy='*' DISTDB_NODE=front
    net=127.$((RANDOM % 250 + 1)).$((RANDOM % 250))
    start_cluster 3
    ctl --node node1 access allow role:web read config/web/
    ctl --node node1 access allow role:web read,write services/web/
    ctl --node node1 access allow role:web read,write,lock rollout/web/
    ctl --node node1 access allow role:front read,write
    start_agent front --join "$(invite node1 --agent front)"
    ctl put config/web/V 1
    cat >service <<'END'
echo "$1 $V" >>runs
[ "$V" = bad ] && status=500 || status=200
sed "s/@STATUS/$status/; s/@V/$V/" "$1.in" >"$1.conf"
exec nginx -e stderr -c "$PWD/$1.conf"
END
    start_front front
    for i in {1..5}; do
        start_agent "web$i" --join "$(invite node1 --agent web)"
        start_service "$i"
    done
    eventually curl -fs "http://$net.9:8080/"
    background request --rate 50/s
    client=$helper
    all_serve 1
}

# several_serve COUNT VALUE
several_serve() {
    (($(grep -sx "web. $2" answers | sort -u | wc -l) >= $1))
}

# They take their turns in any order, and each turn gets its own time.
all_serve() {
    for i in {1..5}; do
        eventually several_serve "$i" "$1"
    done
}

all_halt() {
    for i in {1..5}; do
        eventually grep -q "is halted.*$1" "web$i.said"
    done
}

no_request_has_failed() {
    touch enough
    wait "$client"
    echo "# $(wc -l <answers) requests, $(grep -cv '^web[1-5] [0-9]$' answers) failed" >&3
    refute grep -v '^web[1-5] [0-9]$' answers
}

@test "a good change, a bad one and its revert fail no request, although the leader is killed" {
    start_fleet
    good=$(ctl put config/web/V 2 -v)
    eventually grep -q ' 2$' answers
    kill_node "$(leader node1)"
    all_serve 2

    ctl put config/web/V bad
    all_halt 'the check failed'
    ctl revert --prefix config/web/ "$good"
    eventually lacks front rollout/web/failed
    ctl put config/web/V 3
    all_serve 3
    [[ $(grep -c bad runs) == 1 && $(wc -l <runs) == 17 ]]
    no_request_has_failed
}

@test "no request fails if the process whose turn it is gets killed" {
    start_fleet
    good=$(ctl put config/web/V 1 -v)
    ctl put config/web/V bad
    eventually grep -q bad runs
    victim=$(sed -n 's/web\(.\) bad/\1/p' runs)
    kill -KILL "${backends[victim]}"
    # As systemd would, once the unit's processes are gone.
    eventually refute curl -s "http://$net.$victim:8080/"
    start_service "$victim"
    all_halt 'died or lost contact'
    ctl revert --prefix config/web/ "$good"
    eventually lacks front rollout/web/failed

    ctl put config/web/V 2
    eventually grep -q ' 2$' answers
    victim=$(sed -n 's/web\(.\) 2/\1/p' runs | tail -n 1)
    kill -KILL "${backends[victim]}"
    eventually refute curl -s "http://$net.$victim:8080/"
    start_service "$victim"
    ctl put config/web/V 3
    all_serve 3
    [ "$(grep -c bad runs)" = 1 ]
    no_request_has_failed
}
