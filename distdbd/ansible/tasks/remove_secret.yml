---
# Two files may hold the same secret, with other comments, line ends or encodings.
- name: Remove each previous secret that differs from the present one
  ansible.builtin.shell:
    executable: /bin/bash
    cmd: |
      set -euo pipefail
      shopt -s nullglob
      secret_in() { tr -d '\0' <"$1" | sed 's/#.*//' | grep -ao 'distdb1_secret_[[:alnum:]_-]*'; }
      present=$(secret_in /etc/distdb.secret)
      for file in /etc/distdb.previous-*.secret; do
          if previous=$(secret_in "$file") && [ "$previous" != "$present" ]; then
              distdbctl --node {{ inventory_hostname }} secret remove "$file" --if-exists --output json --timeout 1m
          fi
          rm -f "$file"
      done
  register: distdb_removed
  changed_when: distdb_removed.stdout_lines | map('from_json') | selectattr('changed') | list | length > 0
