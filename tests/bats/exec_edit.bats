#!/usr/bin/env bats
# exec, export --format env, and edit.

load common
load jobs

mode=raft

prepare() {
    start_single
    export DISTDB_NODE=node1
}

@test "exec passes values as text, and refuses keys that would be left out" {
    ctl put app/db/host '$(x) y'
    expect 9 ctl exec app/ --upper -- sh -c 'cat; echo "$DB_HOST"; exit 9' <<<input
    [ "$output" = $'input\n$(x) y' ]
    ctl put app/ld-preload x
    expect 65 ctl exec app/ --upper -- true
    [[ $stderr == *'--allow LD_PRELOAD' ]]
    ctl put app/PATH /none
    [ "$(ctl exec app/ --allow PATH -- /bin/sh -c 'echo "$PATH"')" = /none ]
    ctl delete app/PATH
    expect 127 ctl exec app/ -- no-such-program
    ctl put app/db_host other
    expect 65 ctl exec app/ -- true
    [[ $stderr == *'app/db/host and app/db_host'* ]]
    printf 'a\0b' | ctl put nul/A
    expect 65 ctl exec nul/ -- true
}

@test "exec protects what makes a program load code, and export also what a shell would use" {
    for name in ENV EDITOR VISUAL PAGER PS1 PS2 PROMPT_COMMAND PYTHONSTARTUP LD_SDK_KEY GIT_SSH_PORT; do
        echo "${name,,}: production" | ctl apply - app/ --from yaml --prune
        [ "$(ctl exec app/ --upper -- printenv $name)" = production ]
        expect 65 ctl export app/ --upper --format env
        [[ $stderr == *"--allow $name" ]]
    done
    for name in PS4 BASH_ENV LD_AUDIT LD_LIBRARY_PATH GIT_SSH_COMMAND LUA_INIT_5_4; do
        echo "$name: x" | ctl apply - app/ --from yaml --prune
        expect 65 ctl exec app/ -- true
        expect 65 ctl export app/ --format env
    done
}

@test "exec --restart ends the old processes first, and outlasts bad keys" {
    ctl put app/A_B 1
    expect 9 ctl exec app/ --restart -- sh -c 'exit 9'
    [[ $stderr != *--rollout* ]]
    echo '[ "$A_B" != 1 ] || trap "" TERM; echo "$A_B" >>runs; exec tail -f /dev/null' >service
    job exec app/ --restart --kill-after $((200 * slowness))ms -- flock -n held sh service
    eventually has_lines runs 1
    ctl put app/A-B 2
    eventually grep -q 'both set A_B' said
    ctl delete --prefix app/
    eventually grep -q 'no key has the prefix.*keeps its old variables' said
    ctl put app/A_B 3
    eventually has_lines runs 2
    grep -q 'did not end within --kill-after' said
    kill "$helper"
    wait "$helper" || code=$?
    [[ $code == 143 && $(xargs <runs) == '1 3' ]]
    refute grep -e --rollout said
}

@test "exec --restart suggests --rollout when a change makes the command fail" {
    ctl put app/A good
    job exec app/ --restart -- sh -c '[ "$A" = good ] || exit 9; touch up; exec tail -f /dev/null'
    eventually test -e up
    ctl put app/A bad
    wait "$helper" || code=$?
    [ "$code" = 9 ]
    grep -q 'failed after its variables changed.*--rollout' said
}

@test "exec --restart blames no change if its command is stopped, as by ExecStop=" {
    ulimit -c 0
    for signal in TERM QUIT; do
        rm -f up
        ctl put app/A first
        job exec app/ --restart -- env --default-signal \
            sh -c '[ "$A" = first ] || kill -s "$A" $$; touch up; exec tail -f /dev/null'
        eventually test -e up
        ctl put app/A $signal
        wait "$helper" || code=$?
        [ "$(kill -l "$code")" = $signal ]
    done
    refute grep -e --rollout said
}

@test "a shell and import read an exported .env file alike" {
    values=('' plain ' a #b' '$HOME `x`' "it's \"\$x\" \`x\`" $'C:\\temp\\' $'a\nö\n' '~')
    for at in "${!values[@]}"; do ctl put "a/V$at" -- "${values[at]}"; done
    ctl export a/ --format env >a.env
    ctl import a.env --prefix b/
    for at in "${!values[@]}"; do
        [ "$(sh -c ". ./a.env; printf %s. \"\$V$at\"")" = "${values[at]}." ]
    done
    diff <(ctl list a/ | cut -c 2-) <(ctl list b/ | cut -c 2-)
    ctl put a/Z $'\r'
    expect 65 ctl export a/ --format env
    [ -z "$output" ]
}

@test "edit stores a change, or keeps the text" {
    mkdir drafts
    export TMPDIR=$PWD/drafts VISUAL=''
    EDITOR='echo first >' ctl edit k
    ctl get k -o raw | cmp - <(printf first)
    EDITOR='echo >>' expect 0 ctl edit k
    [[ $stderr == *unchanged* ]]
    ctl put k $'line\n' --ttl 1h
    EDITOR='cat >>' ctl edit k <<<typed
    ctl get k -o json | jq -e '.lease and .value == "line\ntyped\n"'
    refute compgen -G 'drafts/distdb-*'
    EDITOR="'$bin/distdbctl' put k theirs; echo mine >" expect 3 ctl edit k
    draft=$(grep -o "$TMPDIR/[^ ;]*" <<<"$stderr")
    [[ $(<"$draft") == mine && $(stat -c %a "$draft") == 600 ]]
    EDITOR='echo aborted >"$1"; false' expect 1 ctl edit k
    [[ $stderr == *"$TMPDIR"* && $(ctl get k) == theirs ]]
}

@test "a shell that reads an exported .env file runs nothing" {
    shells=(bash dash)
    names=$(bash --norc -ic 'compgen -v' 2>/dev/null)
    if command -v zsh >/dev/null; then
        shells+=(zsh)
        names+=$'\n'$(zsh -fc 'print -l ${(k)parameters}')
    fi
    value='path[$(: >ran)1]'
    mapfile -t names < <(grep -E '^[A-Za-z][A-Za-z_]*$' <<<"$names"$'\nERRNO\nPLAIN' | sort -u)
    for name in "${names[@]}"; do echo "put a/$name/$name '$value'"; done | ctl batch >/dev/null
    output=$(for name in "${names[@]}"; do ctl export "a/$name/" --format env 2>>refused || true; done)
    [[ $(<refused) == *'--allow OPTIND'* && $output == *"PLAIN='$value'"* ]]
    # An assignment to a read-only variable ends a shell, so each line gets its own.
    for shell in "${shells[@]}"; do
        "$shell" -c 'while read -r line; do (eval "$line"); done' <<<"$output" 2>/dev/null || true
        [ ! -e ran ]
    done
    printf 'put b/%s\n' 'UID 1000' 'RANDOM OTHER' 'PROMPT costs\ $5' | ctl batch
    expect 65 ctl export b/ --format env
    [ "$(ctl export b/ --format env --allow RANDOM)" = $'PROMPT=\'costs $5\'\nRANDOM=OTHER\nUID=1000' ]
    [ "$(ctl exec b/ -- printenv RANDOM)" = OTHER ]
    printf 'put c/%s\n' 'PERIOD daily' 'BAUD X' 'X 1' "TMOUT '$value'" | ctl batch
    for name in BAUD TMOUT; do
        expect 65 ctl export c/ --format env
        [[ $stderr == *"--allow $name" ]]
        ctl delete c/$name
    done
    [ "$(ctl export c/ --format env)" = $'PERIOD=daily\nX=1' ]
}
