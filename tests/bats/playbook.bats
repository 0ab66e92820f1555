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

@test "the playbook adds a new secret, so that a reinstalled machine joins, and removes only the replaced one" {
    command -v ansible-playbook >/dev/null || skip 'ansible-playbook is missing'
    cp -r "$root/distdbd/ansible" .
    echo '- copy: {src: "{{ distdb_secret_file }}", dest: "/etc/distdb.secret", mode: "0600"}' >ansible/tasks/node.yml
    sed -Ei "s|/etc/distdb[/.]|$dir/{{ inventory_hostname }}.|g" ansible/tasks/*.yml
    printf '%s\n' '[distdb]' 'node[1:3] ansible_connection=local ansible_python_interpreter=/usr/bin/python3' >inventory
    form --replace-after 1s
    for n in 2 3; do cp -p secret node$n.secret; done
    for name in next spare; do new_secret $name; done
    spare=$(ctl --node node1 secret add spare)
    wipe 1
    secret=next boot 1
    changes=$(play next)
    [[ $changes == 1\ [1-3]\ [1-3] ]] || { cat ansible.log && false; }
    await_members 1 2 3
    [ "$(ctl --node node1 secret list | sort)" = "$({ echo "$spare" && ctl --node node1 secret add next; } | sort)" ]
    refute compgen -G '*.previous-*'
    refute grep -Ff next ansible.log
    refute compgen -G '*.added.secret'
}
