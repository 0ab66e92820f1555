#!/usr/bin/env bats
# etcd's users and roles. `make etcd-clients` and `make compare-etcd` compare them with etcd's own.

load common
load agents
load etcd

# as USER COMMAND...: with the token of that user's last login.
as() {
    # shellcheck disable=SC2034  # `fetch` passes it to curl.
    local tls=(--header "Authorization: $(<"$1.token")")
    "${@:2}"
}

# log_in USER [PASSWORD]
log_in() {
    post auth/authenticate "{\"name\":\"$1\",\"password\":\"${2:-$1-password}\"}" | jq -er .token >"$1.token"
}

works() {
    answers_with '{* 200' post "$1" "$2" -w ' %{http_code}'
}

denied() {
    answers_with '*etcdserver: permission denied* 403' post "$1" "$2" -w ' %{http_code}'
}

is_invalid() {
    as "$1" fails kv/range "{$(keys a/)}" 401 16 'etcdserver: invalid auth token'
}

# keys KEY [END]
keys() {
    echo "\"key\":\"$(b64 "$1")\",\"range_end\":\"$(b64 "${2:-}")\""
}

# grant ROLE TYPE KEY [END]
grant() {
    works auth/role/grant "{\"name\":\"$1\",\"perm\":{\"permType\":\"$2\",$(keys "${@:3}")}}"
}

# Ann may use the keys below a/, and Bob those below b/.
enable_auth() {
    local name
    for name in root ann bob; do
        works auth/user/add "{\"name\":\"$name\",\"password\":\"$name-password\"}"
        works auth/role/add "{\"name\":\"$name\"}"
        works auth/user/grant "{\"user\":\"$name\",\"role\":\"$name\"}"
    done
    grant ann READWRITE a/ a0
    grant bob READWRITE b/ b0
    works auth/enable '{}'
    for name in root ann bob; do log_in $name; done
}

start_with_users() {
    start_single
    start_gateway "$@"
    enable_auth
}

# Starts a gateway of another node. The earlier one goes on.
switch_to() {
    pids[gateway$port]=${pids[gateway]}
    mv gateway.log "gateway$port.log"
    start_gateway --node "$1"
}

@test "every method refuses a client without a login, with a false token, or with too few permissions" {
    start_with_users
    as bob works lease/grant '{"ID":7,"TTL":600}'
    as bob works kv/put "{$(keys b/k),\"lease\":7}"
    # It fits all methods. The name is b/k in base64.
    body="{$(keys b/k),\"ID\":7,\"keys\":true,\"lease\":7,\"name\":\"Yi9r\",\"role\":\"bob\",
        \"action\":\"DEACTIVATE\",\"compare\":[{$(keys b/k)}],\"leader\":{$(keys b/k)}}"
    : >nobody.token
    tr a-y b-z <root.token >forger.token
    before=$(ctl history b/k && as root post auth/status '{}')
    mapfile -t paths < <(grep -oP '^    "/\S+" \["\K[^"]+' "$root/distdbd/gateway/src/server/methods.rs")
    [ ${#paths[@]} -ge 40 ]
    for path in "${paths[@]}"; do
        for case in 'nobody user name is empty' 'forger invalid auth token' 'ann permission denied'; do
            echo "$path: $case"
            read -r who error <<<"$case"
            case $who:$path in
                *:auth/authenticate) ;;
                ann:lease/grant | ann:cluster/member/list | ann:maintenance/status) as ann works "$path" '{}' ;;
                nobody:auth/status | ann:auth/status) as "$who" answers_with '*"enabled":true*' post "$path" '{}' ;;
                *:watch)
                    as "$who" follow "$who.events" watch "{\"create_request\":$body}"
                    eventually grep -q "\"canceled\":true.*etcdserver: $error" "$who.events"
                    ;;
                *) as "$who" answers_with "*etcdserver: $error* [45]0?" post "$path" "$body" -w ' %{http_code}' ;;
            esac
        done
    done
    [ "$(ctl history b/k && as root post auth/status '{}')" = "$before" ]
    for path in health readyz version metrics; do fetch $path --fail >/dev/null; done
}

@test "a range needs permissions for all of it, from all roles together, in both branches" {
    start_with_users
    as ann denied kv/range "{$(keys a/ b0)}"
    as root works auth/user/grant '{"user":"ann","role":"bob"}'
    as ann denied kv/range "{$(keys a/ b0),\"serializable\":true}"
    as root grant bob READ a0 b/
    as ann works kv/range "{$(keys a/ b0)}"
    as ann denied kv/deleterange "{$(keys a/ b0)}"
    as ann denied kv/range "{$(keys a/ '\0')}"
    as root grant ann WRITE w
    as ann works kv/put "{$(keys w)}"
    as ann denied kv/put "{$(keys w),\"prev_kv\":true}"
    as ann denied kv/put "{$(keys w1)}"
    as ann denied kv/txn "{\"success\":[{\"request_put\":{$(keys a/k)}}],
        \"failure\":[{\"request_txn\":{\"success\":[{\"request_range\":{$(keys w)}}]}}]}"
    lacks node1 a/k
    for key in a/{1..4}; do head -c 1000000 /dev/zero | ctl put "$key" -; done
    [ "$(as ann post kv/range "{$(keys a/ a0)}" | jq '.kvs | length')" = 4 ]
}

@test "a lease stands for its keys, and neither logins nor renewals are logged" {
    start_with_users
    as ann works lease/grant '{"ID":7,"TTL":600}'
    as ann works kv/put "{$(keys a/k),\"lease\":7}"
    before=$(ctl status -o json | jq -e .commit_index)
    log_in ann
    as ann answers_with '*"TTL":"600"*' post lease/keepalive '{"ID":7}'
    [ "$(ctl status -o json | jq .commit_index)" = "$before" ]
    as bob denied kv/put "{$(keys b/k),\"lease\":7}"
    as bob works lease/timetolive '{"ID":7}'
    as root works kv/put "{$(keys b/k),\"lease\":7}"
    for who in ann bob; do as $who denied lease/keepalive '{"ID":7}'; done
    as ann works lease/grant '{"ID":8,"TTL":600}'
    echo '{"op":"lock","name":"job","lease":"8"}' | say node1 | is_ok
    as ann denied lease/revoke '{"ID":8}'
}

@test "users gain nothing from each other's batches, and history names each" {
    start_with_users
    for path in put range; do
        fds=()
        kill -STOP "${pids[gateway]}"
        for request in root:r ann:a/1 ann:b/1 bob:b/2 bob:b/3 ann:a/2; do
            body="{$(keys "${request#*:}")}"
            printf 'POST /v3/kv/%s HTTP/1.0\r\nAuthorization: Bearer %s\r\nContent-Length: %d\r\n\r\n%s' \
                $path "$(<"${request%:*}.token")" ${#body} "$body" >request
            exec {fd}<>"/dev/tcp/127.0.0.1/$port"
            cat request >&"$fd"
            fds+=("$fd")
        done
        kill -CONT "${pids[gateway]}"
        codes=$(for fd in "${fds[@]}"; do head -n 1 <&"$fd" | cut -d ' ' -f 2; done | xargs)
        [ "$codes" = '200 200 403 200 200 200' ]
    done
    lacks node1 b/1
    answers_with '*etcd:ann*' ctl history a/2 -o json
    answers_with '*etcd:bob*' ctl history b/3 -o json
}

@test "creates that arrive together are answered in order, and a refused one takes no id" {
    start_with_users
    create() { printf '{"create_request":{%s}}\n' "$(keys "$1")${2:+,\"watch_id\":$2}"; }
    {
        create a/0 && create b/denied && create a/1
        create b/denied 500 && create a/500 500 && create a/twice 500
        for n in {2..99}; do create "a/$n"; done
        echo '{"cancel_request":{"watch_id":99}}'
        create a/100
    } >creates
    as ann follow events watch @creates
    eventually grep -q '"watch_id":"100"' events
    [ "$(jq -r '.result.watch_id // 0' events | xargs)" = "0 -1 1 -1 500 -1 $(echo {2..99}) 99 100" ]
    printf 'put a/%s v\n' 0 1 500 twice 64 99 100 | ctl batch
    eventually grep -q "$(b64 a/100)" events
    changes=$(jq -r '.result | select(.events) | "\(.watch_id // 0):\(.events[].kv.key | @base64d)"' events)
    [ "$(xargs <<<"$changes")" = '0:a/0 1:a/1 500:a/500 64:a/64 100:a/100' ]
}

@test "a token works on every member, and ends with its password, its user, or authentication" {
    start_cluster 3
    start_gateway
    first=$url
    switch_to node2
    url=$first enable_auth
    fails kv/put "{$(keys a/k)}" 400 3 'etcdserver: user name is empty'
    for who in root ann bob; do as $who works maintenance/status '{}'; done
    as ann follow events watch "{\"create_request\":{$(keys a/k)}}"
    eventually grep -q created events
    url=$first as root works auth/user/changepw '{"name":"ann","password":"new"}'
    is_invalid ann
    ctl put a/k v
    eventually grep -q '"events"' events
    refute log_in ann
    log_in ann new
    url=$first as root works auth/user/delete '{"name":"bob"}'
    url=$first as root works auth/user/add '{"name":"bob","password":"bob-password"}'
    is_invalid bob
    url=$first as root works auth/disable '{}'
    as bob works kv/put "{$(keys a/k)}"
    url=$first works auth/enable '{}'
    is_invalid root
    is_invalid ann
}

@test "a token ends when it is idle, but not while it is used" {
    start_with_users --auth-token-ttl $((10 * slowness))s
    for who in bob ann; do log_in $who && as $who works maintenance/status '{}'; done
    end=$(($(now_ms) + 10000 * slowness + 100))
    is_over() {
        as ann works kv/range "{$(keys a/k)}" && (($(now_ms) > end))
    }
    eventually is_over
    is_invalid bob
}

@test "guessing is slowed down, locks nobody out, and no secret is logged" {
    start_with_users
    mapfile -t guesses < <(printf '{"name":"root","password":"guess%d"}\n' {1..60})
    began=$SECONDS
    together auth/authenticate "${guesses[@]}" | jq -r .message >errors
    grep -q 'authentication failed' errors
    # On a busy machine, bcrypt alone is slower than the limit, and no guess is turned away.
    [ "$(grep -c 'too many requests' errors)" -ge $((60 - 12 - 2 * (SECONDS - began + 1))) ]
    log_in root
    grep -q 'a login has failed.*root' gateway.log
    grep -q 'add_user.*ann' node1.log
    refute grep -E 'guess[0-9]|-password|[$]2b|"secret":"[^"]' node1.log gateway.log
}

# try USER PASSWORD COUNT: logs in so often at once, and prints the outcomes. A % is the number.
try() {
    local n bodies=()
    for ((n = 0; n < $3; n++)); do bodies+=("{\"name\":\"$1\",\"password\":\"${2//%/$n}\"}"); done
    together auth/authenticate "${bodies[@]}" | jq -r '.message // "accepted"'
}

@test "distinct guesses are limited while the right password is cached, and the daemon judges that" {
    start_with_users
    log_in root
    began=$SECONDS
    try root guess% 80 >errors
    # Ten at once, two that wait, and then two a second.
    [ "$(grep -c 'authentication failed' errors)" -le $((12 + 2 * (SECONDS - began + 1))) ]
    [ "$(grep -c 'authentication failed' errors)" -ge 10 ]
    [ "$(grep -c 'authentication failed\|too many requests' errors)" = 80 ]
    log_in bob
    as root works auth/user/delete '{"name":"bob"}'
    refute log_in bob
}

@test "a crowd with one password gets in, and a refused password is no new guess" {
    start_with_users
    [ "$(try ann ann-password 200 | uniq -c | xargs)" = '200 accepted' ]
    as root works auth/user/changepw '{"name":"ann","password":"new"}'
    [ "$(try ann ann-password 60 | grep -c 'authentication failed')" = 60 ]
    # Only the first ones were hashed, side by side.
    [ "$(grep -c 'a login has failed' gateway.log)" -le 8 ]
    [ "$(try ann new 20 | uniq -c | xargs)" = '20 accepted' ]
    grep -q 'repeats a refused password.*ann' gateway.log
    as root works auth/user/changepw '{"name":"ann","password":"ann-password"}'
    log_in ann
}

@test "the audit log says that a prefix delete was refused, but not without limit" {
    start_with_users
    as ann works kv/deleterange "{$(keys a/ a0)}"
    refute grep 'change refused' node1.log
    as ann denied kv/deleterange "{$(keys b/ b0)}"
    eventually grep -q 'change refused.*etcd_user="ann".*error="denied".*b/' node1.log
    began=$SECONDS
    mapfile -t more < <(yes "$url/v3/kv/deleterange" | head -n 150)
    as ann post kv/deleterange "{$(keys b/ b0)}" "${more[@]}" >/dev/null
    eventually answers_with 152 grep -c 'change requested.*b/' node1.log
    [ "$(grep -c 'change refused' node1.log)" -le $((60 * (2 + (SECONDS - began) / 60))) ]
}

@test "guessing through a socket is limited, except for the member's gateway" {
    start_with_users
    ctl access allow role:web read a/
    start_agent web1 --join "$(invite node1 --agent web)"
    printf '{"op":"etcd_auth","ask":{"login":{"user":"root","hash":"%d"}}}\n' {1..200} >guesses
    say web1 <guesses >answers
    [ "$(grep -c 'authentication failed' answers)" -ge 20 ]
    [ "$(grep -c 'too many logins' answers)" -ge 100 ]
    start_agent idle1 --join "$(invite node1 --agent idle)"
    [ "$(say idle1 <guesses | grep -c '"denied"')" = 200 ]
    [ "$(say node1 <guesses | grep -c 'authentication failed')" = 200 ]
    log_in root
    switch_to web1
    eventually log_in root
    eventually grep -q 'the daemon is an agent' gateway.log
    refute grep "URL yet" gateway.log
}

@test "migrate asks for the password on a terminal" {
    start_with_users
    { eventually grep -qs Password: screen >&2 && echo root-password; } |
        script -qefc "${gateway[*]} migrate --from $url --user root copy" screen
    grep -q 'copied 3 users' screen
    refute grep root-password screen
}

@test "users survive a restart, a snapshot for a new member, and both kinds of backups" {
    start_with_users
    ctl backup full
    background "$bin/distdbctl" backup --follow chain
    eventually ctl backup verify chain
    as root works auth/user/delete '{"name":"bob"}'
    as root grant ann READ b/ b0
    ctl put last write
    eventually answers_with '*last*' ctl backup export chain
    restart_cluster 1
    eventually as ann works kv/range "{$(keys b/k)}"
    start_node old --restore full
    start_node joined --join "$(invite old)"
    switch_to joined
    log_in bob
    as ann denied kv/range "{$(keys b/k)}"
    start_node new --restore chain
    switch_to new
    refute log_in bob
    as ann works kv/range "{$(keys b/k)}"
}

@test "migrate keeps the protection, and passwd sets the passwords that it can't read" {
    start_with_users
    as root grant bob READ '\0' '\0'
    expect 77 "${gateway[@]}" migrate --from "$url" copy
    expect 0 "${gateway[@]}" migrate --from "$url" --user bob:bob-password part
    [[ $stderr == *'are not copied'*'stays enabled'* ]]
    (umask 022 && "${gateway[@]}" migrate --from "$url" --user root:root-password - >piped)
    [ "$(stat -c %a piped)" = 600 ]
    expect 0 "${gateway[@]}" migrate --from "$url" --user root:root-password copy
    [[ $stderr == *'3 users and 3 roles'*'"ann", "bob". '*'distdb-etcd passwd'* ]]
    start_node new --restore copy
    switch_to new
    log_in root
    refute log_in ann
    fails auth/authenticate '{"name":"ann"}' 400 3 'etcdserver: authentication failed*'
    expect 2 "${gateway[@]}" passwd --node new ann </dev/null
    expect 1 "${gateway[@]}" passwd --node new eve <<<new
    expect 0 "${gateway[@]}" passwd --node new ann <<<$'new\r'
    log_in ann new
    as ann works kv/put "{$(keys a/k)}"
    as ann denied kv/put "{$(keys b/k)}"
}

@test "even root has no more than the permissions of the gateway's Unix user" {
    as_packaged
    start_single --socket-mode 0666
    ctl access allow 70001 admin
    start_gateway
    enable_auth
    ctl access allow 70001 read,write a/
    ctl access remove 70001 admin
    log_in root
    as root works lease/grant '{"ID":7,"TTL":600}'
    as ann works kv/put "{$(keys a/k),\"lease\":7}"
    as root denied kv/put "{$(keys b/k)}"
    for path in auth/{disable,user/list}; do as root denied "$path" '{}'; done
    expect 77 "${gateway[@]}" passwd root <<<new
}

@test "setting a password again refuses no login that is under way" {
    start_with_users
    salt() { ctl call etcd_auth '{"ask":{"salt":"ann"}}' | jq -er .result.salt; }
    before=$(salt)
    keep_logging_in() { until [ -e enough ]; do log_in ann || return; done; }
    keep_logging_in &
    logins=$!
    for _ in 1 2 3; do
        as root works auth/user/changepw '{"name":"ann","password":"ann-password"}'
        "${gateway[@]}" passwd ann <<<ann-password
    done
    touch enough
    wait $logins
    [ "$(salt)" = "$before" ]
    as root works auth/user/changepw '{"name":"ann","password":"new"}'
    [ "$(salt)" != "$before" ]
    refute log_in ann
    log_in ann new
}

@test "a watch ends when its user is deleted or loses the permission" {
    start_with_users
    for who in ann bob; do
        as $who follow $who.events watch "{\"create_request\":{$(keys "${who:0:1}/k")}}"
        eventually grep -q created $who.events
    done
    as root works auth/user/delete '{"name":"ann"}'
    eventually grep -q '"canceled":true.*permission denied' ann.events
    ctl put b/k first
    eventually grep -q '"events"' bob.events
    as root works auth/user/revoke '{"name":"bob","role":"bob"}'
    eventually grep -q '"canceled":true' bob.events
}
