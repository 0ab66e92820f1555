# Starts a gateway, and calls it through its JSON API.
# shellcheck shell=bash
# shellcheck disable=SC2034,SC2154  # Variables are shared with common.bash and the tests.

mode=raft

prepare() {
    export DISTDB_NODE=node1
    gateway=("$bin/distdb-etcd")
    tls=()
    scheme=http
}

# Starts a gateway on a free port, and sets $port and $url.
start_gateway() {
    : >gateway.log
    DISTDB_ETCD_INSECURE=${insecure:-true} "${gateway[@]}" --listen 127.0.0.1:0 "$@" >>gateway.log 2>&1 </dev/null 3>&- 4>&- &
    pids[gateway]=$!
    eventually grep -q 'serving etcd clients' gateway.log
    port=$(grep -oP 'listen=127.0.0.1:\K[0-9]+' gateway.log)
    url=$scheme://127.0.0.1:$port
}

# Lets the gateway run as a user of its own, as in the package.
as_packaged() {
    setpriv --reuid nobody true 2>/dev/null || skip "only root can act as other users"
    chmod a+x "$BATS_RUN_TMPDIR"
    # That user may not be allowed to enter the checkout.
    ln -L "${gateway[0]}" . 2>/dev/null || cp "${gateway[0]}" .
    gateway=(setpriv --reuid 70001 --regid 70001 --clear-groups ./distdb-etcd)
}

b64() {
    printf %b "$1" | base64 -w 0
}

fetch() {
    curl --silent --noproxy '*' --max-time "$WAIT_SECONDS_MAX" "${tls[@]}" "$url/$1" "${@:2}"
}

post() {
    fetch "v3/$1" --data-binary "$2" "${@:3}"
}

# answers_with PATTERN COMMAND...
answers_with() {
    output=$("${@:2}") || true
    # shellcheck disable=SC2053  # It is a pattern.
    [[ $output == $1 ]] || { echo "expected $1, found ${output:0:1000}" && false; }
}

# fails PATH BODY HTTP-STATUS CODE PATTERN
fails() {
    answers_with "{\"code\":$4,\"error\":\"$5\",\"message\":\"$5\"} $3" post "$1" "$2" -w ' %{http_code}'
}

# Writes a stream to a file in the background: follow FILE PATH BODY
follow() {
    : >"$1"
    background post "$2" "$3" --no-buffer --output "$1"
}

has_metric() {
    fetch metrics | grep -x "distdb_etcd_$1" >/dev/null
}

is_closed() {
    ! (: <>"/dev/tcp/127.0.0.1/$port") 2>/dev/null
}

# together PATH BODY...: sends requests that the gateway finds all at once, and prints the answers.
together() {
    local body fd fds=()
    kill -STOP "${pids[gateway]}"
    for body in "${@:2}"; do
        exec {fd}<>"/dev/tcp/127.0.0.1/$port"
        # Unlike printf, cat sends it in one piece.
        printf 'POST /v3/%s HTTP/1.0\r\nContent-Length: %d\r\n\r\n%s' "$1" ${#body} "$body" >request
        cat request >&"$fd"
        fds+=("$fd")
    done
    kill -CONT "${pids[gateway]}"
    for fd in "${fds[@]}"; do
        sed '1,/^\r$/d' <&"$fd"
        exec {fd}<&-
    done
}
