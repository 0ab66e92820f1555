# A fourth machine becomes an agent, as distdb-agents(7) says. Its service, watch and writer are
# judged after this step, in which its member restarts, and after all later ones.
# shellcheck shell=bash disable=SC2154,SC2034  # rehearse.sh shares its variables.

# With its revision, which shows whether it was ever missing.
registration() {
    ctl 4 get services/web/node4 --output json | jq -ce '[.value, .create_revision]'
}

agent_serves() {
    [ "$(registration)" = "$registered" ] || fail "it was $registered, and is $(registration)"
    ctl 1 put "config/web/$SECONDS" v
    no_event_is_missed agent
}

step 'machine 4 enrols as an agent'
operate 1 'distdbctl access allow role:web read config/web/
    distdbctl access allow role:web write socket/machine4-
    distdbctl access allow role:web read,write services/web/'
boot_machine 4
as_app='systemd-run --uid app -E DISTDB_RUNTIME_DIR=/run/distdb -p StandardError=journal'
operate 4 <<END
apt-get install -y /srv/new.deb
printf '%s\n' DISTDB_AGENT=true DISTDB_JOIN=$(ctl 1 member invite --agent web) >/etc/distdb/node4.env
systemctl enable --now distdbd@node4
distdbctl wait synced
{ distdbctl get begin || echo \$?; } | grep -x 77
useradd --groups distdb app
$as_app --unit web distdbctl register web $NET.4:80 -- sleep infinity
$as_app --unit watch -p StandardOutput=append:/srv/watch-agent distdbctl watch --prefix --initial config/web/
$as_app --unit writer /opt/writer.sh
distdbctl wait key services/web/node4
END
agents+=(4)
watches+=([agent]=config/web/)
operate 1 'distdbctl put config/web/first v'
eventually has_reported agent config/web/first
registered=$(registration)
restart_node "$(member_of 4)"
