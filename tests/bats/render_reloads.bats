#!/usr/bin/env bats
# render with reloads that remove files, with unusual files, and behind a slow link.

load common
load jobs
load render_reloads

mode=raft

prepare() {
    export DISTDB_NODE=node1
    echo '{{a}}' >template
}

has() {
    [ "$(cat "$1" 2>/dev/null)" = "$2" ]
}

@test "a reload that moves the file into place runs once for each change" {
    start_single
    ctl put a 1
    job render template file --reload 'mv file live && cat live >>reloads'
    for value in 1 2; do
        ctl put a $value
        eventually has live $value
        eventually has file $value
    done
    [ "$(xargs <reloads)" = '1 2' ]
    # A deletion by somebody else still causes a reload.
    rm file
    eventually has_lines reloads 3
    eventually has file 2
    [ "$(grep -c 'was deleted' said)" = 1 ]
}

@test "a reload may remove its pending mark, and is still retried if it fails" {
    start_single
    ctl put a 1
    expect 0 ctl render template file --once --reload 'rm .file.reload'
    ctl put a 2
    job render template file --reload 'rm -f .file.reload; echo >>reloads; [ "$(wc -l <reloads)" = 2 ]'
    eventually grep -q 'up to date again' said
    has_lines reloads 2
}

@test "the error for a writable file in a read-only directory names the directory" {
    unshare --mount true 2>/dev/null || skip "it needs a mount namespace"
    start_single
    ctl put a 1
    mkdir root
    touch outside root/app.conf
    expect 73 unshare --mount sh -ec 'mount --bind -o ro root root; mount --bind outside root/app.conf
        echo >root/app.conf; exec "$0" render template root/app.conf --once' "$bin/distdbctl"
    [[ $stderr == *"the directory $(pwd -P)/root must be writable"* ]]
}

@test "a template above 64 MiB is refused" {
    start_single
    truncate -s $((64 * 1024 * 1024 + 1)) large
    for template in large /dev/zero; do
        expect 65 ctl render $template file --once
        [[ $stderr == *'larger than 64 MiB'* ]]
    done
    [ ! -e file ]
}

# In hundredths of a second.
cpu_ticks() {
    local fields
    read -ra fields <"/proc/$1/stat"
    echo $((fields[13] + fields[14]))
}

@test "render does not spin while changes overtake its node's reports of progress" {
    start_single --fsync never
    ctl put a 0
    start_overtaking_relay node1
    background change_steadily a
    touch reloads
    DISTDB_NODE='' job --socket relay.sock render template file --settle 300ms --reload 'echo >>reloads'
    # Each burst lasts 3 s, and a loop that spins would use most of that.
    eventually has_lines reloads 5
    ticks=$(cpu_ticks "$helper")
    echo "$ticks ticks"
    [ "$ticks" -lt 100 ]
}

# A hook that waits for the file `go`, after it has noted the content for which it runs.
SLOW='cat "$DISTDB_FILE" >>began; until [ -e go ]; do timeout 0.05 tail -f /dev/null; done'

@test "newer content is checked and written during a reload, and then gets its own" {
    start_single
    ctl put a 1
    job render template file --check '! grep -q bad "$DISTDB_FILE"' --reload "$SLOW; echo >>ended"
    eventually has began 1
    for value in 2 bad 3; do
        ctl put a $value
        if [ $value = bad ]; then eventually grep -q 'check failed' said; else eventually has file $value; fi
    done
    [[ -e .file.reload && ! -e ended ]]
    touch go
    eventually has_lines ended 2
    eventually test ! -e .file.reload
    [ "$(xargs <began)" = '1 3' ]
}

@test "a slow reload that moves newer content away gets the file again" {
    start_single
    ctl put a 1
    job render template file --reload "$SLOW; mv file live && echo >>ended"
    eventually has began 1
    ctl put a 2
    eventually has file 2
    touch go
    eventually has_lines ended 2
    refute grep failed said
}

@test "a stop reaches a reload beside a check, and the reload stays pending" {
    start_single
    ctl put a 1
    job render template file --reload "trap 'touch stopped; exit' TERM; $SLOW" \
        --check "grep -q 1 \"\$DISTDB_FILE\" || { $SLOW; }"
    eventually has began 1
    ctl put a 2
    eventually has_lines began 2
    kill "$helper"
    refute wait "$helper"
    [[ -e stopped && -e .file.reload && $(<file) == 1 ]]
}

# Each case takes 30 s, so they run side by side.
@test "after 30 s, newer content stops a hung check, but no reload" {
    start_single
    for key in a same; do ctl put $key 1; done
    echo '{{same}}' >same.template
    hang='! grep -qx 2 "$DISTDB_FILE" || { echo >>hung; exec tail -f /dev/null; }'
    job render template file --check "$hang" --reload "$SLOW; echo >>ended"
    eventually has began 1
    began=$SECONDS
    ctl put a 2
    ctl put same 2
    job render same.template same --check 'echo >>hung; exec flock -F held tail -f /dev/null'
    eventually has_lines hung 2
    ctl put a 3
    WAIT_SECONDS_MAX=$((30 + WAIT_SECONDS_MAX)) eventually has file 3
    [ $((SECONDS - began)) -ge 30 ]
    [ "$(grep -c 'timed out, and newer content is waiting' said)" = 1 ]
    refute flock -n held true
    touch go
    eventually has_lines ended 2
    [ "$(xargs <began)" = '1 3' ]
}

@test "a reload that ends during a check is noticed" {
    start_single
    ctl put a 1
    job render template file --reload "$SLOW; echo \$\$ >>ended" --check '[ ! -e file ] || {
        touch go; until [ -s ended ] && [ ! -e "/proc/$(head -n 1 ended)" ]; do :; done; }'
    eventually has began 1
    ctl put a 2
    eventually has_lines ended 2
    eventually test ! -e .file.reload
}

@test "an interrupted check or reload is not done, even if it exits with 0" {
    start_single
    ctl put a 1
    for hook in check reload; do
        job render template file "--$hook" "trap 'exit 0' TERM; touch $hook; tail -f /dev/null & wait"
        eventually test -e $hook
        kill "$helper"
        refute wait "$helper"
        [[ $hook == reload || ! -e file ]]
    done
    ctl render template file --once --reload 'touch reloaded'
    [ -e reloaded ]
}
