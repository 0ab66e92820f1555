# Six members in three zones detect their addresses. One zone after the other reboots as soon as
# `health` succeeds, and its private interfaces come up only after the daemons.
# A container keeps no change, so a reboot here stops the services and takes the addresses away.
# shellcheck shell=bash disable=SC2154,SC2034  # rehearse.sh shares its variables.

# A zone is away for longer than the job's lease allows.
may_move_job=yes

# Machine N and its spare, machine N + SPARE_OFFSET, are zone N.
SPARE_OFFSET=40
# Reserved for documentation (RFC 5737). Nobody answers there.
PUBLIC_NET=203.0.113
# Longer than --seat-after waits for a voter that has stopped cleanly.
REBOOT_SECONDS=8

# ip_on N ARGUMENT...
ip_on() {
    nsenter --net --target "${inits[$1]}" ip "${@:2}"
}

add_default_route() {
    ip_on "$1" link add name public up type veth peer name nowhere
    ip_on "$1" link set nowhere up
    ip_on "$1" address add "$PUBLIC_NET.$1/32" dev public
    ip_on "$1" route add default dev public
}

zone_settings() {
    echo "DISTDB_JOIN=$NET.1,$NET.2,$NET.3 DISTDB_ZONE=zone$1"
}

# stop_zone MEMBER SPARE
stop_zone() {
    operate "$2" "systemctl stop distdbd@node$2"
    operate "$1" "systemctl stop distdb-etcd@node$1 distdbd@node$1"
}

advertised_by() {
    ctl "$1" call status | jq -r .result.address
}

each_zone_has_a_vote() {
    ctl "$1" call members |
        jq -r '.result.members[] | select(.role == "leader" or .role == "follower").zone' | sort >found
    [ "$(xargs <found)" = 'zone1 zone2 zone3' ] || fail 'the voters are in:' "$(<found)"
}

all_addresses_are_private() {
    ctl "$1" call members | jq -r '.result.members[] | "\(.name) \(.address)"' |
        awk -v net="$NET" '$2 != net "." substr($1, 5) ":7101"' >found
    none 'wrong addresses' <found
}

step 'the members get zones and spares, and detect their addresses'
for n in 1 2 3; do
    spare=$((n + SPARE_OFFSET))
    add_default_route $n
    operate $n "cp /etc/distdb/node$n.env settings-before"
    start_node $n "$(zone_settings $n)"
    restart_node $n
    install_machine $spare new.deb
    add_default_route $spare
    start_node $spare "$(zone_settings $n)"
    # It has no gateway and no clients.
    unset "running[$spare]"
    await_healthy $spare
done

for n in 1 2 3; do
    spare=$((n + SPARE_OFFSET))
    step "zone$n reboots"
    in_rush stop_zone $n $spare
    for machine in $n $spare; do
        ip_on "$machine" address delete "$NET.$machine/24" dev eth0
    done
    sleep $REBOOT_SECONDS
    for machine in $n $spare; do
        operate "$machine" "systemctl start distdbd@node$machine"
        expect "$PUBLIC_NET.$machine:7101" advertised_by "$machine"
    done
    for machine in $n $spare; do
        ip_on "$machine" address add "$NET.$machine/24" dev eth0
    done
    operate $n "systemctl start distdb-etcd@node$n"
    await_healthy $n
    await_healthy $spare
    judge each_zone_has_a_vote $n
done
judge all_addresses_are_private 1

step 'the spares leave, and the members get their settings back'
for n in 1 2 3; do
    spare=$((n + SPARE_OFFSET))
    operate $spare "systemctl stop distdbd@node$spare"
    operate $n "distdbctl member remove node$spare"
    discard_machine $spare
    await_healthy $n
done
for n in 1 2 3; do
    operate $n "cp settings-before /etc/distdb/node$n.env"
    restart_node $n
    ip_on $n link delete public
done
