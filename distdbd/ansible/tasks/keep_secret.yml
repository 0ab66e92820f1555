---
- name: Look for the present secret
  ansible.builtin.stat:
    path: /etc/distdb.secret
  register: distdb_present

# The copy outlasts an interrupted run. remove_secret.yml deletes it.
- name: Copy the present secret
  ansible.builtin.copy:
    src: /etc/distdb.secret
    remote_src: true
    dest: /etc/distdb.previous-{{ distdb_present.stat.checksum[:8] }}.secret
    mode: "0400"
  diff: false
  changed_when: false
  when: distdb_present.stat.exists
