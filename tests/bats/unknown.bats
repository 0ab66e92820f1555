#!/usr/bin/env bats
# Exit code 74 says, once, that the write may have been applied.

load common

mode=raft

warnings() {
    grep -o 'it may have been applied; check before repeating' <<<"$stderr" | wc -l
}

@test "74 warns once when the node does not answer" {
    start_single
    kill -STOP "${pids[node1]}"
    for command in 'put k v' '-o json put k v' 'call put {"key":"k","value":"v"}' batch; do
        read -ra words <<<"$command"
        expect 74 ctl --timeout $((300 * slowness))ms "${words[@]}" <<<'put k v'
        [ "$(warnings)" = 1 ]
    done
    expect 69 ctl --timeout $((300 * slowness))ms get k
    [ "$(warnings)" = 0 ]
    kill -CONT "${pids[node1]}"
}

@test "74 warns once when the node answers unknown, and not when it answers yes" {
    cat >node <<'EOF'
#!/bin/sh
exec jq -c --unbuffered --arg applied "$(cat applied)" \
    '{id, ok: false, header: {node: "n"}, error: {code: "timeout", $applied, message: "late"}}'
EOF
    chmod +x node
    background socat UNIX-LISTEN:fake.sock,fork EXEC:./node
    eventually test -S fake.sock
    for pair in unknown:1 yes:0; do
        echo "${pair%:*}" >applied
        for command in 'put k v' 'call put {"key":"k","value":"v"}' batch; do
            read -ra words <<<"$command"
            expect 74 ctl --socket fake.sock --timeout $((2 * slowness))s "${words[@]}" <<<'put k v'
            [ "$(warnings)" = "${pair#*:}" ]
        done
    done
}
