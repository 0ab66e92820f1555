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

# Each case takes 30 s, so they run side by side.
@test "a hung check or reload is stopped after 30 s, but only for newer content" {
    start_single
    for key in a same late; do ctl put $key 1; done
    for key in same late; do echo "{{$key}}" >$key.template; done
    cp same.template hup.template
    hang='! grep -qx 1 "$DISTDB_FILE" || { echo >>hung; exec tail -f /dev/null; }'
    began=$SECONDS
    job render same.template same --reload 'echo >>hung; exec flock -F held tail -f /dev/null'
    same=$helper
    job render hup.template hup --reload "$hang"
    hup=$helper
    job render late.template late --reload "$hang"
    job render same.template once --once --reload "$hang"
    once=$helper
    job render template reloaded --reload "$hang; cat reloaded >>reloads"
    job render template checked --check "$hang"
    eventually has_lines hung 6
    ctl put a 2
    ctl put same 1
    WAIT_SECONDS_MAX=$((30 + WAIT_SECONDS_MAX)) eventually has reloads 2
    [ $((SECONDS - began)) -ge 30 ]
    eventually has checked 2

    ctl put late 2
    eventually has late 2
    echo new >hup.template
    kill -HUP "$hup"
    eventually has hup new
    [ "$(grep -c 'timed out, and newer content is waiting' said)" = 4 ]
    kill -0 "$once"
    refute flock -n held true
    # A stop signal still reaches an overdue reload.
    kill "$same"
    eventually flock -n held true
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
