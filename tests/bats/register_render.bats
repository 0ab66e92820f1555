#!/usr/bin/env bats
# register and render: they track the current state, and survive outages of distdb.

load common
load locks
load jobs

@test "register: the entry stands while the command runs, and goes with it" {
    expect 0 ctl register web web1:80 -- "$bin/distdbctl" list services/web/
    [ "$output" = $'services/web/node1\tweb1:80' ]
    expect 7 ctl register web a --instance b -- sh -c '[ "$DISTDB_KEY" = services/web/b ] && exit 7'
    job register web a --ttl 1h -- ./work service
    eventually holds_lock service
    kill -KILL "$(command_of service)"
    end_of "$helper"
    [ "$code" = 137 ]
    [ -z "$(ctl list services/)" ]
    expect 127 ctl register web a -- ./missing
    ctl mode set services/ causal
    expect 65 ctl register web a -- touch started
    [ ! -e started ]
}

@test "register: it stands only while the check passes, and a check that hangs fails" {
    job register web a --ttl 1h --check-every 50ms --check-timeout $((2 * slowness))s \
        --check '[ ! -e hang ] || setsid -w ./kin check; test -e well' -- ./work service
    eventually grep -q 'check fails: exit code 1' said
    lacks node1 services/web/node1
    touch well
    eventually holds node1 services/web/node1 a
    touch hang
    eventually lacks node1 services/web/node1
    rm hang
    eventually holds node1 services/web/node1 a
    [ ! -e "/proc/$(cat kin-check)" ]
}

@test "register: the service runs on while it is cut off, and its entry comes back" {
    job register web a --ttl $((2 * slowness))s -- ./work service
    eventually holds_lock service
    for fault in cut_off stopped; do
        strike $fault "$helper"
        eventually lacks node2 services/web/node1
        ctl fault heal
        kill -CONT "$helper"
        eventually holds node2 services/web/node1 a
    done
    ctl delete services/web/node1
    eventually holds node2 services/web/node1 a
    refute is_dead "$(command_of service)"
}

@test "register: kill -9 takes the service along, and a successor needs no TTL" {
    job register web old --ttl 1h -- ./work service setsid
    eventually test -s kin-service
    kill -KILL "$helper"
    eventually is_dead "$(cat kin-service)"
    expect 0 ctl register web new -- "$bin/distdbctl" get services/web/node1
    [ "$output" = new ]
}

has() {
    [ "$(cat "$1" 2>/dev/null)" = "$2" ]
}

@test "render: once for a burst, not without a change, and not with a missing key" {
    echo '{{port}}{{#each web/}} {{key}}={{value}}{{/each}}' >template
    ctl put port 80
    job render template file --settle $((1 * slowness))s --reload 'cat file >>reloads'
    eventually has reloads 80
    printf 'put web/%s\n' 'a 1' 'b 2' 'c 3' | ctl batch
    eventually has reloads $'80\n80 a=1 b=2 c=3'
    ctl delete port
    eventually grep -q 'missing key: port; file stays' said
    has file '80 a=1 b=2 c=3'
    ctl put port 80
    eventually grep -q 'up to date again' said
    has_lines reloads 2
}

@test "render: --once keeps mode and link, and refuses what is wrong" {
    echo '{{a}}' >template
    expect 1 ctl render template file --once
    [ ! -e file ]
    ctl put a 1
    install -m 640 /dev/null real
    ln -s real file
    ctl render template file --once
    has real 1
    [ "$(stat -c %a real)" = 640 ]
    expect 2 ctl render template template
    expect 66 ctl render missing file
    expect 73 ctl render template missing/file
    echo '{{#each a/}}' >template
    expect 65 ctl render template file
}

@test "render: a reload that failed or was killed is not lost" {
    echo '{{a}}' >template
    ctl put a 1
    job render template file --reload 'exec ./work reload'
    eventually holds_lock reload
    kill -KILL "$helper"
    job render template file --reload 'echo >>tries; test -e well && cp file loaded'
    eventually test -s tries
    ctl delete a
    eventually grep -q 'missing key' said
    touch well
    eventually has loaded 1
    ctl put a 1
    eventually test ! -e .file.reload
    ctl render template file --once --reload false
}

@test "render: it never shows half of a transaction, and follows keys of all modes" {
    ctl mode set c/ causal
    echo '{{a}} {{z}}{{#each c/}} {{value}}{{/each}}' >template
    ctl txn 'incr a; incr z'
    count() { while ctl txn 'incr a; incr z' >/dev/null; do :; done; }
    background count
    job --node node2 render template file --settle 1ms --reload 'cat file >>seen'
    has_many() { [ "$(wc -l <seen)" -ge 20 ]; }
    eventually has_many
    kill -- "-${helpers[0]}"
    eventually ctl put c/1 causal
    eventually grep -q ' causal$' file
    awk '$1 != $2 { exit 1 }' seen
}

@test "render: it catches up after a partition, and after its node was killed" {
    unset DISTDB_TIMEOUT
    echo '{{a}}' >template
    ctl put a 1
    job render template file
    eventually has file 1
    strike cut_off
    eventually ctl --node node2 put a 2
    eventually grep -q waiting said
    ctl fault heal
    eventually has file 2
    port=$(address node1)
    strike node_killed
    eventually ctl --node node2 put a 3
    ctl --node node2 compact --keep 1ms
    listen=$port start_node node1
    eventually has file 3
}
