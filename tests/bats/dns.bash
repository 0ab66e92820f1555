# Helpers for the tests of distdb-dns.
# shellcheck shell=bash disable=SC2154,SC2034  # It shares variables with common.bash and the tests.

mode=raft
dns=("$bin/distdb-dns")

# Where the server listens, and where it is asked.
dns_listen=127.0.0.1:0 dns_ip=127.0.0.1
# The start of each command that uses the network; see `isolate`.
inside=()

# Starts a server for node1, and sets $port and $metrics.
start_dns() {
    background "${inside[@]}" "${dns[@]}" --socket "$(socket node1)" --listen "$dns_listen" --metrics 0 \
        "$@" 2>dns.log
    pids['dns']=$helper
    eventually grep -q 'serving DNS' dns.log
    port=$(grep -oP 'listen=\S+:\K\d+' dns.log)
    metrics=$(grep -oP 'metrics=\K\S+' dns.log)
}

# A node with N instances of `web`, from 10.1.0.1:8080 on, and a server with these flags.
serve_many() {
    start_single
    seq 0 $(($1 - 1)) | awk '{ print "put services/web/" $1 + 1, "10.1." int($1 / 250) "." $1 % 250 + 1 ":8080" }' |
        ctl batch >/dev/null
    restart_dns "${@:2}"
}

restart_dns() {
    [ -z "${pids[dns]:-}" ] || kill_node dns
    start_dns "$@"
    eventually scrape readyz
}

# Moves later servers and clients to a network that leads nowhere else. Its interface eth0 has
# 10.0.0.1/24, and the addresses that are given. Long datagrams are fragmented, as on Ethernet.
isolate() {
    local address
    hash ip nsenter || skip "it needs ip and nsenter"
    unshare --net --mount ip link add type veth 2>/dev/null || skip "only root can create a network"
    background unshare --net --mount sh -c 'touch isolated && exec tail -f /dev/null'
    inside=(nsenter --net --mount --wd --target "$helper")
    eventually test -e isolated
    "${inside[@]}" ip -batch - <<END
link set lo up mtu 1500
link add name eth0 up type veth peer name nowhere
link set nowhere up
END
    for address in 10.0.0.1/24 "$@"; do
        case $address in
            *:*) "${inside[@]}" ip address add "$address" dev eth0 nodad ;;
            *) "${inside[@]}" ip address add "$address" dev eth0 ;;
        esac
    done
}

# The text block of the manual that begins with $1, with the server's address.
manual_block() {
    sed -n "/^$1/,/^\`/p" "$root/distdbctl/manual/dns.md" | sed "\$d; s/127.0.0.1\(.\)8600/$dns_ip\1$port/"
}

ask() {
    "${inside[@]}" dig -r "@$dns_ip" -p "$port" "$@"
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
    "${inside[@]}" curl -fs --noproxy '*' "http://$metrics/$1"
}

has_metric() {
    scrape metrics | grep -Fx "distdb_dns_$1"
}
