# The second half of the step `ansible`: the playbook adds the agents of the manual to its cluster.
# It prints the changes of the hosts in the order of their names: app1, the members, and web1.
# shellcheck shell=bash disable=SC2154  # rehearse.sh shares its variables.

# agents_serve ROLE_OF_APP1
agents_serve() {
    eventually prints "app1 $1 connected web1 web connected" \
        at 21 'distdbctl member agents | tail -n +2 | cut -f 1,2,5 | xargs'
    expect yes at 24 'distdbctl get deployed'
    expect yes at 25 'distdbctl get deployed'
    not grep distdb1_ ansible.log
}

the_playbook_enrols_agents() {
    at 21 'distdbctl access allow role:web read && distdbctl access allow role:app read'
    expect '[1-9] 0 0 0 [1-9]' play
    agents_serve app
    expect '0 0 0 0 0' play
}

it_changes_a_role_and_enrols_a_wiped_agent() {
    at 24 'systemctl stop distdbd@web1 && rm -r /var/lib/distdb/web1'
    sed -i 's/distdb_role: app/distdb_role: web/' inventory.yml
    expect '[1-9] 0 0 0 [1-9]' play
    agents_serve web
}

it_enrols_the_agents_after_a_restore() {
    local n restore='--restore /var/tmp/cluster.backup --restore-only'
    at 21 'distdbctl backup /var/tmp/cluster.backup'
    for n in 1 2 3; do
        at "2$n" "systemctl stop distdbd@db$n && find /var/lib/distdb/db$n -mindepth 1 -delete"
    done
    at 21 "distdbd --node db1 --listen $NET.21:7101 --data-dir /var/lib/distdb/db1 $restore"
    expect '[1-9] ? ? ? [1-9]' play
    agents_serve web
}

for n in 24 25; do
    debian=$debian-ansible boot_machine $n
    at $n 'mkdir -p .ssh && cat >.ssh/authorized_keys' <ssh.key.pub
done
recipe distdb_agents: >>inventory.yml

judge the_playbook_enrols_agents
judge it_changes_a_role_and_enrols_a_wiped_agent
judge it_enrols_the_agents_after_a_restore
