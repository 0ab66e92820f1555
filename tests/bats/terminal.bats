#!/usr/bin/env bats
# Users' text stays text on a terminal, and keeps its bytes in a pipe.

load common

mode=raft

# ESC, BEL, CR, DEL, CSI as a character, and a right-to-left override.
TEXT=$'<\e[2J\a\r\x7f\xc2\x9b\xe2\x80\xae>'
SHOWN='<\x1b[2J\x07\r\u007f\u009b\u202e>'
# Keys can't have control characters, but they can have this one.
KEY=$'k\xe2\x80\xaek'

prepare() {
    start_single --log-level debug
    export PATH=$bin:$PATH TEXT KEY
}

# Runs a line of shell on a terminal. What that receives is in the file `screen`.
on_terminal() {
    SHELL=bash NO_COLOR=1 script -qec "stty cols 200 rows 50 -onlcr; $1" /dev/null </dev/null >screen
}

# Whether a file is UTF-8 without the override, and without controls but tab and newline.
is_harmless() {
    iconv -f UTF-8 -t UTF-8 "$1" >/dev/null &&
        refute env LC_ALL=C grep -aP '[\x00-\x08\x0b-\x1f\x7f]|\xc2[\x80-\x9f]|\xe2\x80\xae' "$1"
}

# Expects that a command shows the text, and nothing that a terminal would obey.
shows() {
    on_terminal "distdbctl $2" || true
    echo "$2: $(cat -v screen)"
    grep -qF -- "$1" screen
    is_harmless screen
}

@test "every command escapes values for a terminal" {
    ctl put k "$TEXT"
    ctl queue push q "$TEXT"
    ctl mode set c/ causal
    ctl mode set s/ causal --resolver set
    ctl put c/k "$TEXT"
    ctl add s/k "$TEXT"
    # shellcheck disable=SC2016  # The terminal's shell expands them.
    for command in 'get k' 'get k -o raw' list 'list -o raw' 'history k' 'diff 1 --prefix k' \
        'watch k --initial --count 1' 'queue list q' 'get s/k' 'get c/k --siblings' \
        'conflicts show c/k' 'txn "get k"' 'batch <<<"get k"' 'put k "$TEXT" --previous' \
        'lock l --value "$TEXT" -- distdbctl leader l'; do
        shows "$SHOWN" "$command"
    done
    ctl put raw $'\x9b2J'
    shows '\x9b2J' 'get raw'
    [ "$(ctl get k)" = "$TEXT" ]
    on_terminal 'distdbctl get k | cat'
    [ "$(<screen)" = "$TEXT" ]
    [ "$(ctl list k)" = $'k\t'"${TEXT/$'\r'/\\r}" ]
}

@test "JSON on a terminal is escaped, and keeps its meaning" {
    ctl put k "$TEXT"
    for command in 'get k -o json' 'export k 2>/dev/null' "call get '{\"key\":\"k\"}'"; do
        shows '\u007f\u009b\u202e' "$command"
        [ "$(jq -j '.value // .result.value // ""' screen)" = "$TEXT" ]
    done
}

@test "keys and names are escaped in tables, messages, completion and the log" {
    ctl put "$KEY" v
    ctl put kk v
    ctl mode set "$KEY/" causal
    # shellcheck disable=SC2016  # The terminal's shell expands them.
    for command in 'list --keys' 'mode list' 'import "$TEXT"' 'import "$TEXT" -o json' \
        '"$KEY"' 'lock l --value "$TEXT" -- distdbctl lock l -n -- true' 'lock "$KEY" -- env TERM=dumb distdbctl top -d 100ms'; do
        shows '\u202e' "$command"
    done
    # Completion gives up after half a second.
    completes() { [ "$(ctl complete -- get k)" = kk ]; }
    eventually completes
    eventually grep -q 'mode_set.*\\u202e' node1.log
    is_harmless node1.log
}

@test "the live screen of top escapes the names of locks" {
    background ctl lock "$KEY" --value "$TEXT" -- tail -f /dev/null
    eventually ctl leader "$KEY"
    background env TERM=xterm script -qefc "stty cols 120 rows 40; distdbctl top -d 100ms" screen
    eventually grep -qsF 'k\u202ek by' screen
    refute env LC_ALL=C grep -aP '\x1b\[2J|[\x07\x7f-\x9f]' screen
}

@test "get says on a terminal that a key is missing, and nothing in a pipe" {
    ctl put /cfg/a 1
    expect 1 on_terminal 'distdbctl get nope 2>said'
    [[ ! -s screen && $(<said) == 'distdbctl: there is no key nope' ]]
    on_terminal 'distdbctl get nope | cat; distdbctl get nope -q || true'
    [ ! -s screen ]
    shows 'did you mean: distdbctl list /cfg/' 'get /cfg'
    shows 'did you mean: distdbctl get /cfg/a' 'get cfg/a'
    shows 'did you mean: distdbctl list /cfg/' 'list cfg/'
}

@test "all tables on a terminal are aligned columns without borders" {
    printf '%s\n' 'put a 1' 'put longer 2' 'queue push q x' 'lease grant 1h' | xargs -L 1 distdbctl >/dev/null
    for command in status 'status -v' members 'lease list' 'mode list' list 'diff 1' 'history --prefix ""' 'queue list q'; do
        on_terminal "distdbctl $command" || true
        grep -q '[^ ]  \+[^ ]' screen
        refute env LC_ALL=C grep -P '\t|[\x80-\xff]' screen
    done
    on_terminal 'distdbctl list --end m'
    [ "$(<screen)" = $'a       1\nlonger  2' ]
    on_terminal 'distdbctl lease list'
    grep -E '^LEASE +TTL +REMAINING +KEYS$' screen
    [ "$(ctl lease list | head -n 1)" = $'lease\tttl\tremaining\tkeys' ]
}
