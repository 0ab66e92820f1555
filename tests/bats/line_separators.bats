#!/usr/bin/env bats
# Node's readline ends a line at U+2028 and U+2029, so the node sends neither as it is.

load common

prepare() {
    start_single
}

@test "replies and events escape the line and paragraph separators" {
    text=$'a\xe2\x80\xa8b\xe2\x80\xa9c'
    ctl put "$text" "$text"
    jq -nc --arg key "$text" '{op: "get", $key}, {op: "list"}, {id: $key, op: $key}' | say node1 >lines
    # shellcheck disable=SC2094  # The left side waits for what the right side writes.
    {
        echo '{"id":1,"op":"watch","prefix":"a"}'
        eventually grep -q '"id":1' lines
        ctl put a "$text"
        eventually grep -q events lines
    } | socat - "UNIX-CONNECT:$(socket node1)" >>lines
    [ "$(grep -cF 'a\u2028b\u2029c' lines)" = 4 ]
    run -1 grep -e $'\xe2\x80\xa8' -e $'\xe2\x80\xa9' lines
    [ "$(ctl get "$text")" = "$text" ]
}
