#!/usr/bin/env bats
# Importing from other stores, and the warnings of export and import about lost information.
# etcd/README.md describes how the files there were recorded.

load common

mode=raft

etcd=$BATS_TEST_DIRNAME/etcd

@test "the output of etcdctl is decoded: whole, pretty, and as lines" {
    start_single
    cp "$etcd/get.json" whole
    jq . whole >pretty
    jq -c '.kvs[]' whole >lines
    for file in whole pretty lines; do
        expect 0 ctl import $file --prefix $file --partial
        [[ $stderr == *'left out 1 key (/app/leased) that had leases'* ]]
        ctl list $file/ | sed "s|^$file/app/||" >listed
        printf '%s\t%s\n' bytes '\xff\xfe' empty '' host db1 text 'Köln\ntwo' | cmp - listed
    done
}

@test "an export of etcd that lacks something, or has too much, is reported" {
    start_single
    expect 0 ctl import "$etcd/none.json"
    [[ $stderr == *'no keys'* ]]
    jq '.kvs[1].key = ("k" * 16385 | @base64)' "$etcd/binary.json" >unfit.json
    expect 65 ctl import unfit.json
    [[ $stderr == *'the limit is 16,384; keys stored before: 0'*--partial* ]]
    [ "$(ctl list --count)" = 0 ]
    expect 0 ctl import unfit.json --partial
    [[ $stderr == *'left out 1 key'* && $(ctl list --count) = 1 ]]
    expect 65 ctl import "$etcd/limit.json" --from etcd
    [[ $stderr == *'etcd has more keys'*--partial* ]]
    jq 'del(.kvs[].lease)' "$etcd/keys-only.json" >keys-only.json
    expect 65 ctl import keys-only.json --prefix copy
    [[ $stderr == *--keys-only*--partial* && -z $(ctl list copy/) ]]
    ctl import keys-only.json --prefix copy --partial
}

@test "Consul's export, .env files and flat objects go below a prefix" {
    start_single
    printf '[\n\t{\n\t\t"key": "db/host",\n\t\t"flags": 0,\n\t\t"value": "ZGIx"\n\t}\n]\n' >consul
    printf '%s\n' '# settings' 'export PORT=5432' 'MOTD="good day"' >settings
    for file in consul settings <(echo '{"ratio": 1.10}'); do
        expect 0 ctl import "$file" --prefix app/
        [ -z "$stderr" ]
    done
    printf 'app/%s\t%s\n' MOTD 'good day' PORT 5432 db/host db1 ratio 1.10 | cmp - <(ctl list)
    expect 65 ctl import settings --prefix app
    [[ $stderr == *appPORT*"--prefix 'app/'"* && -z $(ctl list appP) ]]
    expect 65 ctl import <(echo /a=1) --prefix app/
    [[ $stderr == *app//a*"--prefix 'app'"* ]]
    expect 65 ctl import settings --from consul
    expect 65 ctl import <(ctl list)
    [[ $stderr == *'list -o json'* ]]
}

@test "unknown fields get a warning, and the output of list none" {
    start_single
    expect 65 ctl import <<<'{"key":"k","value":1,"ttl":"30s"}'
    [[ $stderr == *'`ttl`'*ttl_ms* ]]
    expect 0 ctl import <<<'{"key":"k","value":1,"note":"x"}'
    [[ $stderr == *'`note`'* ]]
    ctl list -o json >listed
    expect 0 ctl import listed --on-conflict overwrite
    [ -z "$stderr" ]
}

@test "import tells of a key that it stores in another mode" {
    start_single
    ctl mode set seat/ causal
    ctl put seat/7 alice --context ''
    expect 0 ctl export
    [ -z "$stderr" ]
    echo "$output" >all
    expect 0 ctl import all --prefix copy/
    [[ $stderr == *'(copy/seat/7) from causal mode were stored in raft mode'*'mode set'* ]]
    expect 0 ctl import all --on-conflict overwrite
    [ -z "$stderr" ]
}
