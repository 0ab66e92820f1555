# Lists what only a running DNS server shows of its interface.
# It needs common.bash, gateway.bash, and a test's directory.
# shellcheck shell=bash disable=SC2154,SC2034  # `fetch` reads $url.

dns_variables() {
    "$bin/distdb-dns" --help | variables_in_help distdb-dns
}

# The routes and metrics of a server beside a node.
dns_monitoring() {
    local url path
    background "$bin/distdb-dns" --node "$1" --listen 127.0.0.1:0 --metrics 127.0.0.1:0 2>dns.log
    eventually grep -q 'serving DNS' dns.log
    url=http://$(grep -m 1 -oP 'metrics=\K\S+' dns.log)
    eventually is_served get /readyz
    refute is_served get /rain
    for path in /livez /readyz /metrics; do
        if is_served get $path; then echo "probe distdb-dns $path"; fi
    done
    fetch /metrics | metric_names
}
