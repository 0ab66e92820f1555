# The playbook builds a second cluster over SSH, from the inventory of the manual.
# shellcheck shell=bash disable=SC2154  # rehearse.sh shares its variables.

# Prints the number of changes on each host.
play() {
    ANSIBLE_HOST_KEY_CHECKING=false ANSIBLE_PIPELINING=true ANSIBLE_PYTHON_INTERPRETER=/usr/bin/python3 \
        ansible-playbook -i inventory.yml "$here/../../distdbd/ansible/playbook.yml" --diff \
        --vault-password-file vault.password --private-key ssh.key \
        --ssh-common-args '-F none -o UserKnownHostsFile=/dev/null' 2>&1 |
        tee -a ansible.log | grep -oP ' changed=\K\d+'
}

the_playbook_builds_a_cluster() {
    expect '6 5 5' play
    at 21 'distdbctl put deployed yes'
    expect yes at 22 'distdbctl get deployed'
    expect yes at 23 'distdbctl get deployed'
    not grep -Ff plain.secret ansible.log
}

its_second_run_changes_nothing() {
    expect '0 0 0' play
}

it_applies_a_setting_and_replaces_a_lost_disk() {
    at 21 'systemctl stop distdbd@db1 && rm -r /var/lib/distdb/db1'
    sed -i 's/9101/0.0.0.0:9101/' inventory.yml
    expect '2 2 2' play
    expect '*distdb_ready 1*distdb_ready 1*distdb_ready 1*' http "http://$NET.2[1-3]:9101/metrics"
    expect yes at 21 'distdbctl get deployed'
}

ssh-keygen -q -t ed25519 -N '' -f ssh.key
for n in 21 22 23; do
    debian=$debian-ansible boot_machine $n
    at $n 'mkdir -p .ssh && cat >.ssh/authorized_keys' <ssh.key.pub
done
recipe distdb: >inventory.yml
ln -s shared/new.deb distdb.deb
make_secret >plain.secret
openssl rand -hex 16 >vault.password
ansible-vault encrypt --vault-password-file vault.password --output distdb.secret plain.secret &>>ansible.log

judge the_playbook_builds_a_cluster
judge its_second_run_changes_nothing
judge it_applies_a_setting_and_replaces_a_lost_disk

# shellcheck source=tests/rehearsal/steps/ansible-agents.bash
source "$here/steps/ansible-agents.bash"

save_journals
for n in 21 22 23 24 25; do
    stop TERM console$n
    unset 'inits[n]'
done
