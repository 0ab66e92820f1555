# The fleet of distdb-tutorial(7), with three web servers and HAProxy, loses all its members. It is
# restored with the lines of distdb-restore(7), and the agents get their new token only a minute
# later. Steady clients ask the balancer, and the DNS server of a member.
# shellcheck shell=bash disable=SC2154,SC2034  # rehearse.sh shares its variables.

FLEET_MEMBERS=(81 82 83)
FLEET_WEB_SERVERS=(84 85 86)
BALANCER=84
DNS_MEMBER=82
# Six times the TTL of a registration.
ENROLMENT_DELAY_SECONDS=60

# page_lines PAGE PATTERN: the example of the manual in which a line matches, for our machines.
page_lines() {
    awk -v pattern="$2" '/^```/ { if (is_found) exit; block = ""; next }
        { block = block $0 "\n" } $0 ~ pattern { is_found = 1 } END { printf "%s", block }' \
        "$here/../../distdbctl/manual/$1.md" | sed "s/10\.0\.0\./$NET.8/g; s/db1/machine81/g"
}

# follow_tutorial PATTERN MACHINE...
follow_tutorial() {
    local n
    for n in "${@:2}"; do
        operate "$n" "$(page_lines tutorial "$1")"
    done
}

copy_to() {
    local n
    for n in "${@:2}"; do
        at 81 "cat $1" | at "$n" "cat >$1"
    done
}

build_fleet() {
    local n
    for n in "${FLEET_MEMBERS[@]}" "${FLEET_WEB_SERVERS[@]}"; do
        debian=$debian-fleet boot_machine "$n"
        at "$n" 'cp /srv/new.deb distdb_new.deb'
    done
    follow_tutorial 'distdbctl secret >secret' 81
    copy_to secret 82 83
    follow_tutorial DISTDB_SECRET_FILE= "${FLEET_MEMBERS[@]}"
    operate 81 'distdbctl init && distdbctl wait members=3 --timeout 1m'
    follow_tutorial 'member invite --agent web' 81
    copy_to token "${FLEET_WEB_SERVERS[@]}"
    follow_tutorial DISTDB_AGENT= "${FLEET_WEB_SERVERS[@]}"
    operate 81 'distdbctl put config/web/greeting hello'
    follow_tutorial 'GREETING:' "${FLEET_WEB_SERVERS[@]}"
    eventually prints 3 at 81 'distdbctl list services/web/ --count'
    follow_tutorial 'enable --now distdb-backup@' 81
}

start_balancer() {
    {
        printf '%s\n' defaults 'timeout connect 5s' 'timeout client 10s' 'timeout server 10s'
        printf '%s\n' 'frontend clients' 'bind :80' 'default_backend web'
        page_lines dns '^resolvers distdb'
    } | at $BALANCER 'cat >/etc/haproxy/haproxy.cfg'
    operate $BALANCER "systemctl enable --now distdb-dns@machine$BALANCER
        systemctl restart haproxy"
    eventually prints hello ask_balancer
}

ask_balancer() {
    local answer
    read -r -t 10 answer <"/dev/tcp/$NET.$BALANCER/80" && echo "$answer"
}

keep_asking_balancer() {
    while sleep 0.1; do
        ask_balancer || echo "no answer at $(date -u +%T.%3N)"
    done >>balancer-answers
}

start_member_dns() {
    operate $DNS_MEMBER "systemctl enable --now distdb-dns@machine$DNS_MEMBER"
    eventually dns_has_all_web_servers
}

dns_has_all_web_servers() {
    local answer
    answer=$(nsenter --net --target "${inits[DNS_MEMBER]}" \
        dig @127.0.0.1 -p 8600 +short +tries=1 web.service.distdb) || return
    [ "$(grep -c "^$NET" <<<"$answer")" = ${#FLEET_WEB_SERVERS[@]} ]
}

keep_asking_dns() {
    while sleep 0.1; do
        dns_has_all_web_servers && echo complete || echo "incomplete at $(date -u +%T.%3N)"
    done >>dns-answers
}

# follow_restore STEP[.BLOCK] MACHINE...: runs that example of "Restoring a cluster".
follow_restore() {
    local n step block commands
    IFS=. read -r step block <<<"$1"
    commands=$(step_commands "$here/../../distdbctl/manual/restore.md" "$step" "$block")
    for n in "${@:2}"; do
        operate "$n" "${commands//db1/machine81}"
    done
}

restore_fleet() {
    operate 81 'cp -r /var/lib/distdb-backup/machine81 today.backup'
    follow_restore 1 81
    follow_restore 2 "${FLEET_MEMBERS[@]}"
    follow_restore 4 81
    follow_restore 5 82 83
    follow_restore 6 81
    eventually prints '*' at 81 'distdbctl health'
}

enrol_fleet_again() {
    follow_restore 7.1 81
    copy_to token "${FLEET_WEB_SERVERS[@]}"
    follow_restore 7.2 "${FLEET_WEB_SERVERS[@]}"
}

backup_has_the_services() {
    prints '*machine86*' at 81 'distdbctl backup export /var/lib/distdb-backup/machine81'
}

explain_names_the_agents() {
    expect '*machine84*machine85*machine86*' at 82 'distdbctl explain'
}

no_request_has_failed() {
    { grep -vx hello balancer-answers || true; } | none 'requests have failed'
    [ "$(wc -l <balancer-answers)" -ge $ENROLMENT_DELAY_SECONDS ] || fail 'the client has hardly asked'
    echo "$(wc -l <balancer-answers) requests"
}

no_lookup_has_failed() {
    { grep -vx complete dns-answers || true; } | none 'lookups have failed'
    [ "$(wc -l <dns-answers)" -ge $ENROLMENT_DELAY_SECONDS ] || fail 'the client has hardly asked'
    echo "$(wc -l <dns-answers) lookups"
}

a_dead_service_leaves_again() {
    operate 86 'systemctl kill --signal KILL distdbd@machine86 && systemctl stop distdbd@machine86'
    WAIT_SECONDS_MAX=30 eventually prints 2 at 81 'distdbctl list services/web/ --count'
}

step 'the fleet of the tutorial gets a balancer, a DNS server on a member, and clients'
build_fleet
start_balancer
start_member_dns
serve balancer-client keep_asking_balancer
serve dns-client keep_asking_dns
eventually backup_has_the_services

step 'all its members are restored'
restore_fleet
sleep $ENROLMENT_DELAY_SECONDS
judge explain_names_the_agents

step 'its agents enrol again'
enrol_fleet_again
# The restored leases end one TTL later, unless they are renewed.
sleep 20
stop TERM balancer-client
stop TERM dns-client
judge follow_restore 9 81
judge no_request_has_failed
judge no_lookup_has_failed
judge a_dead_service_leaves_again

for n in "${FLEET_MEMBERS[@]}" "${FLEET_WEB_SERVERS[@]}"; do
    discard_machine "$n"
done
