---
- name: Ask the started node for its cluster
  ansible.builtin.command: distdbctl --node {{ inventory_hostname }} call hello
  register: distdb_started
  check_mode: false
  changed_when: false
  failed_when: false

- name: Add the secret through a member
  when:
    - distdb_started.rc == 0
    - (distdb_started.stdout | from_json).result.cluster is string
  block:
    # The node's own file is replaced only once the cluster has accepted the secret.
    - name: Copy the secret for the command
      ansible.builtin.copy:
        src: "{{ distdb_secret_file }}"
        dest: /etc/distdb/added.secret
        mode: "0400"
      diff: false
      changed_when: false

    - name: Add the secret
      ansible.builtin.command: >-
        distdbctl --node {{ inventory_hostname }} secret add /etc/distdb/added.secret
        --output json --timeout 1m
      register: distdb_added
      changed_when: distdb_added.rc == 0 and (distdb_added.stdout | from_json).changed
  always:
    - name: Remove the copy
      ansible.builtin.file:
        path: /etc/distdb/added.secret
        state: absent
      changed_when: false
