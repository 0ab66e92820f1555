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

@test "off a terminal, no message repeats a value or what follows = in a key" {
    ctl put stored tiger
    ctl put app/password=tiger 1
    touch tiger.json
    while read -r line; do
        for format in text json; do
            run bash -c "$bin/distdbctl -o $format $line" </dev/null
            [[ -n $output && $output != *tiger* ]] || { echo "$line: $output" && false; }
        done
        run ctl batch <<<"$line"
        [[ $output != *tiger* ]] || { echo "batch $line: $output" && false; }
    done <<'END'
put password=tiger
put password=tiger x --if-exists
put password=tiger --keep-value
put "password=tiger's" x --lease 1
put password = tiger
put k big tiger
put k -- tiger extra
put k tiger --endpoints=localhost:2379
put k v --if-value tiger
put k tiger.json
put k @tiger.json
put password=tiger --endpoints=localhost:2379
kv put k tiger -flags=1
queue push q big tiger
rm k --with-value tiger
add stored tiger tiger
incr stored
get 'password=tiger*'
revert password=tiger 1
txn 'put k big tiger'
txn 'put k "big" "tiger"'
txn 'put k=tiger'
txn 'if number(stored) > 1 then get k end'
txn '{"then":[{"op":"put","key":"k","value":["tiger"]}]}'
txn '{"then":"tiger"}'
exec app/ -- true
export app/ --format env
END
}

@test "off a terminal, no parse error repeats a value" {
    echo 'password: !tiger' >app.yaml
    expect 65 ctl apply app.yaml app/
    [[ $stderr == *quotes* && $stderr != *tiger* ]]
    expect 65 ctl txn '{"then":[{"op":"put","key":"pin","value":31337}]}'
    [[ $stderr == *'integer, expected a string'* && $stderr != *31337* ]]
    expect 65 ctl import <<<'{"key":"k","value":"v","element":"tiger"}'
    [[ $stderr == *element* && $stderr != *tiger* ]]
}

@test "on a terminal, a suggestion keeps a plain value" {
    run script -qec "$bin/distdbctl put k two words" /dev/null
    [[ $output == *"put k 'two words'"* ]]
}

@test "a file that the shell creates for all keys becomes private, and one for a prefix does not" {
    ctl put password tiger
    ctl put app/port 80
    umask 022
    ctl backup >all.backup
    ctl backup - >all.dash
    ctl backup /dev/stdout >all.device
    ctl backup export all.backup >all.saved
    ctl export >all.json
    ctl export --format env >all.env
    ctl export --start a >all.range
    [ "$(stat -c %a all.* | sort -u)" = 600 ]
    ctl export app/ >part.json
    ctl export app/ --format env >part.env
    ctl backup export all.backup --prefix app/ >part.saved
    [ "$(stat -c %a part.* | sort -u)" = 644 ]
    install -m 0640 -g 70000 /dev/null shared 2>/dev/null || skip 'only root can give a file away'
    ctl backup >shared
    [ "$(stat -c %a shared)" = 640 ]
}

@test "render creates a private file, and keeps the mode of one that exists" {
    ctl put password tiger
    echo '{{password}}' >template
    chmod 644 template
    (umask 0 && ctl render template new --once)
    ctl render template wanted --once --mode 640
    install -m 664 /dev/null old
    background "$bin/distdbctl" render template old
    eventually grep -q tiger old
    rm old
    eventually grep -q tiger old
    [ "$(stat -c %a new wanted old)" = $'600\n640\n664' ]
}
