#!/usr/bin/env bats
# render: its languages, its check, and the kinds of files. register_render.bats has the faults.

load common
load jobs

mode=raft

prepare() {
    start_single
    export DISTDB_NODE=node1
    printf 'put %s\n' 'a 1' 'web/x 2' 'web/y 3' | ctl batch >/dev/null
    echo '{{a}}' >template
}

has() {
    [ "$(cat "$1" 2>/dev/null)" = "$2" ]
}

# A Jinja template gives this text.
gives() {
    echo "$1" >jinja
    expect 0 ctl render --jinja jinja - --once
    [ "$output" = "$2" ] || { echo "$1: $output" && false; }
}

# A Jinja template fails with this exit code, and with these words about its second line.
fails() {
    printf '\n%s\n' "$2" >jinja
    expect "$1" ctl render --jinja jinja file --once
    [[ $stderr == *"jinja, line 2: "*"$3"* && ! -e file ]] || { echo "$2: $stderr" && false; }
}

as_other_user() {
    setpriv --reuid 70001 --regid 70000 --clear-groups ./distdbctl "$@"
}

needs_root() {
    setpriv --reuid nobody true 2>/dev/null || skip "only root can act as other users"
    chmod a+x "$BATS_RUN_TMPDIR"
    chmod a+w "$(socket node1)"
    ln "$bin/distdbctl" . 2>/dev/null || cp "$bin/distdbctl" .
}

@test "jinja: keys, defaults, prefixes, JSON, variables and names" {
    ctl put json '{"n": 1.5, "list": [7, true], "text": "<\"it'\''s\">"}'
    gives '{{ key("a", 5) }} {{ key("b", 5) }} {{ key("b", default="x") }}' '1 5 x'
    gives '{{ key("b", none) is none }} {{ exists("a") }} {{ exists("b") }}' 'True True False'
    gives '{% for k, v in keys("web/").items() %}{{ k }}={{ v }};{% endfor %}' 'x=2;y=3;'
    gives '{% for k in keys("no/") %}{{ k }}{% else %}none{% endfor %}' none
    gives '{{ keys("web/").values() | join(",") }} {{ "a:b".split(":")[1] }}' '2,3 b'
    gives '{% set j = key("json") | from_json %}{{ j.n }} {{ j.list | to_json }} {{ j.text }}' \
        "1.5 [7, true] <\"it's\">"
    gives '{{ [1, none] }}{{ 2 if false }} {{ "%s:%03d" | format("a", 7) }} {{ 3 | string }}' \
        '[1, None] a:007 3'
    gives '{{ "a b" | quote }}' "'a b'"
    gives '{{ node }} {{ hostname }} {{ env("DISTDB_NODE") }} {{ env("NOT_SET", 1) }}' \
        "node1 $(uname -n) node1 1"
    printf '\xef\xbb\xbf  {%% if true %%}\r\nx\r\n  {%% endif %%}\r\n' >jinja
    ctl render --jinja jinja - --once | cmp - <(printf 'x\r\n')
}

@test "jinja: an error names its line, and evaluation has limits" {
    printf '\xff' | ctl put binary
    fails 1 '{{ key("b") }}' 'missing key: b'
    fails 1 '{% macro m() %}{{ key("b") }}{% endmacro %}{{ m() }}' 'missing key: b'
    fails 65 '{{ key "a" }}' 'syntax error'
    fails 65 $'K\xf6ln' 'not UTF-8'
    fails 65 '{{ port }}' port
    fails 65 '{{ key("binary") }}' 'binary is not UTF-8'
    fails 65 '{{ "{" | from_json }}' 'not JSON'
    fails 65 '{{ {"x": keys("web/").z} | to_json }}' undefined
    fails 65 '{{ ["x", keys("web/").z] | join(":") }}' undefined
    for written in '[port]' '{"a": [1, port]}' '[port] | string' '[port] | quote' 'port | pprint' \
        '"%s" | format([port])'; do
        fails 65 "{{ $written }}" undefined
    done
    fails 65 '{{ env("NOT_SET") }}' 'NOT_SET is not set'
    fails 65 '{% for i in range(9999) %}{% set x = "x" * 1000000 %}{% endfor %}' steps
    fails 65 '{% for i in range(1001) %}{{ key("k" ~ i, "") }}{% endfor %}' 'more than 1000'
    fails 65 '{% macro m() %}{{ m() }}{% endmacro %}{{ m() }}' recursion
    echo '{% for i in range(40) %}{{ "x" * 1000000 }}{% endfor %}' >jinja
    expect 65 ctl render --jinja jinja file --once
    [[ $stderr == *'longer than'* ]]
    echo '{{ key("a") | misspelt }}' >jinja
    expect 65 ctl render --jinja jinja file
}

@test "jinja: it watches the keys that it has read last, and outlasts a bad value" {
    echo '{{ key("web/" ~ key("which", "x")) | from_json }}' >jinja
    job render --jinja jinja file --settle 1ms
    eventually has file 2
    ctl put which z
    eventually grep -q 'line 1: missing key: web/z; file stays' said
    ctl put web/z '{'
    eventually grep -q 'not JSON' said
    has file 2
    ctl put web/z 4
    eventually has file 4
}

@test "another language is refused at the start, with a pointer to --jinja" {
    for tag in '{{#each "web/"}}{{/each}}' '{{ getv "/a" }}' '{{#if a}}' '{{! note }}' '{% if true %}'; do
        echo "$tag" >template
        expect 65 ctl render template file
        [[ $stderr == *'template, line 1: '*--jinja* && ! -e file ]]
    done
}

@test "the check judges the new file before it replaces the old one" {
    echo old >file
    expect 7 ctl render template file --once --check 'echo no; false' --reload 'touch reloaded'
    [[ -z $output && $stderr == no*'check failed with exit code 1'* && ! -e reloaded ]]
    has file old
    [ -z "$(find . -maxdepth 1 -name '.file*')" ]
    expect 0 ctl render template - --once --check "cd /; cat \"\$DISTDB_FILE\"; '$bin/distdbctl' get a"
    [[ $output == 1 && $stderr == $'1\n1' ]]
    job render template file --settle 1ms --check 'grep -qv bad "$DISTDB_FILE"' \
        --reload 'cat "$DISTDB_FILE" >>reloads'
    eventually has reloads 1
    ctl put a bad
    eventually grep -q 'check failed' said
    has file 1
    ctl put a 2
    eventually has reloads $'1\n2'
}

@test "HUP reads the template again, and a deleted file comes back" {
    job render template file --settle 1ms
    eventually has file 1
    echo '{{#each' >template
    kill -HUP "$helper"
    eventually grep -q 'previous template stays' said
    echo '{{web/x}}' >template
    kill -HUP "$helper"
    eventually has file 2
    ctl put web/x 4
    eventually has file 4
    ctl delete web/x
    eventually grep -q 'missing key' said
    rm file
    eventually has file 4
}

@test "a prefix with several modes is read at the revision of the other keys" {
    ctl mode set web/b/ broadcast
    ctl put web/b/1 b
    echo '{{a}} {{#each web/}}{{value}} {{/each}}' >template
    ctl txn 'incr a; put web/x 2'
    count() { yes "txn 'incr a; incr web/x'" | ctl batch >/dev/null; }
    background count
    has_counted() { [ "$(ctl get a)" -gt 2 ]; }
    eventually has_counted
    for _ in {1..15}; do ctl render template file --once && cat file; done >seen
    has_lines seen 15
    awk '$1 != $3 || $2 != "b" { exit 1 }' seen
}

@test "a user who may read only a part of a prefix is refused" {
    needs_root
    ctl access allow --yes 70001 read web/x
    echo '{{#each web/}}{{value}}{{/each}}' >template
    echo '{{ keys("") }}' >jinja
    expect 77 as_other_user render template - --once
    [[ -z $output && $stderr == *'whole prefix "web/"'* ]]
    expect 77 as_other_user render --jinja jinja - --once
    ctl access allow --yes 70001 read web/
    background as_other_user render template - >file
    eventually has file 23
    ctl access remove 70001 read web/
    wait "$helper" || code=$?
    [ "$code" = 77 ]
    has file 23
}

@test "links and open descriptors stay what they are" {
    mkdir real
    ln -s real/file link
    ln -s real/backup backup
    ctl render template link --once
    ctl backup backup
    [[ -L link && -L backup && -s real/backup ]]
    has real/file 1
    echo old >log
    ctl render template /dev/stdout --once >>log
    has log $'old\n1'
    ctl render template /dev/fd/7 --once 7>>log
    ctl render <(echo '{{web/x}}') /dev/stderr --once 2>>log
    has log $'old\n1\n1\n2'
    mkfifo pipe
    expect 73 ctl render template pipe --once
    expect 2 ctl render template - --once --mode 600
}

@test "--mode and --owner hold also if the text is the same" {
    needs_root
    ctl render template file --once
    ctl render template file --once --mode 2750 --owner 70001:70100
    [ "$(stat -c '%a %u %g' file)" = '2750 70001 70100' ]
    ctl put a 2
    ctl render template file --once --owner :70000
    [ "$(stat -c '%a %u %g' file)" = '2750 70001 70000' ]
    mkdir -m 733 box
    ctl access allow 70001 read
    as_other_user render template box/file --once
    has box/file 2
}

@test "a file that is a mount point is overwritten" {
    unshare --mount true 2>/dev/null || skip "it needs a mount namespace"
    echo 'a longer text' >outside
    touch file
    unshare --mount sh -c 'mount --bind outside file && "$0" render template file --once' "$bin/distdbctl"
    has outside 1
}
