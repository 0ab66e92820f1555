#!/usr/bin/env bats
# The gateway as an unprivileged user.

load common
load etcd

@test "the gateway's user has more watches than open requests, and its writes go on" {
    as_packaged
    start_single --socket-mode 0666
    ctl access allow 70001 read,write
    start_gateway
    printf '{"create_request":{"key":"aw=="}}%.0s' {1..250} >creates
    # A stream creates one watch after the other, which is slow on a busy machine.
    for n in {1..20}; do follow "many$n" watch @creates; done
    count() { cat many* | grep -c "$1"; }
    eventually answers_with 5000 count '"created"'
    answers_with '{"header":*' post kv/put '{"key":"aw=="}'
    eventually answers_with 5000 count '"events"'
}

@test "clients have the rights of the gateway's user" {
    as_packaged
    start_single --socket-mode 0666
    ctl access allow --yes 70001 read,write app/
    ctl put secret 1
    start_gateway
    answers_with '{"header":*' post kv/put "{\"key\":\"$(b64 app/k)\"}"
    fails kv/put "{\"key\":\"$(b64 secret)\"}" 403 7 'etcdserver: permission denied'
    for path in kv/put kv/range; do
        [ "$(together $path "{\"key\":\""{"$(b64 app/k)","$(b64 secret)"}'"}' | jq .code | xargs)" = 'null 7' ]
    done
    holds node1 secret 1
    answers_with '{"error":{"code":7,*' post maintenance/snapshot ''
    fails kv/compaction '{"revision":2}' 403 7 'etcdserver: permission denied'
    answers_with '*"count":"1"}' post kv/range '{"key":"AA==","range_end":"AA=="}'
    follow denied watch "{\"create_request\":{\"key\":\"$(b64 secret)\"}}"
    eventually grep -q '"canceled":true.*PermissionDenied desc = etcdserver: permission denied' denied
    grep -q 'WARN.*Snapshot.*which backup requires.*distdbctl access allow 70001 admin' gateway.log
    grep -q 'WARN.*Compact.*which compact requires.*distdbctl access allow 70001 admin' gateway.log
}

@test "a gateway is not ready while its user may do nothing" {
    as_packaged
    start_single --socket-mode 0666
    start_gateway
    for probe in readyz health; do
        answers_with '*distdbctl access allow 70001 read,write*503' fetch $probe -w '%{http_code}'
    done
    for probe in livez 'health?serializable=true'; do fetch "$probe" --fail; done
    eventually grep -q 'ERROR.*may use no key.*distdbctl access allow 70001 read,write' gateway.log
    ctl access allow --yes 70001 read app/
    answers_with ok fetch readyz
}
