#!/usr/bin/env bash
# Lets ansible-core, and its Jinja2, write the results in table.tsv. tests/bats/jinja.bats compares
# `render --jinja` with them. To add a row, append its first column, and run this. The results are
# from ansible-core 2.19 with Jinja2 3.1.6.
#
# The columns are an expression, or a template if it begins with {%; its text in JSON, or null for
# an error; and `refused` where distdb gives an error instead. The keys are those of values.json. If
# the third column is `typed`, Ansible reads their values as YAML, so that 4 is a number.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

jq -r 'to_entries[] | select(.value | test("^[-\\w.]+\\s*$")) | "\"\(.key)\": \(.value)"' values.json >"$work/typed.yml"
count=0
while IFS=$'\t' read -r template _ kind; do
    values="lookup('file', '$PWD/values.json') | from_json"
    [ "$kind" != typed ] || values="lookup('file', '$work/typed.yml') | from_yaml"
    # Without `string`, Ansible would print a tuple as a list, unlike Jinja2.
    [[ $template == '{%'* ]] ||
        template="{% set it = ($template) %}{{ it if it is none else it | string }}"
    printf '#jinja2: lstrip_blocks: True\n{%% set key = (%s).get %%}%s[%s]' \
        "$values" "$(<prelude.j2)" "$template" >"$work/$count.j2"
    count=$((count + 1))
done <table.tsv

cat >"$work/play.yml" <<YAML
- hosts: localhost
  gather_facts: false
  tasks:
    - debug: {msg: "{{ lookup('template', '$work/' ~ item ~ '.j2') }}"}
      loop: "{{ range($count) | list }}"
      register: rows
      ignore_errors: true
    - copy: {content: "{{ rows.results | to_json }}", dest: $work/rows}
YAML
LC_ALL=C.UTF-8 ansible-playbook "$work/play.yml" </dev/null >"$work/log" 2>&1 ||
    { tail "$work/log" && exit 1; }
jq '.[] | if .failed then null else .msg[1:-1] end' "$work/rows" >"$work/results"
paste <(cut -f 1 table.tsv) "$work/results" <(awk -F '\t' '{ print $3 }' table.tsv) |
    sed 's/\t$//' >"$work/table"
cp "$work/table" table.tsv
