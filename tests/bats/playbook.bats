#!/usr/bin/env bats
# The playbook's commands, on daemons of this machine. Its tasks for apt and systemd are left out;
# `make rehearsal` runs those.

load common
load forming

# Prints the number of changes on each host.
play() {
    HOME=$dir PATH=$bin:$PATH ANSIBLE_PIPELINING=true LC_ALL=C.UTF-8 ansible-playbook -i inventory \
        ansible/playbook.yml -e "distdb_package=none distdb_secret_file=$dir/$1" </dev/null 2>&1 |
        tee -a ansible.log | grep -oP ' changed=\K\d+ +unreachable=0 +failed=0' | cut -d ' ' -f 1 | xargs
}

@test "the playbook adds a new secret to the cluster, so that a reinstalled machine joins" {
    command -v ansible-playbook >/dev/null || skip 'ansible-playbook is missing'
    cp -r "$root/distdbd/ansible" .
    echo '[]' >ansible/tasks/node.yml
    sed -i "s|/etc/distdb/|$dir/{{ inventory_hostname }}.|" ansible/tasks/secret.yml
    printf '%s\n' '[distdb]' 'node[1:3] ansible_connection=local ansible_python_interpreter=/usr/bin/python3' >inventory
    form --replace-after 1s
    new_secret next
    wipe 1
    secret=next boot 1
    changes=$(play next)
    [[ $changes == 0\ [01]\ [01] && $changes == *1* ]] || { cat ansible.log && false; }
    await_members 1 2 3
    [ "$(ctl --node node1 secret list | wc -l)" = 2 ]
    refute grep -Ff next ansible.log
    refute compgen -G '*.added.secret'
}
