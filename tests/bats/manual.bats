#!/usr/bin/env bats
# C16: the README and the manual say what the programs do, and fit on a terminal.

load common
load examples

mode=raft

@test "the examples do what they say: part 1 of 6" {
    run_examples 1 6
}

@test "the examples do what they say: part 2 of 6" {
    run_examples 2 6
}

@test "the examples do what they say: part 3 of 6" {
    run_examples 3 6
}

@test "the examples do what they say: part 4 of 6" {
    run_examples 4 6
}

@test "the examples do what they say: part 5 of 6" {
    run_examples 5 6
}

@test "the examples do what they say: part 6 of 6" {
    run_examples 6 6
}

@test "an example that fails, or prints something else, is noticed" {
    pages() { echo "$dir/page.md"; }
    printf '## %s\n```%b\n```\n' right 'console\n$ distdbd -V\ndistdbd ...' \
        differs 'console\n$ distdbd -V\netcd ...' fails 'sh\ndistdbd --rain\ntrue' \
        'fails too' 'console\n$ distdbd --rain\n...' >page.md
    extract_examples examples
    refute refute run_example "$dir/examples/001"
    for wrong in 002 003 004; do
        refute run_example "$dir/examples/$wrong"
    done
}

@test "no example is left out of the tests" {
    pages | xargs -d '\n' awk '
        /^```/ { fence = fence ? "" : $0 }
        fence ~ /^```(sh|console)$/ || (fence == "```json" && FILENAME ~ /operations/) { next }
        (fence && fence != "```text") || (!fence && /^(    | +```)/) || (fence && /^(\$|distdb[a-z]*) /) {
            print FILENAME ":" FNR
            wrong = 1
        }
        END { exit wrong }'
}

@test "each operation's example is answered with the fields that the manual lists" {
    page=$root/distdbctl/manual/generated/operations.md
    start_cluster 3 --enable-faults
    export DISTDB_NODE=node1
    ctl mode set tags/ causal --resolver set
    ctl mode set presence/ causal
    ctl lease grant 10m --id 1a
    mapfile -t examples < <(grep '^{' "$page")
    [ ${#examples[@]} -gt 40 ]
    invitation=$(ctl member invite -o json | jq -r .invitation)
    for written in "${examples[@]}"; do
        ctl put name alice
        example=${written/5f0c93e1a7b2d648/$invitation}
        [[ $example != *queue_finish* ]] || example=$(tail -n 1 answered |
            jq -c --argjson example "$example" '$example + (.result.item | {item: .id, lease, revision})')
        # A watch goes on until it is cancelled.
        printf '%s\n' "$example" '{"op":"cancel","target":7}' | say node1 >answers
        # The first piece holds all of a backup that is so small.
        [[ $example != *backup_more* ]] || ! grep not_found answers || continue
        # Learners get their vote by themselves, so there is none to promote.
        [[ $example != *member_promote* ]] || ! grep "already a voter" answers || continue
        [[ $example != *member_swap* ]] || ! grep "already a voter" answers || continue
        is_ok <answers >>answered || { cat answers && false; }
        results+=("$(grep -B 3 -Fx "$written" "$page" | sed -n 's/.*Result: \*\*\(.*\)\*\*.*/\1/p')")
    done
    mapfile -t fields < <(jq -r '.result | keys | join(" ")' answered)
    [ ${#fields[@]} = ${#results[@]} ]
    for i in "${!results[@]}"; do
        listed=$(sed -n "/^### ${results[i]}\$/,/^##/p" "$page")
        for field in ${fields[i]}; do
            [[ $listed == *$'\n'"| \`$field\`"* ]] || { echo "${results[i]}: $field" && false; }
        done
    done
}

@test "man shows each page without a warning, within the width" {
    export LC_ALL=C.UTF-8
    ctl man .
    ls man1/distdbctl{,-put}.1 man7/distdb{,-protocol,-scripts,-trouble}.7 man8/distdbd.8
    for page in man?/*; do
        MANWIDTH=80 man --warnings -l "$page" >shown 2>warnings
        [ -s shown ] && [ ! -s warnings ] && [ "$(wc -L <shown)" -le 80 ] || { echo "$page" && false; }
    done
}

@test "help fits on a terminal, and -h is short" {
    for command in distdbctl 'distdbctl -h' 'distdbctl --help' 'distdbctl put -h' 'distdbctl lease grant -h' \
        'distdbd -h' 'distdbd --help'; do
        NO_COLOR=1 script -qc "stty cols 80 rows 24; $bin/$command" /dev/null </dev/null | tr -d '\r' >shown
        [ "$(LC_ALL=C.UTF-8 wc -L <shown)" -le 80 ]
        [[ $command == *--help ]] || [ "$(wc -l <shown)" -le 40 ]
        grep -q distdb shown
    done
    [ "$(ctl --node put lease grant --help)" = "$(ctl help lease)" ]
    for pair in uninstall=distdbd python=scripts CI=configuration bridge=configuration DistdbPeerDown=monitoring; do
        expect 2 ctl help "${pair%=*}"
        [[ $stderr == *"distdbctl help ${pair#*=} mentions it"* ]]
    done
    expect 2 ctl help rain
}

@test "each topic is among the guides, and help shows it" {
    ctl --help >guides
    for page in "$root"/distdbctl/manual/*.md; do
        topic=$(basename "$page" .md)
        [ "$topic" = distdbctl ] || grep -E "^ +help $topic( |\$)" guides
        ctl help "$topic" >shown
        head -n 1 shown | grep -F "$(sed -n '1s/^# \([^(]*\).*/\1/p' "$page")"
    done
}

@test "--help has only the lists; values and times are topics, and stay in the man page" {
    ctl --help >index
    [ "$(ctl help)" = "$(cat index)" ]
    [ "$(sed -n '/^GUIDES$/,$ { /^[A-Z]/p }' index | paste -sd ,)" = 'GUIDES,GLOBAL FLAGS,EXIT CODES,MORE' ]
    ctl man .
    for pair in values=1m30s times=1769860800; do
        refute grep "${pair#*=}" index
        grep "${pair#*=}" man1/distdbctl.1
        [[ $(ctl help distdbctl) == *"${pair#*=}"* ]]
        [[ $(ctl help "${pair%=*}") == *"${pair#*=}"* ]]
    done
}

@test "the word for a task leads to the page that has its steps" {
    for pair in rotate=cluster move=cluster migration=cluster password=security permissions=security \
        audit=security rollback=upgrading maintenance=dns signals=processes stopping=processes migrate=etcdctl; do
        expect 0 ctl help "${pair%=*}"
        [[ $output == "distdb-${pair#*=}("* ]]
    done
}

@test "the word for a task in a long page shows only its steps" {
    for pair in 'rotate=ADDING AND ROTATING' move=MOVING 'credentials=A PASSWORD' 'who=FINDING OUT' \
        'audit=FINDING OUT' rollback=DOWNGRADING; do
        expect 0 ctl help "${pair%=*}"
        [[ $(sed 1d <<<"$output" | grep -m 1 '^[A-Z]') == "${pair#*=}"* ]]
        [[ $output == *'is the full page.'* ]]
    done
}

@test "help changelog prints the changelog, which bare programs have no file for" {
    ctl help changelog | cmp - "$root/distdbd/CHANGELOG.md"
    ctl help changelog 0.7.0 | cmp - "$root/distdbd/CHANGELOG.md"
}

@test "distdbctl without a command fits on a screen of 24 lines" {
    expect 2 env NO_COLOR=1 script -qec "stty cols 80 rows 24; $bin/distdbctl" /dev/null </dev/null
    # Two lines are left for the command line and the next prompt.
    [ "$(wc -l <<<"$output")" -le 22 ]
    [[ $output == *' put '*' get '*' watch '* ]]
}

@test "the README has at most 160 lines, and all links lead somewhere" {
    [ "$(wc -l <"$root/README.md")" -le 160 ]
    while IFS=':#' read -r page link anchor; do
        target=${link:+${page%/*}/$link}
        [ -e "${target:=$page}" ] || { echo "$page: $link" && false; }
        [ -z "$anchor" ] || sed -n 's/^#* //; T; s/[^[:alnum:] -]//g; y/ /-/; p' "$target" |
            grep -ix -- "$anchor" >/dev/null || { echo "$page: $link#$anchor" && false; }
    done < <({ pages && ls "$root"/.github/*.md "$root/distdbd/CHANGELOG.md"; } |
        xargs -d '\n' grep -oP '\]\(\K(?!https:)[^)]+')
}
