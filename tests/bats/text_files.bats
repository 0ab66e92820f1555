#!/usr/bin/env bats
# Files as editors and shells save them: byte order marks, CRLF and UTF-16.

load common

mode=raft

ENCODINGS=(UTF-8 UTF-16LE UTF-16BE)

# Prints the lines as Windows saves them: with a mark and CRLF, in this encoding.
saved() {
    { printf '\xef\xbb\xbf' && printf '%s\r\n' "${@:2}"; } | iconv -f UTF-8 -t "$1"
}

@test "batch, import, call and sessions read every encoding, and put keeps its bytes" {
    start_single
    for encoding in "${ENCODINGS[@]}"; do
        saved "$encoding" "put $encoding/a Köln" "put $encoding/b 2" | ctl batch
        saved "$encoding" "{\"key\":\"$encoding/c\",\"value\":\"🔑\"}" >file
        ctl import file
        [ "$(ctl list "$encoding/" | cut -f 2 | xargs)" = 'Köln 2 🔑' ]
        ctl --session session put value <file
        saved "$encoding" "$(cat session)" >edited
        ctl --session edited get value -o raw | cmp - file
    done
    for encoding in UTF-16LE UTF-32; do
        expect 65 ctl batch < <(printf 'get UTF-8/a\n' | iconv -t $encoding)
        [[ -z $output && $stderr == *'line 1 contains NUL'*iconv* ]]
    done
    ctl call get "$(saved UTF-8 '{"key":"UTF-8/a"}')" | grep -q Köln
    expect 65 ctl batch -f <(printf '\xff\xfeg\0e')
    [[ $stderr == *UTF-16* ]]
}

@test "a template may have a mark, be UTF-16, or have Latin-1 outside its tags" {
    start_single
    printf 'put cfg/%s\n' 'a 1' 'b 2' | ctl batch
    for encoding in "${ENCODINGS[@]}"; do
        saved "$encoding" '{{#each cfg/}}' 'server {{value}}' '{{/each}}' >template
        ctl render template out --once
        printf 'server %s\r\n' 1 2 | cmp - out
    done
    printf '# K\xf6ln\nport {{cfg/a}}\n' >template
    ctl render template out --once
    printf '# K\xf6ln\nport 1\n' | cmp - out
}

@test "a token may have a mark, quotes and a comment around it" {
    start_single
    saved UTF-8 "$(invite node1)" >node2.token
    saved UTF-16LE '# for node3' " \"$(invite node1)\" " '' >node3.token
    for node in node2 node3; do
        chmod 0600 $node.token
        start_node $node --join-file $node.token
    done
    wait_for node1 members=3
}

@test "import names the right tool for a backup and a compressed file" {
    start_single
    ctl put k v
    ctl backup saved
    expect 65 ctl import saved
    [[ $stderr == *'distdbd --restore'* ]]
    expect 65 ctl import <(ctl export | gzip)
    [[ $stderr == *zcat* ]]
}
