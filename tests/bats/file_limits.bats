#!/usr/bin/env bats
# Templates and files of settings that would exhaust the memory, the stack or the user's patience.

load common

mode=raft

prepare() {
    start_single
    export DISTDB_NODE=node1
}

# With 1 GB of address space, the command is refused with these words.
is_refused() {
    expect 65 prlimit --as=1000000000 "$bin/distdbctl" "${@:2}"
    [[ $stderr == *"$1"* ]] || { echo "$stderr" && false; }
}

# Prints the text this many times.
repeated() {
    yes -- "$2" | head -n "$1" | tr -d '\n'
}

@test "a format can't ask for any width or precision" {
    for use in '"{:>9000000000}".format(1)' '"%9000000000d" % 1' '"%-9000000000s" | format("a")' \
        '"{:.9000000000f}".format(1.0)' '"%.70000f" % 1.0'; do
        is_refused 'line 1: ' render --jinja <(echo "{{ $use }}") - --once
    done
}

# Each expression runs out of steps, which takes seconds, on two values that hold themselves often.
run_out_of_steps() {
    local use doubled='{% set a = (1,) %}{% set b = (1,) %}'
    doubled+=$(repeated 60 '{% set a = (a, a) %}{% set b = (b, b) %}')
    for use; do
        is_refused steps render --jinja <(echo "$doubled{{ $use }}") - --once
    done
}

@test "a value that holds itself many times is not compared to the end" {
    run_out_of_steps 'a == b' 'a != b != 1'
}

@test "a value that holds itself many times is not searched for to the end" {
    run_out_of_steps 'a in [b]' '[a] | select("eq", b)'
}

@test "a value that holds itself many times is not read to the end as a key" {
    run_out_of_steps '{a: 1}' '{1: 1, 2: 2}[a]'
}

@test "a list can't be doubled without a limit" {
    for twice in 'a + a' 'a * 2' 'a | chain(a)'; do
        echo "{% set a = [1] %}$(repeated 60 "{% set a = $twice %}"){{ a == a + [] }}" >template
        is_refused 'limited to 1000000 items' render --jinja template - --once
    done
    echo "{% set a = [] %}$(repeated 60 '{% set a = a + a %}'){{ a }}" >template
    [ "$(ctl render --jinja template - --once)" = '[]' ]
}

# Prints a template that runs these statements so many times, with a list in `ns.a`.
looped() {
    echo "{% set ns = namespace(a=[1]) %}{% for i in range($1) %}$2{% endfor %}"
}

@test "no template builds a value that overflows the stack" {
    for deeper in '[ns.a]' '[ns.a] + []' '(ns.a,) + ()' '{"a": ns.a}' 'dict(a=ns.a)' 'ns.a | zip' \
        'ns.a | slice(1)' 'ns.a | batch(1)'; do
        is_refused 'nested too deeply' render --jinja <(looped 99999 "{% set ns.a = $deeper %}") - --once
        is_refused 'nested too deeply' render --jinja \
            <(looped 0 && echo '{% set a = [1] %}' && repeated 200 "{% set a = ${deeper//ns./} %}") - --once
    done
    for link in n '[n]' 'n if true else 1 + 1' "[n]$(repeated 31 ' + [1]')"; do
        grow="{% set n = namespace() %}{% set last = ns.last | default(ns) %}{% set last.next = $link %}"
        is_refused namespaces render --jinja <(looped 99999 "$grow{% set ns.last = n %}") - --once
    done
    is_refused namespaces render --jinja \
        <(looped 99999 '{% for j in [ns.a] %}{% set ns.a = loop %}{% endfor %}') - --once
    cycle='{% set b = namespace() %}{% set list = [b] %}{% set b.b = b %}'
    for arguments in 'b, 1' '*list'; do
        is_refused 'nested too deeply' render --jinja <(looped 2 "$cycle{{ loop.changed($arguments) }}") - --once
    done
}

@test "a list that is derived from itself many times keeps its items" {
    for same in 'ns.a[:]' 'ns.a * 1' 'ns.a | reverse' 'ns.a | chain([])' 'ns.a + []'; do
        looped 30000 "{% set ns.a = $same %}" >template
        [ "$(echo '{{ ns.a }}' | cat template - | ctl render --jinja /dev/stdin - --once)" = '[1]' ]
    done
}

@test "passing on a namespace, a loop or a long list takes few steps" {
    start='{% set long = range(9999) | list %}{% macro m(a, b) %}{{ caller() }}{% endmacro %}'
    body='{% with a = long, b = loop %}{% call m(a, ns) %}{% set ns.a = a %}{% endcall %}{% endwith %}'
    ctl render --jinja <(echo "$start" && looped 2000 "$body") - --once
}

@test "a namespace collects a text of 5,000 parts" {
    ctl render --jinja <(looped 5000 '{% set ns.a = ns.a ~ "abcdefghij" %}') - --once
}

@test "a loop can wrap or slice a list of 2,500 items in each iteration" {
    for use in '{"all": all}.all[i]' 'dict(all=all).all[i]' 'namespace(all=all).all[i]' '[[all]][0][0][i]' \
        '(all[i:] + all[:i])[0]'; do
        { echo '{% set all = range(2500) | list %}' && looped 2500 "{{ $use }}"$'\n'; } >template
        ctl render --jinja template - --once | cmp - <(seq 0 2499)
    done
    is_refused 'nested too deeply' render --jinja \
        <(looped 200 '{% set ns.a = [ns.a] + range(100) | list %}') - --once
}

@test "a template holds at most 100 MB plus 20 times its input" {
    [ -x /usr/bin/time ] || skip 'GNU time is not installed'
    measured() { /usr/bin/time -qf %M -o kilobytes "$bin/distdbctl" render --jinja template file --once; }
    start='{% set text = "a" * 100000 %}'
    for holds in '{% set ns.a = ns.a + [text ~ i] %}' '{{ text }}'; do
        { echo "$start" && looped 1000 "$holds"; } >template
        expect 65 measured
        [[ $stderr == *'70 MB of memory'* && ! -e file ]]
        (($(<kilobytes) < 120000))
    done
    echo '{{ "a" * 30000000 }}' >template
    measured
    (($(<kilobytes) < 100000))
    # What it has dropped does not count.
    { echo "$start" && looped 1000 '{% set ns.a = text ~ i %}'; } >template
    measured
    (($(<kilobytes) < 100000))
    # 3 MB of values allow 60 MB more.
    for n in 1 2 3; do repeated 1000000 x | ctl put big/$n -; done
    start+='{{ keys("big/") | length }}'
    { echo "$start" && looped 1000 '{% set ns.a = ns.a + [text ~ i] %}'; } >template
    measured
    (($(<kilobytes) < 160000))
}

# The process has used half a second of processor time.
is_busy() {
    (($(cut -d ' ' -f 14 "/proc/$1/stat") >= 50))
}

@test "TERM ends an evaluation" {
    # This takes long, because compiling a pattern counts as one step.
    looped 99999 '{{ ns.a | first }}{{ "b" is search("\\w{50}" ~ i) }}' >template
    background "$bin/distdbctl" render --jinja template file --once
    eventually is_busy "$helper"
    kill -TERM "$helper"
    status=0
    wait "$helper" || status=$?
    [[ $status == 143 && ! -e file ]]
}

@test "a chain of elif or of operators is limited" {
    for count in 990 20000; do
        echo "{% if 0 %}$(repeated $count '{% elif 0 %}'){% endif %}" >$count.elif
        echo "{{ 1$(repeated $count ' + 1') }}" >$count.sum
        echo "{{ 1$(repeated $count ' | abs') }}" >$count.filter
        echo "{{ a$(repeated $count .a) is defined }}" >$count.attribute
        echo "{{ a$(repeated $count '[0]') is defined }}" >$count.index
        echo "{{ $(repeated $count 'not ') 1 }}" >$count.not
        echo "{{ $(repeated $count '1 if 0 else ') 1 }}" >$count.condition
    done
    for template in 990.*; do
        cat "$template" "$template" | ctl render --jinja /dev/stdin - --once
    done
    for template in 20000.*; do
        is_refused 'more than 1000 operators' render --jinja "$template" - --once
    done
    is_refused tokens render --jinja <(repeated 200000 '{{ 1 }}') - --once
    is_refused tokens render --jinja <(echo "{{ 1$(repeated 199000 '<1') }}") - --once
    is_refused items render --jinja <(echo '{{ ("a" * 9000000) | zip("a" * 9000000) }}') - --once
}

# Each of these files takes a debug build many seconds, so each has its own test and time limit.
@test "a JSON file of very many tiny parts is refused" {
    printf '{"a": [%s1]}' "$(repeated 8000000 1,)" >list.json
    is_refused 'names and values' apply list.json app/
}

@test "a YAML file of very many tiny parts in brackets is refused" {
    printf 'a: [[%s1]]' "$(repeated 8000000 1,)" >nested.yaml
    is_refused 'names and values' apply nested.yaml app/
}

@test "a YAML file of very many tiny lines is refused" {
    { echo a: && yes -- - | head -n 8000000; } >block.yaml
    is_refused 'names and values' apply block.yaml app/
}

@test "a TOML file of very many tiny parts is refused" {
    printf 'a = [%s1]' "$(repeated 8000000 1,)" >list.toml
    is_refused 'names and values' apply list.toml app/
}

@test "an env file of very many tiny parts is refused" {
    seq -f K%.0f=1 1000001 >many.env
    is_refused 'more than 1000000 names' import many.env
    [ -x /usr/bin/time ] || skip 'GNU time is not installed'
    sed -i 1d many.env
    expect 65 /usr/bin/time -qf %M -o kilobytes "$bin/distdbctl" apply many.env app/
    [[ $stderr == *'limited to 20000'* ]]
    (($(<kilobytes) < 100000 + $(wc -c <many.env) / 50))
}

@test "names and variables can't multiply a file's size" {
    { echo A=12345678 && yes 'A=$A$A' | head -n 60; } >doubled.env
    is_refused 'limit of 16 MiB' import doubled.env
    is_refused 'limit of 16 MiB' apply doubled.env app/
    { echo "$(repeated 1000 a):" && seq -f ' %.0f: 1' 40000; } >long.yaml
    is_refused 'keys are larger' apply long.yaml app/
}

@test "a plain template can't repeat its values without limit" {
    repeated 1000000 x | ctl put big -
    repeated 4000 '{{big}}' >template
    is_refused 'MiB longer' render template file --once
    [ ! -e file ]
    repeated 30 '{{big}}' >template
    [ "$(ctl render template - --once | wc -c)" = 30000000 ]
    is_refused 'more than 500000 tags' render <(repeated 500001 '{{a}}') - --once
}

@test "below the limits, a file of tiny items takes at most 100 MB plus 20 times its size" {
    [ -x /usr/bin/time ] || skip 'GNU time is not installed'
    printf '{"a": [%s1]}' "$(repeated 700000 1,)" >list.json
    printf 'a: [%s1]' "$(repeated 700000 1,)" >list.yaml
    printf 'a = [%s1]' "$(repeated 300000 1,)" >list.toml
    for file in list.*; do
        /usr/bin/time -f %M -o kilobytes "$bin/distdbctl" apply "$file" app/ --dry-run >/dev/null
        (($(<kilobytes) < 100000 + $(wc -c <"$file") / 50))
    done
}
