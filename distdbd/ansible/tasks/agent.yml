---
- name: Check the agent's variables
  ansible.builtin.assert:
    that:
      - distdb_role is defined
      - inventory_hostname not in groups.distdb
    quiet: true

- name: Copy the package to the agent
  ansible.builtin.copy:
    src: "{{ distdb_package | default(hostvars[distdb_member].distdb_package) }}"
    dest: /var/cache/distdb.deb
    mode: "0644"

# An upgrade restarts the agent.
- name: Install the package on the agent
  ansible.builtin.apt:
    deb: /var/cache/distdb.deb

- name: Look for the agent's enrolment
  ansible.builtin.stat:
    path: /var/lib/distdb/{{ inventory_hostname }}/agent.json
    get_checksum: false
  register: distdb_enrolment

# After a restore, the cluster lists no agents. After a reinstall, the machine has no enrolment.
- name: Enrol the agent
  vars:
    distdb_listed_roles: >-
      {{ distdb_listed.stdout_lines | map('from_json') | selectattr('name', 'eq', inventory_hostname)
         | map(attribute='role') | list }}
  when: distdb_listed_roles != [distdb_role | string] or not distdb_enrolment.stat.exists
  block:
    # An agent that is still enrolled would ignore the token, and keep its role.
    - name: Revoke the former enrolment
      ansible.builtin.command: distdbctl --node {{ distdb_member }} member revoke {{ inventory_hostname }} --if-exists
      delegate_to: "{{ distdb_member }}"
      changed_when: true
      when: distdb_listed_roles | length > 0

    - name: Create a token for this agent alone
      ansible.builtin.command: >-
        distdbctl --node {{ distdb_member }} member invite
        --agent {{ distdb_role | quote }} --name {{ inventory_hostname }}
      delegate_to: "{{ distdb_member }}"
      register: distdb_token
      changed_when: true
      no_log: true

    - name: Write the token
      ansible.builtin.copy:
        content: "{{ distdb_token.stdout | default('') }}\n"
        dest: /etc/distdb.token
        owner: distdb
        mode: "0400"
      no_log: true

- name: Write the agent's settings
  ansible.builtin.template:
    src: agent.env.j2
    dest: /etc/distdb/{{ inventory_hostname }}.env
    mode: "0600"

- name: Find the files that have changed since the agent started
  ansible.builtin.command: >-
    find /etc/distdb.token /etc/distdb/{{ inventory_hostname }}.env
    -cnewer /run/distdb/{{ inventory_hostname }}/control.sock
  register: distdb_newer
  check_mode: false
  changed_when: false
  failed_when: false

- name: Run the agent
  ansible.builtin.systemd:
    name: distdbd@{{ inventory_hostname }}
    enabled: true
    state: "{{ 'restarted' if distdb_newer.stdout else 'started' }}"

- name: Wait until the agent serves
  ansible.builtin.command: distdbctl --node {{ inventory_hostname }} wait synced --timeout 1m
  changed_when: false
