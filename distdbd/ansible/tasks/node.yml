---
- name: Copy the package
  ansible.builtin.copy:
    src: "{{ distdb_package }}"
    dest: /var/cache/distdb.deb
    mode: "0644"

# An upgrade restarts the node.
- name: Install the package
  ansible.builtin.apt:
    deb: /var/cache/distdb.deb

- name: Copy the secret
  ansible.builtin.copy:
    src: "{{ distdb_secret_file }}"
    dest: /etc/distdb.secret
    owner: distdb
    mode: "0400"
  diff: false

- name: Write the settings
  ansible.builtin.template:
    src: node.env.j2
    dest: /etc/distdb/{{ inventory_hostname }}.env
    mode: "0600"

# Unlike a handler, this also finds the changes of a run that was interrupted.
- name: Find the files that have changed since the node started
  ansible.builtin.command: >-
    find /etc/distdb.secret /etc/distdb/{{ inventory_hostname }}.env
    -cnewer /run/distdb/{{ inventory_hostname }}/control.sock
  register: distdb_newer
  check_mode: false
  changed_when: false
  failed_when: false

- name: Run the node
  ansible.builtin.systemd:
    name: distdbd@{{ inventory_hostname }}
    enabled: true
    state: "{{ 'restarted' if distdb_newer.stdout else 'started' }}"
