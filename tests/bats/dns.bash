# Helpers for the tests of distdb-dns.
# shellcheck shell=bash disable=SC2154,SC2034  # It shares variables with common.bash and the tests.

mode=raft
dns=("$bin/distdb-dns")

# Starts a server for node1, and sets $port and $metrics.
start_dns() {
    background "${dns[@]}" --socket "$(socket node1)" --listen 127.0.0.1:0 --metrics 0 "$@" 2>dns.log
    pids['dns']=$helper
    eventually grep -q 'serving DNS' dns.log
    port=$(grep -oP 'listen=127.0.0.1:\K\d+' dns.log)
    metrics=$(grep -oP 'metrics=\K\S+' dns.log)
}

ask() {
    dig -r @127.0.0.1 -p "$port" "$@"
}

# resolves 'RECORD...' QUERY...: the records are sorted.
resolves() {
    [ "$(ask +short "${@:2}" | LC_ALL=C sort | xargs)" = "$1" ]
}

# responds PATTERN QUERY...
responds() {
    # shellcheck disable=SC2053  # It is a pattern.
    [[ $(ask "${@:2}") == *$1* ]]
}

scrape() {
    curl -fs --noproxy '*' "http://$metrics/$1"
}

has_metric() {
    scrape metrics | grep -Fx "distdb_dns_$1"
}
