---
- name: Wait until all members are healthy
  ansible.builtin.command: distdbctl --node {{ inventory_hostname }} health
  register: distdb_health
  changed_when: false
  until: distdb_health is succeeded
  retries: 60
  delay: 2
