#!/usr/bin/env bats
# How batch reads its input: quotes, values of several lines, and faults in both.

load common

mode=raft

prepare() {
    start_single
    ctl put keep 1
}

@test "what jq and printf %q have quoted is stored, and no line of it runs" {
    value=$'it\'s K\xc3\xb6ln\r\ndelete keep\n\n# \\ '
    {
        jq -rn --arg value "$value" '@sh "put jq \($value)"'
        LC_ALL=C printf 'put %s %q\n' c "$value" blank 'a ' bytes $'\xff\x01'
        printf '%s\r\n' "put crlf \\" "  'one" "delete keep'"
        printf '%s\n' '{' '"op": "put", "key": "json",' '"value": "1" }'
    } >commands
    expect 0 ctl batch -f commands
    [ "${#lines[@]}" = 6 ]
    holds node1 jq "$value"
    holds node1 c "$value"
    holds node1 blank 'a '
    holds node1 bytes $'\xff\x01'
    holds node1 crlf $'one\ndelete keep'
    holds node1 json 1
    holds node1 keep 1
}

@test "the rest of a value that can't be read never runs" {
    for start in "put k 'open" 'put k "open' "put k \$'open" "put k 'it's here" 'put k <<END' \
        "put k 'the users' files:" 'put k "a 5" disk' 'put k<<END' '{"op":"put","key":"k","value":"5" disk' \
        $'put k it\'s\nput l \'one' '{"op":"put","key":"k","value":"open'; do
        run --separate-stderr ctl batch <<<$'put before 1\n'"$start"$'\ndelete keep\nend'
        [[ $status != 0 && ${#lines[@]} = 2 && $stderr == *'line 2: '*'no later line was run'* ]]
    done
    expect 2 ctl batch <<<$'jump \'\ndelete keep\'\n{"op"\nget keep'
    [[ ${#lines[@]} = 3 && ${lines[2]} == $'ok\t1' ]]
    expect 65 ctl batch <<<$'get keep\nput k \'K\xf6ln\ndelete keep\'\nget keep'
    [[ $output == $'ok\t1' && $stderr == *'line 2 is not UTF-8'* ]]
}

@test "the longest value fits however it is quoted, and a longer one does not run" {
    { printf "put k \$'" && yes '\001' | head -n 1048576 | tr -d '\n' && echo "'"; } >commands
    { printf "put k '" && head -c 1572864 /dev/zero | tr '\0' x && printf "\ndelete keep'\n"; } >>commands
    expect 65 ctl batch -f commands
    [[ ${#lines[@]} = 2 && ${lines[1]} == *too_large* ]]
    [ "$(ctl get k -o raw | wc -c)" = 1048576 ]
    expect 65 ctl batch < <(printf "put k '\n" && head -c 17M /dev/zero | tr '\0' x && printf "\ndelete keep'\n")
    [[ $stderr == *'line 1: '*'16 MiB'* ]]
    holds node1 keep 1
}

@test "a coprocess answers each command before the next is complete" {
    coproc ctl batch 3>&- 4>&-
    printf '%s\n' 'get keep' "put k 'one" >&"${COPROC[1]}"
    read -rt "$WAIT_SECONDS_MAX" answer <&"${COPROC[0]}"
    [ "$answer" = $'ok\t1' ]
    printf '%s\n' "two'" >&"${COPROC[1]}"
    read -rt "$WAIT_SECONDS_MAX" answer <&"${COPROC[0]}"
    holds node1 k $'one\ntwo'
    helpers+=("$COPROC_PID")
    input=${COPROC[1]}
    exec {input}>&-
}
