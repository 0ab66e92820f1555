---
# Makes the hosts of the group `distdb` one cluster. See distdb-deploy(7) for the variables.

# These come first, because the others may restart only while all members are healthy.
- name: Set up the nodes that are new or down
  hosts: distdb
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Check the variables
      ansible.builtin.assert:
        that:
          - distdb_package is defined
          - distdb_secret_file is defined
        quiet: true

    - name: Ask the node for its cluster
      ansible.builtin.command: distdbctl --node {{ inventory_hostname }} call hello
      register: distdb_hello
      check_mode: false
      changed_when: false
      failed_when: false

    - name: Note whether it is a running member
      ansible.builtin.set_fact:
        distdb_is_running: "{{ distdb_hello.rc == 0 and (distdb_hello.stdout | from_json).result.cluster is string }}"

    - name: Keep the secret that may be replaced
      ansible.builtin.import_tasks: tasks/keep_secret.yml

    - name: Set up the node
      ansible.builtin.import_tasks: tasks/node.yml
      when: not distdb_is_running

    # This may need the votes of the nodes that were down, and the empty ones wait for it.
    - name: Make the cluster accept the secret
      ansible.builtin.import_tasks: tasks/secret.yml

    - name: Create the cluster, unless a node has one
      ansible.builtin.command: distdbctl --node {{ inventory_hostname }} init --output json --timeout 1m
      register: distdb_init
      changed_when: distdb_init.rc == 0 and (distdb_init.stdout | from_json).changed
      when: inventory_hostname == groups.distdb[0]

    - name: Wait for the cluster
      ansible.builtin.import_tasks: tasks/health.yml

- name: Update the other nodes, one at a time
  hosts: distdb
  gather_facts: false
  serial: 1
  tasks:
    - name: Update the node
      when: distdb_is_running
      block:
        - name: Set up the node
          ansible.builtin.import_tasks: tasks/node.yml

        - name: Wait for the cluster
          ansible.builtin.import_tasks: tasks/health.yml

# A host that has failed or is left out may still need the old secret to join.
- name: Remove the replaced secret
  hosts: distdb
  gather_facts: false
  tasks:
    - name: Remove it once every member has the new one
      ansible.builtin.import_tasks: tasks/remove_secret.yml
      when: groups.distdb | difference(ansible_play_hosts) | length == 0

# In batches, because a cluster keeps only 256 open tokens.
- name: Set up the agents
  hosts: distdb_agents
  gather_facts: false
  serial: 100
  vars:
    distdb_member: "{{ groups.distdb[0] }}"
  tasks:
    - name: List the enrolled agents # noqa: run-once[task]
      ansible.builtin.command: distdbctl --node {{ distdb_member }} member agents --output json
      delegate_to: "{{ distdb_member }}"
      run_once: true
      register: distdb_listed
      check_mode: false
      changed_when: false

    - name: Set up the agent
      ansible.builtin.import_tasks: tasks/agent.yml
