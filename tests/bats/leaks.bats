#!/usr/bin/env bats
# A stored value reaches a log or a readable file only if the user asks for that.

load common

mode=raft

prepare() {
    start_single
}

@test "apply and revert print values only on request" {
    good=$(ctl txn 'put app/a old; put app/b pruned' -o json | jq .revision)
    printf '%s\n' 'a: new' 'c: added' >app.yaml
    [ "$(ctl apply app.yaml app/ --prune --dry-run -v)" = $'~\tapp/a\told\tnew\n-\tapp/b\tpruned\n+\tapp/c\tadded' ]
    [ "$(ctl apply app.yaml app/ --dry-run -o json | jq -r .after)" = $'new\nadded' ]
    [ "$(ctl apply app.yaml app/ --prune --dry-run)" = $'~\tapp/a\n-\tapp/b\n+\tapp/c' ]
    [ "$(ctl apply app.yaml app/ --prune)" = $'~\tapp/a\n-\tapp/b\n+\tapp/c' ]
    [ "$(ctl revert app/a "$good" --dry-run)" = $'~\tapp/a' ]
    [ "$(ctl revert --prefix app/ "$good")" = $'~\tapp/a\n+\tapp/b\n-\tapp/c' ]
}

@test "on a terminal, a suggestion keeps a plain value" {
    run script -qec "$bin/distdbctl put k two words" /dev/null
    [[ $output == *"put k 'two words'"* ]]
}
