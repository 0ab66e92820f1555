#!/usr/bin/env bats
# render --jinja gives the text of Jinja2 and Ansible, or an error. tests/jinja has their results.

load common

mode=raft

prepare() {
    start_single
    export DISTDB_NODE=node1
    ctl import "$root/tests/jinja/values.json"
}

@test "each expression of the table gives Ansible's text, or an error with its line" {
    cat >compare <<'SCRIPT'
prelude=$(<"$1/prelude.j2")
while IFS= read -rd '' template && IFS= read -rd '' wanted; do
    [[ $template == '{%'* ]] || template="{{ $template }}"
    printf '%s\n[%s]' "$prelude" "$template" >row
    got=$("$2" render --jinja row - --once 2>&1)
    [[ $? == 65 && $got == *'row, line 2: '* && $wanted == error ]] && got=error
    [ "$got" = "$wanted" ] && echo same || echo "$template: $got, not $wanted"
done
SCRIPT
    jq -Rj 'split("\t") | .[0], "\u0000",
        if .[1] == "null" or .[2] == "refused" then "error" else "[\(.[1] | fromjson)]" end, "\u0000"' \
        "$root/tests/jinja/table.tsv" | bash compare "$root/tests/jinja" "$bin/distdbctl" >verdicts
    refute grep -vx same verdicts
    [ "$(wc -l <verdicts)" = "$(wc -l <"$root/tests/jinja/table.tsv")" ]
}

@test "do, break and continue work in a recursive loop, but can't leave its else" {
    loop='{% for j in [1] %}{% for i in [[[], 0, 1, []], []] recursive %}{% do range(1) %}'
    loop+='{% if i == 0 %}{% continue %}{% elif i == 1 %}{% break %}{% endif %}{{ "a" ~ loop(i) }}'
    expect 0 ctl render --jinja <(echo "$loop{% else %}e{% endfor %}{% endfor %}") - --once
    [ "$output" = aaeae ]
    expect 65 ctl render --jinja <(echo "$loop{% else %}{% break %}{% endfor %}{% endfor %}") - --once
    [[ $stderr == *'line 1: break or continue'* ]]
}

@test "a misspelt name is found at the start, also in a loop without keys" {
    for wrong in 'v | uper' 'v is strng' 'v.uper()' 'kye(v)' 'v | map("uper")' 'key("")' \
        'v | selectattr("a", "equal", 1)'; do
        printf '{%% for v in keys("later/") %%}\n{{ %s }}{%% endfor %%}' "$wrong" >jinja
        expect 65 ctl render --jinja jinja file --once
        [[ $stderr == *'jinja, line 2: '* && ! -e file ]]
    done
    echo '{% for v in keys("later/") %}{{ value }}{{ port | default(1) }}{% endfor %}' >jinja
    expect 0 ctl render --jinja jinja file --once
    [[ $stderr == *'line 1: value is never defined' && $stderr != *port* ]]
}

@test "the habits of other languages are noticed" {
    for wrong in '{{ keys("web/*") }}' '{{ keys("{{ node }}/") }}' '{{key}}' '{{app/port}}' \
        '{{#each web/}}' '{% include "other" ignore missing %}'; do
        echo "$wrong" >jinja
        expect 65 ctl render --jinja jinja file --once
        [[ $stderr == *'jinja, line 1: '* && ! -e file ]]
    done
    ctl put 'web/*.example.com' 1
    expect 0 ctl render --jinja <(echo '{{ keys("web/*") }}') - --once
    expect 65 ctl render <(printf '%s' 'CORP\\{{tls}}') - --once
    [[ $stderr == *'line 1: '*--jinja* ]]
    gives 'CORP\{{ key("tls") }} \{{ "{{" }}' 'CORP\Yes \{{'
}

@test "a header sets the syntax, and counts as a line" {
    printf '%s\r\n%s' "#jinja2: lstrip_blocks: False, variable_start_string:'[['" \
        '  {% if true %}{{ [[ 1 }}{% endif %}' >jinja
    ctl render --jinja jinja - --once | cmp - <(printf '  {{ 1')
    printf '%s\n' '#jinja2:trim_blocks:False' '{{ "a' 'b" }}' '{{ key("city") > 1 }}' >jinja
    expect 65 ctl render --jinja jinja - --once
    [[ $stderr == *'line 4: '*'filter int'* ]]
    for wrong in 'trim_block: True' 'trim_blocks: "false"'; do
        expect 65 ctl render --jinja <(echo "#jinja2: $wrong") - --once
        [[ $stderr == *'line 1: '*trim_block* ]]
    done
}

@test "the checked file is hidden beside FILE, and its name ends in that of FILE" {
    mkdir out
    echo '{{ key("workers") }}' >unit.service.j2
    expect 7 ctl render --jinja unit.service.j2 out/app.json --once --check 'echo "$DISTDB_FILE"; false'
    [[ $stderr == "$PWD"/out/.*.app.json$'\n'* && -z $(ls -A out) ]]
    expect 0 ctl render --jinja unit.service.j2 - --once --check 'echo "$DISTDB_FILE"'
    [[ $stderr == */unit.service ]]
}

@test "a systemd unit is checked under its own name, with its drop-ins and neighbours" {
    command -v systemd-analyze || skip 'systemd-analyze is not installed'
    install_unit() {
        printf '%s\n' "${@:2}" >unit
        ctl render unit "out/$1" --once --check 'systemd-analyze verify "$DISTDB_FILE"'
    }
    mkdir -p out/app.service.d
    printf '%s\n' '[Service]' ExecStart=/bin/true >out/app.service.d/start.conf
    install_unit srv-data.mount '[Mount]' What=tmpfs Where=/srv/data
    install_unit app.service '[Service]' Nice=1
    install_unit app.socket '[Socket]' ListenStream=8080
    expect 7 install_unit app.service '[Service]' ExecStart=/bin/false
    grep Nice out/app.service
    [ "$(ls -A out)" = $'app.service\napp.service.d\napp.socket\nsrv-data.mount' ]
}

@test "break and continue close the statements that they leave" {
    printf '%s' '{% for i in range(5) %}{% with a = i %}{% filter upper %}x{{ a }}' \
        '{% if a == 1 %}{% continue %}{% elif a == 3 %}{% break %}{% endif %}' \
        '{% endfilter %}{% endwith %}{% endfor %} {{ a | default("end") }}' >jinja
    expect 0 ctl render --jinja jinja - --once
    [ "$output" = 'X0X2 end' ]
}

@test "an error names the map that lacks a field" {
    echo '{% set ports = {} %}{{ ports[node] }}' >jinja
    expect 65 ctl render --jinja jinja - --once
    [[ $stderr == *'line 1: '*'ports['*undefined* ]]
}

@test "a loop that calls keys() in its body takes steps in proportion to its length" {
    # 20,000 iterations fit into the limit of 5 million steps only if each takes at most 250.
    seq -f 'host%05.0f-: up' 20000 >fleet.yaml
    ctl apply fleet.yaml fleet/ >/dev/null
    cat >jinja <<'TEMPLATE'
{% for name in keys("fleet/") %}
{{ keys("fleet/")[name] }} {{ keys("fleet/").get(name) }} {{ keys("fleet/") | length }}
{{ name in keys("fleet/") }} {{ name in keys("fleet/").keys() }} {{ 1 in keys("fleet/").keys() }}
{{ (keys("fleet/") | list)[loop.index0] == name }} {{ keys("fleet/").values() | list | last }}
{{ keys("fleet/").items() | length }} {{ keys("fleet/" ~ name) | length }}
{% endfor %}
TEMPLATE
    ctl render --jinja jinja file --once
    [ "$(paste -d ' ' - - - - <file | uniq -c | xargs)" = '20000 up up 20000 True True False True up 20000 1' ]
}

# The template gives this text.
gives() {
    expect 0 ctl render --jinja <(printf '%s' "$1") - --once
    [ "$output" = "$2" ] || { echo "$1: $output, not $2" && false; }
}

@test "a setting has the truth that it had in YAML" {
    printf '%s\n' 'a: false' 'b: 0' 'c: False' 'd: []' 'e:' 'f: 0.0' 'g: true' 'h: 10' 'i: none' >f.yaml
    ctl apply f.yaml app/
    echo false | ctl put app/j -
    for use in '1 if x else 0' '0 if not x else 1' '(x and 1) | ternary(1, 0)' '0 if (x or "z") == "z" else 1' \
        '0 if x | default("z", true) == "z" else 1' '[x] | select | length' '1 - [x] | reject | length' \
        '[{"a": x}] | selectattr("a") | length' 'x is truthy | int' '1 - x is falsy | int' \
        '[x] is any | int' '[x] is all | int' '(false or x) | ternary(1, 0)'; do
        gives "{% for x in keys('app/').values() %}{{ $use }}{% endfor %}" 0000001110
    done
    gives '{% if key("app/a") %}a{% elif key("app/b") %}b{% elif key("gone", "0") %}c{% endif %}' ''
    DEBUG=0 gives '{% if env("DEBUG") %}a{% endif %}{% if key("app/b") | string %}b{% endif %}' b
    gives '{% set x = key("app/a") %}{{ x }} {{ x == false }} {{ x is false }} {{ x in [false] }}' \
        'false True True True'
    gives '{{ key("app/g") != true }} {{ [1, 2] | sort(reverse=key("app/a")) }}' 'False [1, 2]'
}

@test "no and off are false in a condition, but no fallback replaces them" {
    for word in no Off; do
        ctl put x $word
        gives '{{ 1 if key("x") else 0 }} {{ not key("x") }} {{ key("x") | ternary(1, 2) }}' '0 True 2'
        gives '{{ key("x") or 1 }} {{ key("x") | default(1, true) }}' "$word $word"
        gives '{{ key("x") }} {{ key("x") | bool }} {{ key("x") != "" }}' "$word False True"
    done
}

@test "two settings are equal only if their text is, and + does not guess what they mean" {
    printf 'put %s\n' 'a 1.10' 'b 1.1' | ctl batch
    gives '{{ key("a") == key("b") }} {{ key("a") in [key("b")] }} {{ key("a") == 1.1 }}' 'False False True'
    gives '{{ [key("a"), key("b")] | unique | join(" ") }} {{ key("a") | to_json }}' '1.10 1.1 "1.10"'
    N=08 gives '{{ env("N") * 60 }} {{ env("N") < key("ten") }} {{ env("NOT_SET", "2") * 60 }}' '480 True 120'
    expect 65 ctl render --jinja <(echo '{{ key("a") + key("b") }}') - --once
    [[ $stderr == *'line 1: '*'~'*int* ]]
}

@test "a running render follows a setting through its ordinary values" {
    ctl put x yes
    echo '{{ key("x") | trim }} {{ 1 if key("x") else 0 }} {{ key("x") | bool | int }} {{ key("x") > key("nine") }}' >jinja
    background "$bin/distdbctl" render --jinja jinja file --settle 1ms
    eventually grep -sqx 'yes 1 1 False' file
    for result in 'no 0 0 False' 'on 1 1 False' 'off 0 0 False' '10 1 0 True' 'null 0 0 True' 'auto 1 0 True'; do
        echo "${result%% *}" | ctl put x
        eventually grep -qx "$result" file
    done
}

@test "the text ends in as many newlines as the template, as in Ansible" {
    while IFS='|' read -r template text; do
        ctl render --jinja <(printf '%b' "$template") - --once | cmp - <(printf '%b' "$text")
    done <<'END'
a{% if true %} b{% endif %}\n|a b\n
a{% if false %} b{% endif %}\r\n|a\r\n
a{% if true %} b{% endif %}\n\n|a b\n\n
a{% if true %} b{% endif %}|a b
a{# note #}\n|a\n
{{ 1 -}}\n|1\n
{% if true %}\na\n{% endif %}\n|a\n
{{ key("echoed") }}\n|8080\n
#jinja2: keep_trailing_newline: False\na\n|a
END
}
