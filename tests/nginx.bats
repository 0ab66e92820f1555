#!/usr/bin/env bats
# A real nginx, configured by register and render, serves through a rolling restart of its three
# backends. `make nginx` runs it. The backends are nginx, too, and all listen on the loopback.

load bats/common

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

# Each request has a connection of its own, and gives a line: the answer, or curl's error.
request() {
    until [ -e enough ]; do
        curl -fsS -m 20 -H 'Connection: close' "http://$net.9:8080/[1-20]" >>answers 2>&1 || true
    done
}

@test "nginx answers every request while its backends restart one by one" {
    export no_proxy='*'
    net=127.$((RANDOM % 250 + 1)).$((RANDOM % 250))
    start_cluster 3
    export DISTDB_NODE=node1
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
    check='nginx -e stderr -qt -c "$DISTDB_FILE"'
    ctl render --jinja front.j2 front.conf --once --check "$check"
    background nginx -e stderr -c "$dir/front.conf"
    eventually test -s front.pid
    background "$bin/distdbctl" --node node2 render --jinja front.j2 front.conf --check "$check" \
        --reload 'nginx -e stderr -s reload -c "$DISTDB_FILE"' 2>render.log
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
