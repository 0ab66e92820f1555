#!/usr/bin/env bats
# Valid commands that probably do not do what was meant get a warning, and refused ones keep their
# values out of the logs.

load common

mode=raft

prepare() {
    start_single
}

@test "lock and elect do not warn if something else decides how long they hold" {
    ctl lease grant 1m --id a
    for command in 'lock l -- true' 'lock l -c true' 'elect e v -- true' 'lock m --lease a'; do
        expect 0 sh -c "$bin/distdbctl $command </dev/null"
        [ -z "$stderr" ]
    done
    mkfifo token
    expect 0 sh -c "{ read -r _ <token; } | $bin/distdbctl lock l >token"
    [ -z "$stderr" ]
}

@test "a false transaction in etcdctl's syntax says so, and no other does" {
    claim=$'version("id") = "0"\n\nput id mine\n\nget id\n'
    expect 0 ctl txn <<<"$claim"
    [ -z "$stderr" ]
    expect 3 ctl txn <<<"$claim"
    [ "$output" = $'FAILURE\nget\tmine' ]
    expect 3 ctl txn <<<$'compares:\n'"$claim"
    [[ $output == FAILURE* ]]
    expect 3 ctl txn 'if absent id then put id mine end'
    [ -z "$output$stderr" ]
}

@test "an empty stdin does not matter to a put that has its value" {
    for line in "false | ctl put k ''" 'false | ctl put k v' 'echo | ctl put k' \
        'false | ctl put k --keep-value' \
        "echo \"put k ''\" | ctl batch"; do
        expect 0 eval "$line"
        [ -z "$stderr" ]
    done
}

# refuses_discreetly CODE WORD...: the command fails, and prints no part of the secret.
refuses_discreetly() {
    expect "$1" ctl "${@:2}" </dev/null
    [[ $output$stderr != *s3cr3t* && $stderr != *$'\n'* ]] || { echo "$stderr" && false; }
}

@test "a value that is refused for its dash is shown only on a terminal, by its first characters" {
    pem=$'-----BEGIN PRIVATE KEY-----\nMIIEs3cr3t\ns3cr3t==\n-----END PRIVATE KEY-----'
    for value in "$pem" "${pem//$'\n'/$'\r\n'}" $'---\npassword: s3cr3t' --Xk29fs3cr3t \
        -oXk29fs3cr3t $'--Xk29f\e[1ms3cr3t' $'--Xk29f\xffs3cr3t'; do
        for command in 'put k' 'put' 'set k' 'add k' 'queue push q' 'conflicts resolve k' \
            'elect e' 'register s' 'lock l --value' 'txn' '-o json put k' ''; do
            # shellcheck disable=SC2086
            refuses_discreetly 2 $command "$value"
        done
    done
    expect 2 env PEM="$pem" script -qec "$bin/distdbctl put k \"\$PEM\"" /dev/null
    [[ $output == *"'-----BEGIN...'"*"'-- -----BEGIN...'"* ]]
    expect 2 ctl batch <<<"put k '$pem'"
    [[ $output$stderr != *s3cr3t* ]]
    expect 2 ctl put k v --if-absnet
    [[ $stderr == *"'--if-absnet'"* ]]
}

@test "other refusals and suggestions do not repeat a token" {
    secret=Xk29fQ7Lm4-s3cr3t
    refuses_discreetly 2 queue push q first "$secret"
    refuses_discreetly 2 put k Bearer "$secret"
    # Pasted as it is, the suggestion stores nothing.
    PATH=$bin:$PATH refute bash -c "${stderr##*use: }"
    lacks node1 k
    refuses_discreetly 2 put --user root k -- $'-----BEGIN KEY-----\ns3cr3t'
    VALUE=-pasted PATH=$bin:$PATH bash -c "${stderr##*use: }"
    holds node1 k -pasted
    refuses_discreetly 2 put k v "--if-value=-$secret" --user root
    refuses_discreetly 2 put k "$secret" --user root
    refuses_discreetly 2 put k v --if-value "$secret" --user root
    refuses_discreetly 2 rm k --with-value "$secret"
    refuses_discreetly 2 txn "put k $secret" --user root
    refuses_discreetly 2 register s "$secret" true
    refuses_discreetly 65 txn "put k Bearer $secret"
    refuses_discreetly 65 txn "put k $secret"$'\xff'
    refuses_discreetly 65 put "k=$secret"
}
