#!/usr/bin/env bats
# Keys of any bytes. `make compare-etcd` compares them with etcd's.

load common
load etcd

# In byte order, as `list --binary` prints them. Two are text.
KEYS=('p/\x00' 'p/a' 'p/a\x00b' 'p/a\n\\z' 'p/b' 'p/\xfe' 'p/\xff')

put_all() {
    for key in "${KEYS[@]}"; do ctl put --binary "$key" v "$@"; done
}

has_all() {
    diff <(printf '%s\n' "${KEYS[@]}") <(ctl list p/ --binary --keys "$@")
}

# So many of the longest keys, as lines of an export.
long_keys() {
    jq -nc --argjson n "$1" 'range($n) | {key_b64: ("long/" + "\u0000" * 16375 + "\(1000 + .)" | @base64), value: "v"}'
}

@test "binary keys are listed in byte order, and read and deleted as they are printed" {
    start_single
    put_all
    has_all
    has_all --at '0s ago'
    [ "$(ctl list --binary --keys --start 'p/a\x00' --end 'p/\xff' --reverse --limit 2)" = $'p/\\xfe\np/b' ]
    [ "$(ctl list 'p/a\0' --binary -o json | jq -c .key)" = '{"b64":"cC9hAGI="}' ]
    ctl list --binary --keys | while read -r key; do
        [ "$(ctl get --binary "$key")" = v ]
        ctl delete --binary "$key"
    done
    [ "$(ctl list --binary --count)" = 0 ]
    has_all --rev 8
    [ "$(ctl history --binary 'p/\xff' | cut -f 2)" = $'put\ndelete' ]
    expect 65 ctl put $'p/\xff' v
    [[ $stderr == *--binary* ]]
    expect 65 ctl get --binary 'p/\q'
    [[ $stderr == *'unknown escape at byte 3'* ]]
}

@test "without --binary, commands see the text keys, and say that there are others" {
    start_single
    lease=$(ctl lease grant 1h)
    put_all --lease "$lease"
    omits() {
        expect "$1" ctl "${@:3}"
        [[ ${#lines[@]} = "$2" && $stderr == *'binary keys left out: 5'* ]]
    }
    omits 0 2 list
    omits 0 2 list --reverse
    omits 0 2 list --at '0s ago'
    omits 0 1 list --count
    [ "$output" = 2 ]
    omits 1 2 diff 1
    omits 0 2 history --prefix p/
    omits 0 2 watch --prefix p/ --from 1 --count 2
    [ "$output" = $'put\tp/a\tv\nput\tp/b\tv' ]
    echo '{{ keys("p/") | length }}' >template
    omits 0 1 render --jinja template - --once
    [ "$output" = 2 ]
    expect 0 ctl lease show "$lease"
    [[ ${#lines[@]} = 3 && $stderr == *--binary* ]]
    expect 0 ctl list p/b
    [ -z "$stderr" ]
}

@test "watches and leases have binary keys on request" {
    start_single
    lease=$(ctl lease grant 1h)
    background ctl watch --binary --prefix 'p/a\x00' --count 2 -v >live 2>begun
    eventually grep -q watching begun
    put_all --lease "$lease"
    diff <(printf '%s\n' "${KEYS[@]}") <(ctl lease show "$lease" --binary | tail -n +2)
    diff <(printf '%s\n' "${KEYS[@]}") <(ctl watch --binary --initial --count 7 | cut -f 2)
    [ "$(ctl lease revoke "$lease")" = 7 ]
    wait "$helper"
    [ "$(cut -f 2 live)" = $'p/a\\x00b\np/a\\x00b' ]
    [ "$(ctl watch --binary 'p/\xff' --from 1 --count 1)" = $'put\tp/\\xff\tv' ]
}

@test "deleting a prefix removes exactly its binary keys, revert restores them, and apply keeps them" {
    start_single
    put_all
    expect 0 ctl delete --prefix p/ --previous
    [[ ${#lines[@]} = 2 && $stderr == *'also deleted: 5'* ]]
    ctl put --binary 'p/new\x00' v
    ctl revert --prefix p/ 8
    has_all
    expect 0 ctl apply - --from json --prefix p/ --prune <<<'{"a":"1","b":"2"}'
    [[ $stderr == *'binary keys stay'* ]]
    has_all
    ctl mode set p/causal/ causal
    [ "$(ctl delete --prefix p/)" = 7 ]
    # The second lies between that prefix and the next text.
    for key in '¿\xff' '\xc3'; do ctl put --binary "$key" v; done
    ctl txn 'delete --prefix ¿'
    [ "$(ctl list --binary --keys)" = '\xc3' ]
}

@test "binary keys stay in raft mode, and name no lock" {
    start_single
    ctl put --binary 'p/\xff' v
    ctl mode set p/a/ causal
    ctl mode set p/b/ broadcast
    refute ctl mode set p/ causal
    for key in 'p/a/\x00' 'p/b/\xff'; do
        run ! ctl put --binary "$key" v
        [[ $output == *'a binary key needs raft mode'* ]]
    done
    for line in '"op":"lock","lease":"1","name"' '"op":"watch","key"'; do
        [[ $(say node1 <<<"{$line:{\"b64\":\"AA==\"}}") == *'accepts no binary key'* ]]
    done
    [[ $(say node1 <<<'{"op":"get","key":{"b64":"?"}}') == *'invalid base64'* ]]
}

@test "export and import keep binary keys, over several pages" {
    start_single
    put_all
    long_keys 110 | ctl import
    ctl export >exported
    [ "$(tail -n 1 exported)" = '{"end":true,"lines":117}' ]
    expect 3 ctl import <(long_keys 111 | tail -n 2)
    ctl list p/ --binary -o json >listed
    [ "$(ctl delete --all)" = 117 ]
    ctl import listed
    has_all
    ctl import exported --on-conflict skip
    ctl export | cmp - exported
    ctl import "$BATS_TEST_DIRNAME/etcd/binary.json"
    [ "$(ctl get --binary '/odd/\xff')" = 2 ]
}

@test "logs, snapshots and backups keep binary keys" {
    start_single --snapshot-every 10
    background "$bin/distdbctl" backup --follow continuous
    eventually ctl backup verify continuous
    put_all
    fill node1 40
    long_keys 1 | ctl import
    start_node node2 --join "$(invite node1)"
    eventually have_one_state node1 node2
    has_all --node node2
    ctl export >exported
    ctl backup full
    is_in() { ctl backup export "$1" | cmp - exported; }
    is_in full
    eventually is_in continuous
    restart_cluster 2
    ctl export | cmp - exported
    start_node node3 --restore full
    ctl --node node3 export | cmp - exported
}

@test "the longest key has the longest values, and fills the pages of a lease" {
    start_single
    start_gateway
    long=$(printf '\\xff%.0s' {1..16383})
    lease=$(ctl lease grant 1h --id 7)
    for n in {1..8}; do ctl put --binary "$long$n" v --lease "$lease"; done
    [ "$(ctl lease show "$lease" --binary | sort -u | wc -l)" = 9 ]
    [ "$(post lease/timetolive '{"ID":7,"keys":true}' | jq '.keys | unique | length')" = 8 ]
    head -c 1572864 /dev/urandom >value
    ctl put --binary "${long}0" <value
    ctl put --binary "${long}0" --previous -o raw <value >previous
    cmp value previous
    [ "$(ctl list --binary -o json | wc -l)" = 9 ]
    ctl watch --binary --from 11 --count 1 --previous -o json | jq -r .previous_b64 | base64 -d | cmp - value
    expect 65 ctl put --binary "${long}00" v
    [[ $stderr == *16,384* ]]
}

@test "etcd's locks and elections have binary names" {
    start_single
    start_gateway
    name=$(b64 'n\x00\xff')
    for id in 1 2; do post lease/grant "{\"ID\":$id,\"TTL\":600}"; done
    follow observed election/observe "{\"name\":\"$name\"}"
    eventually has_metric 'watches 1'
    post election/campaign "{\"name\":\"$name\",\"lease\":1}"
    eventually grep -qF "$(b64 'n\x00\xff/1')" observed
    follow locked lock/lock "{\"name\":\"$name\",\"lease\":2}"
    eventually has_metric 'watches 2'
    [ ! -s locked ]
    post lock/unlock "{\"key\":\"$(b64 'n\x00\xff/1')\"}"
    for file in locked observed; do eventually grep -qF "$(b64 'n\x00\xff/2')" $file; done
}
