#!/usr/bin/env bats
# The gateway's connections: HTTP/2 as gRPC's clients use it, and certificates.

load common
load etcd

# frame TYPE FLAGS STREAM PAYLOAD: prints a short frame of HTTP/2. The payload may have escapes.
frame() {
    printf %b "$(printf '\\x%02x' 0 0 "$(printf %b "$4" | wc -c)" "$1" "$2" 0 0 0 "$3")$4"
}

# Connects $wire to the gateway, and copies its answers to the file `received`.
connect() {
    exec {wire}<>"/dev/tcp/127.0.0.1/$port"
    background receive
}

receive() {
    cat <&"$wire" >received
}

# greet [REST]: sends the preface or its rest, and exchanges the settings.
greet() {
    { printf '%s\r\n\r\nSM\r\n\r\n' "${1:-PRI * HTTP/2.0}" && frame 4 0 0 ''; } >&"$wire"
    pings greeting
    frame 4 1 0 '' >&"$wire"
}

# pings EIGHT-BYTES
pings() {
    frame 6 0 0 "$1" >&"$wire"
    eventually grep -qas "$1" received
}

# Prints a string of HPACK.
literal() {
    printf '\\x%02x%s' ${#1} "$1"
}

# headers AUTHORITY METHOD: adds three entries to the compression table.
headers() {
    printf %s "\x83\x86\x41$(literal "$1")\x44$(literal "/$2")\x5f$(literal application/grpc)"
}

@test "a call succeeds whatever its authority is" {
    start_single
    start_gateway
    for authority in 'a.invalid:1,b.invalid:2' '#initially=[http://a.invalid:1]' '' a.invalid; do
        rm -f received
        connect
        greet
        {
            frame 1 4 1 "$(headers "$authority" etcdserverpb.KV/Put)"
            frame 0 1 1 '\0\0\0\0\x06\x0a\x01k\x12\x01v'
            # The same from the table: padded, with a priority, and in two frames.
            frame 1 40 3 '\x02\0\0\0\0\x10\x83\x86\xc0\0\0'
            frame 9 4 3 '\xbf\xbe'
            frame 0 1 3 '\0\0\0\0\x06\x0a\x01l\x12\x01w'
        } >&"$wire"
        eventually holds node1 k v
        eventually holds node1 l w
        printf 'delete %s\n' k l | ctl batch
    done
    seq 100000 >value
    echo "{\"key\":\"aw==\",\"value\":\"$(base64 -w 0 value)\"}" >long
    answers_with '{"header":*' post kv/put @long --http2-prior-knowledge --header 'Host: a:1,b:2'
    holds node1 k "$(cat value)"
}

# Prints the file `message` with gRPC's prefix for a compressed one.
compressed() {
    printf %b "$(printf '01%08x' "$(wc -c <message)" | sed 's/../\\x&/g')" && cat message
}

# Sends the file `message` as a compressed Put, and prints the headers of the answer.
put_compressed() {
    compressed >body
    fetch etcdserverpb.KV/Put --http2-prior-knowledge --data-binary @body --dump-header - \
        --header 'Content-Type: application/grpc' --header 'grpc-encoding: gzip' --output /dev/null
}

@test "a request may be compressed with gzip, within the usual limit" {
    start_single
    start_gateway
    printf '\x0a\x01k\x12\x01v' | gzip >message
    answers_with '*grpc-status: 0*' put_compressed
    holds node1 k v
    truncate --size -1 message
    answers_with '*grpc-status: 13*' put_compressed
    head -c 3M /dev/zero | gzip >message
    answers_with '*grpc-status: 8*' put_compressed
    echo 'another format' >message
    answers_with '*grpc-status: 12*' put_compressed
}

@test "a stream releases a decompressed message while the next one is still arriving" {
    start_single
    start_gateway
    connect
    greet
    # This renewal repeats its lease id. The message after it lacks most of its 64 KiB.
    printf '\x08\x01%.0s' {1..10000} | gzip >message
    { compressed && printf '\0\0\1\0\0'; } >body
    truncate --size $((0x3000)) body
    frame 1 4 1 "$(headers a.invalid etcdserverpb.Lease/LeaseKeepAlive)" >&"$wire"
    { printf '\0\x30\0\0\0\0\0\0\1' && cat body; } >&"$wire"
    eventually has_metric "request_bytes $((0x3000))"
    frame 3 0 1 '\x00\x00\x00\x08' >&"$wire"
    eventually has_metric 'request_bytes 0'
}

@test "the preface may arrive in pieces, and a connection that is closed is logged with the reason" {
    start_single
    start_gateway
    connect
    printf 'PRI * ' >&"$wire"
    eventually has_metric 'connections 2'
    greet HTTP/2.0
    refute grep 'closing a connection' gateway.log
    frame 0 0 0 x >&"$wire"
    eventually grep -q 'WARN closing a connection: .*protocol error.*client=127.0.0.1' gateway.log
}

@test "a connection above the limit is logged" {
    start_single
    gateway=(prlimit --nofile=66 "${gateway[@]}")
    start_gateway
    connect
    refute fetch livez
    eventually grep -q 'refusing a connection: the limit of 1 is reached; raise' gateway.log
}

@test "a burst of renewals that fills the window of its stream keeps the connection" {
    start_single
    start_gateway
    connect
    greet
    frame 1 4 1 "$(headers a.invalid etcdserverpb.Lease/LeaseKeepAlive)" >&"$wire"
    # This client opens no window for the answers, so most renewals have to wait.
    seq 70000 | xargs printf '\0\0\7\0\0\0\0\0\1\0\0\0\0\2\10\1%.0s' >&"$wire"
    pings survived
}

@test "a watcher of gRPC's health learns that the gateway stops" {
    start_single
    start_gateway
    connect
    greet
    frame 1 4 1 "$(headers a.invalid grpc.health.v1.Health/Watch)" >&"$wire"
    frame 0 1 1 '\0\0\0\0\0' >&"$wire"
    LC_ALL=C eventually grep -qaP '\x00{4}\x02\x08\x01' received
    kill -TERM "${pids[gateway]}"
    LC_ALL=C eventually grep -qaP '\x00{4}\x02\x08\x02' received
}

# self_sign NAME: makes NAME.crt and NAME.key.
self_sign() {
    request "$1" -x509 -days 100 -out "$1.crt" -addext basicConstraints=CA:TRUE
}

request() {
    openssl req -config /dev/null -newkey ec -pkeyopt "ec_paramgen_curve:${curve:-P-256}" -nodes \
        -subj "/CN=$1" -keyout "$1.key" "${@:2}" 2>/dev/null
}

# issue NAME DAYS [EXTENSION]: the same, from the authority `ca`.
issue() {
    echo "${3-subjectAltName=DNS:localhost,IP:127.0.0.1}" >extensions
    request "$1" | openssl x509 -req -CA ca.crt -CAkey ca.key -set_serial "$SRANDOM" -days "$2" \
        -extfile extensions -out "$1.crt" 2>/dev/null
}

as_authority() {
    printf '%s\n' '[own]' database=index crlnumber=number default_md=sha256 policy=any \
        rand_serial=yes '[any]' commonName=supplied >config
    [ -e index ] || { : >index && echo 01 >number; }
    openssl ca -batch -config config -name own -cert ca.crt -keyfile ca.key "$@"
}

start_with_tls() {
    start_single
    scheme=https tls=(--cacert ca.crt)
    start_gateway --cert server.crt --key server.key "$@"
}

as() {
    fetch livez --cert "$1.crt" --key "$1.key"
}

# is_refused NAME PATTERN
is_refused() {
    refute as "$1"
    eventually grep -q "a TLS handshake has failed: $2" gateway.log
}

@test "a refused client is logged with its name, the defect and the fix" {
    self_sign ca && self_sign itself
    cat ca.crt itself.crt >authorities
    issue server 100 && issue brief 2 && issue late -1 && issue web 100 extendedKeyUsage=serverAuth
    curve=P-521 issue wide 100
    request soon -out soon.csr
    as_authority -in soon.csr -out soon.crt -outdir . -extfile extensions \
        -startdate 200101000000Z -days 2
    start_with_tls --client-ca authorities
    is_refused itself '"CN=itself": .*(CA:TRUE); .*openssl req'
    is_refused late '"CN=late": .*expired'
    is_refused web '"CN=web": .*client authentication; .*openssl x509'
    is_refused wide '.*P-521.*openssl genpkey'
    answers_with ok as brief
    answers_with ok as soon
    eventually grep -q 'will soon be refused: .*"CN=soon" expires at' gateway.log
    refute grep CN=brief gateway.log
    request itself -x509 -out itself.crt -addext basicConstraints=critical,CA:FALSE
    cp itself.crt authorities
    answers_with ok as itself
    is_refused soon '"CN=soon": .*not signed by an authority in --client-ca'
}

@test "a crowd of handshakes is served, and clients that stall in theirs hold no thread" {
    self_sign ca && issue server 100
    start_with_tls
    for _ in {1..20}; do
        exec {fd}<>"/dev/tcp/127.0.0.1/$port"
        printf '\x16\x03\x01' >&"$fd"
    done
    # A curl prepares all its connections before it continues a handshake. With 100, that takes a
    # second of CPU, and on a busy machine more time than the gateway gives a client.
    local batch clients=()
    for batch in {1..10}; do
        fetch 'livez?[1-10]' --http1.1 --parallel --parallel-immediate >"answers$batch" 3>&- &
        clients+=($!)
    done
    wait "${clients[@]}"
    [ "$(cat answers* | grep -c '^ok$')" = 100 ]
}

@test "a certificate of version 1 serves the port, and a client with one is told the fix" {
    self_sign ca && issue client 100
    request server | openssl x509 -req -CA ca.crt -CAkey ca.key -set_serial 2 -out server.crt
    openssl x509 -in server.crt -text | grep -q 'Version: 1' || skip 'this openssl writes version 3'
    expect 78 "${gateway[@]}" --cert server.crt --key client.key
    [[ $stderr == *'server.crt does not match the key in client.key'* ]]
    start_with_tls --client-ca ca.crt
    tls+=(--resolve "server:$port:127.0.0.1") url=https://server:$port
    answers_with ok as client
    is_refused server '"CN=server": .*version 1.*openssl x509 -req -extfile'
}

@test "files that can't be used are named with the fix" {
    self_sign ca && curve=P-521 self_sign wide
    expect 78 "${gateway[@]}" --cert wide.crt --key wide.key
    [[ $stderr == *'wide.key has the unsupported curve P-521'*'openssl genpkey'* ]]
    expect 78 "${gateway[@]}" --cert ca.crt --key ca.key --client-ca wide.crt --client-crl ca.crt
    [[ $stderr == *'wide.crt: the authority "CN=wide"'*P-521*'ca.crt is no'*'openssl ca -gencrl'* ]]
    expect 78 "${gateway[@]}" --client-crl ca.crt
    [[ $stderr == *'--client-crl needs --client-ca'* ]]
}

@test "a revocation takes effect without a restart" {
    self_sign ca && issue server 100 && issue one 100 && issue two 100
    as_authority -gencrl -crldays 1 -out revoked
    start_with_tls --client-ca ca.crt --client-crl revoked
    answers_with ok as one
    as_authority -revoke one.crt
    as_authority -gencrl -crldays 1 >>revoked
    is_refused one '"CN=one": .*revoked'
    answers_with ok as two
    as_authority -revoke two.crt
    as_authority -gencrl -crldays 1 | openssl crl -outform DER -out revoked
    is_refused two '"CN=two": .*revoked'
}

# alerts_are SAMPLES: runs the rules on the gateway's metric. promtool's clock begins at 0.
alerts_are() {
    local name=distdb_etcd_certificate_expiry_timestamp_seconds expiry
    expiry=$(fetch metrics | sed -n "s/^$name{flag=\"cert\"} //p")
    [ "$expiry" = "$(date -d "$(openssl x509 -in server.crt -noout -enddate | cut -d = -f 2)" +%s)" ]
    echo "{rule_files: ['$root/distdbd/alerts.yml'], tests: [{interval: 1m,
        input_series: [{series: $name, values: $((expiry - EPOCHSECONDS))+0x30}],
        promql_expr_test: [{expr: 'group by (alertname) (ALERTS{alertstate=\"firing\"})',
        eval_time: 30m, exp_samples: [$1]}]}]}" >test.yml
    promtool test rules test.yml
}

@test "a certificate that soon expires causes a warning and an alert, until it is renewed" {
    self_sign ca && issue server 3
    start_with_tls
    grep -q 'WARN server.crt: the certificate "CN=server" expires at' gateway.log
    command -v promtool >/dev/null || skip 'promtool is not installed'
    alerts_are "{labels: '{alertname=\"DistdbCertificateExpires\"}', value: 1}"
    issue server 100
    alerts_are ''
}

@test "the host name of --listen is announced" {
    start_single
    background "${gateway[@]}" --listen localhost:0 --insecure 2>gateway.log
    eventually answers_with '*http://localhost:[1-9]*' ctl members
}

@test "migrate takes etcdctl's flags, and skips an endpoint that does not work" {
    self_sign ca && issue server 100
    start_with_tls
    ctl put k v
    migrate=("${gateway[@]}" migrate saved --dial-timeout 20s --keepalive-time 2s --endpoints)
    expect 69 "${migrate[@]}" "$url" --cacert server.crt --insecure-skip-tls-verify=false
    [[ $stderr == *'not signed by an authority in --cacert'*--insecure-skip-tls-verify* ]]
    expect 0 "${migrate[@]}" "http://127.0.0.1:$port,127.0.0.1:$port" --insecure-skip-tls-verify
    [[ $stderr == *'wrote 1 keys'*'not copied: history'* ]]
    SSL_CERT_FILE=ca.crt "${migrate[@]}" "127.0.0.1:$port" --insecure-transport=false
    background socat 'UNIX-LISTEN:localhost\:1,fork' "TCP:127.0.0.1:$port"
    eventually "${migrate[@]}" unixs://localhost:1 --cacert ca.crt
    expect 2 "${gateway[@]}" migrate saved --discovery-srv a.invalid
    [[ $stderr == *'give --from a client URL'* ]]
}

@test "a transaction with a million comparisons is refused before it is decoded" {
    start_single
    start_gateway
    { printf '{"compare":[' && yes '{},' | head -n 1300000 | tr -d '\n' && printf '{}]}'; } >huge
    fails kv/txn @huge 400 3 'etcdserver: too many operations in txn request'
    [ "$(awk '/VmHWM/ { print $2 }' "/proc/${pids[gateway]}/status")" -lt 150000 ]
}
