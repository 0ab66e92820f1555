# Starts a gateway, and lists what only a running one shows of its interface.
# It needs common.bash, and a test's directory. The list of routes also needs latest.bash.
# shellcheck shell=bash disable=SC2154

# Starts the gateway in $bin beside a node, and sets $url.
start_gateway() {
    local log=$dir/gateway-${#helpers[@]}.log
    background "$bin/distdb-etcd" --node "$1" --listen 127.0.0.1:0 --insecure >"$log" 2>&1
    eventually grep -q 'serving etcd clients' "$log"
    url=http://$(grep -m 1 -oP 'listen=\K127.0.0.1:[0-9]+' "$log")
}

fetch() {
    curl --silent --noproxy '*' --max-time "$WAIT_SECONDS_MAX" "$url$1" "${@:2}"
}

gateway_variables() {
    { "$bin/distdb-etcd" --help && "$bin/distdb-etcd" migrate --help && "$bin/distdb-etcd" passwd --help; } |
        variables_in_help distdb-etcd
}

# Reads the help of the named program from stdin.
variables_in_help() {
    tr -s ' \n' ' ' | grep -oP '\[env: \K[A-Z_]+' | sed "s/^/variable $1 /"
}

gateway_routes() {
    local kind path
    refute is_served get /rain
    refute is_served json /v3/kv/rain
    refute is_served grpc /etcdserverpb.KV/Rain
    routes_to_try | sort -u | while read -r kind path; do
        if is_served "$kind" "$path"; then echo "route $kind $path"; fi
    done
}

# Those that were released, and all strings in the sources of a new release that could be one.
routes_to_try() {
    sed -n 's/^route //p' "$recording/interface.txt"
    [ -z "${RELEASE_TREE:-}" ] ||
        grep -rhoP '"\K[\w/.-]+(?=")' "$RELEASE_TREE/distdbd/gateway/src/server" |
        sed -nE 's|^/[a-z]+$|get &|p; t; s|^/.*\..*/.+|grpc &|p; t; s|^[a-z].*|json /v3/&\njson /v3beta/&|p'
}

# The message of a call is malformed, so it changes nothing and ends at once. A method that exists
# says so with code 3 in JSON and 13 in gRPC. Any other has code 5 or 12.
is_served() {
    case $1 in
        get) fetch "$2" --fail >/dev/null ;;
        json) [[ $(fetch "$2" --data-binary '{?}') == *'code":3,'* ]] ;;
        grpc)
            [[ $(printf '\0\0\0\0\1\377' | fetch "$2" --data-binary @- --http2-prior-knowledge \
                --header 'content-type: application/grpc' --dump-header -) == *$'grpc-status: 13\r'* ]]
            ;;
    esac
}
