# Machines with their own interfaces, in network namespaces that lead nowhere else. Machine N runs
# nodeN. Its default route leaves through `public`, where nobody answers. Its interface `private` is
# on a switch with all the others, and has no address until the test adds one.
# shellcheck shell=bash disable=SC2154,SC2034  # common.bash shares its variables.

# Reserved for documentation (RFC 5737, RFC 3849).
PRIVATE=192.0.2 OTHER=198.51.100 PUBLIC=203.0.113 IPV6=2001:db8:

prepare() {
    hash ip nsenter || skip "it needs ip and nsenter"
    unshare --net ip link add type veth 2>/dev/null || skip "only root can create machines"
    declare -gA namespaces=()
    (umask 077 && ctl secret >cluster.secret)
    seeds=$PRIVATE.1,$PRIVATE.2,$PRIVATE.3
    new_namespace switch
    on switch ip link add name switch up type bridge
}

new_namespace() {
    background unshare --net sh -c "ip link set lo up && touch namespace-$1 && exec tail -f /dev/null"
    namespaces[$1]=$helper
    eventually test -e "namespace-$1"
}

# on N COMMAND...
on() {
    nsenter --net --target "${namespaces[$1]}" "${@:2}"
}

new_machines() {
    local n
    for n; do
        new_namespace "$n"
        on switch ip link add name "port$n" up master switch type veth \
            peer name private netns "${namespaces[$n]}"
        on "$n" ip -batch - <<END
link set private up
link add name public up type veth peer name nowhere
link set nowhere up
address add $PUBLIC.$n/32 dev public
route add default dev public
END
    done
}

# add_address N IP
add_address() {
    case $2 in
        *:*) on "$1" ip address add "$2/64" dev private nodad ;;
        *) on "$1" ip address add "$2/24" dev private ;;
    esac
    forget_neighbours
}

# remove_address N IP
remove_address() {
    on "$1" ip address flush dev private to "$2"
}

# As after the announcement of a DHCP client.
forget_neighbours() {
    local name
    for name in "${!namespaces[@]}"; do
        on "$name" ip neighbour flush all
    done
}

# block N IP...: machine N opens no new connection to the peer port at these addresses.
block() {
    local ip
    for ip in "${@:2}"; do
        on "$1" ip rule add to "$ip" ipproto tcp dport 7101 prohibit
    done
}

unblock() {
    on "$1" ip rule delete to "$2" ipproto tcp dport 7101 prohibit
}

# boot N [FLAG...]
boot() {
    nsenter --net --target "${namespaces[$1]}" "${daemon:-$bin/distdbd}" --node "node$1" \
        --data-dir "$dir/data-node$1" --secret-file cluster.secret ${seeds:+--join "$seeds"} "${@:2}" \
        >>"$dir/node$1.log" 2>&1 </dev/null 3>&- 4>&- &
    pids[node$1]=$!
    eventually answers "node$1"
}

halt() {
    kill -TERM "${pids[node$1]}"
    reap "node$1"
}

# Creates a cluster of three machines on the private network, with these flags.
form() {
    local n
    new_machines 1 2 3
    for n in 1 2 3; do add_address $n $PRIVATE.$n; done
    for n in 1 2 3; do boot $n "$@"; done
    ctl --node node1 init
    settles_at $PRIVATE.{1,2,3}
}

# The numbers of node1 to node3 in the order of their ids. The smaller id dials the link of a pair.
by_id() {
    ctl --node node1 call members | jq -r '.result.members | sort_by(.id)[].name[4:]' | xargs
}

# lists N IP...: whether nodeN has these addresses for node1, node2 and so on.
lists() {
    local expected
    printf -v expected '"address":"%s:7101"\n' "${@:2}"
    [ "$(ctl --node "node$1" call members | grep -o '"address":"[^"]*"')" = "${expected%$'\n'}" ]
}

# settles_at IP...: waits until all members list these addresses, are healthy, and take writes.
settles_at() {
    local n
    for ((n = 1; n <= $#; n++)); do
        eventually lists $n "$@"
    done
    for ((n = 1; n <= $#; n++)); do
        eventually ctl --node "node$n" health
        eventually ctl --node "node$n" put k v
    done
    refute grep -E 'twin|two processes' node*.log
}

advertises() {
    [ "$(ctl --node "node$1" call status | scalar address)" = "$2:7101" ]
}

# reports N TEXT: whether `health` fails with it, and `explain` has it.
reports() {
    local said
    ! said=$(ctl --node "node$1" health 2>&1) && [[ $said == *"$2"* ]] &&
        [[ $(ctl --node "node$1" explain || true) == *"$2"* ]]
}

# The number of times that nodeN has changed its address while it ran.
moves() {
    grep -c 'advertising .* instead of' "node$1.log" || true
}
