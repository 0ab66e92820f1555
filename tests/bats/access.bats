#!/usr/bin/env bats
# Access control at the socket, tested with real Unix users.

load common

mode=raft

# Users without a name, and a group.
deploy=70001
other=70002
ops=70100

prepare() {
    setpriv --reuid nobody true 2>/dev/null || skip "only root can act as other users"
    chmod a+x "$BATS_RUN_TMPDIR"
    # They may not be allowed to enter the checkout.
    mkdir bin
    ln "$bin/distdbctl" bin 2>/dev/null || cp "$bin/distdbctl" bin
    export PATH=$dir/bin:$PATH DISTDB_SOCKET_MODE=0666 DISTDB_NODE=node1
}

run_as() {
    setpriv --reuid "$1" --regid 70000 --groups "${groups:-70000}" "${@:2}"
}

as() {
    run_as "$1" distdbctl "${@:2}"
}

# A command is refused for want of this right.
lacks_right() {
    expect 77 as "${@:2}"
    [[ $stderr == *"lacks the right $1"* ]] || { echo "$stderr" && false; }
}

peak_mib() {
    awk '/VmHWM/ { print int($2 / 1024) }' "/proc/${pids[node1]}/status"
}

allow() {
    ctl access allow --yes "$@" >/dev/null
}

@test "three users have their rights on every node, also after a restart" {
    start_cluster 3
    ctl put secret s
    ctl access allow nobody read config/
    ctl access allow $deploy read,write config/
    ctl access allow @$ops admin
    restart_cluster 3
    for DISTDB_NODE in node1 node2 node3; do
        ctl get secret
        as $deploy put config/x "$DISTDB_NODE"
        [ "$(as nobody get config/x)" = "$DISTDB_NODE" ]
        lacks_right write nobody put config/x evil
        lacks_right admin nobody member remove node3
        lacks_right read $deploy get secret
        lacks_right read $other get config/x
        groups=$ops as $other get secret
    done
    [ "$(ctl access check nobody read config/x)" = 'allowed by the rule: nobody read config/' ]
    expect 77 ctl access check nobody write config/x
    ctl access remove nobody
    expect 1 ctl access remove nobody
}

@test "rules apply to binary keys by their bytes, and hidden ones are not counted" {
    start_single
    allow $deploy read,write app/
    for key in 'app\x00' 'app\xff' 'a\x00'; do ctl put --binary "$key" secret; done
    as $deploy put --binary 'app/\xff' v
    lacks_right read $deploy get --binary 'app\xff'
    lacks_right write $deploy delete --binary --start app/ --end 'app0\x00'
    [ "$(as $deploy list --binary --keys)" = 'app/\xff' ]
    [ "$(as $deploy watch --binary --from 1 --count 1)" = $'put\tapp/\\xff\tv' ]
    expect 0 as $deploy list
    [[ $stderr == *'left out: 1;'* ]]
    [ "$(as $deploy delete --binary --prefix 'app/\xff')" = 1 ]
}

@test "a user without rights can only ask how the cluster is" {
    start_single --enable-faults
    allow $deploy read
    for command in 'get k' 'put k v' 'delete k' list 'history k' 'incr k' 'diff 1' 'watch k' \
        'wait key k' 'lease grant 5s' 'lease list' 'lock k -- true' 'leader k' 'compact 1' export \
        'mode set c/ causal' 'member invite' 'member invitations' 'member rotate-key' \
        'fault isolate' 'access allow nobody admin' "access check $deploy read k" 'access list'; do
        echo "$command"
        # shellcheck disable=SC2086  # Its words.
        lacks_right '' nobody $command
    done
    as nobody status
}

@test "the right to write tells nothing of a value" {
    start_single
    allow nobody write drop/
    as nobody put drop/k 1
    lacks_right read nobody put drop/k 2 --if-value 1
    lacks_right read nobody put drop/k 2 --previous
    lacks_right read nobody incr drop/k
    lacks_right read nobody txn 'get drop/k'
    lacks_right write nobody delete --prefix dro
}

@test "a reader leaves nothing in the tables of writers" {
    start_single
    allow nobody read
    as nobody txn 'get k'
    expect 77 as nobody txn --once nightly 'get k'
    ctl put k v --once nightly
    expect 2 allow nobody write ''
}

@test "watches that see a part of a change share it" {
    start_single
    allow nobody read key/
    seq -f 'put key/%05.0f v' 2000 | ctl batch >/dev/null
    ctl put kept-secret v
    seq -f '{"id":%.0f,"op":"watch","prefix":"k"}' 500 >watches
    background run_as nobody socat OPEN:watches,ignoreeof'!!STDOUT' "UNIX:$(socket node1)" >seen
    eventually grep -q '"id":500' seen
    ctl delete --start k --end l
    eventually grep -q key/00001 seen
    [ "$(peak_mib)" -lt 150 ]
}

@test "lists and watches show only what may be read, and only as long as it may" {
    start_single
    allow $deploy read
    allow nobody read b/
    for key in a b/1 b/2 c; do ctl put $key v; done
    [ "$(as nobody list | cut -f 1 | xargs)" = 'b/1 b/2' ]
    [ "$(as nobody call list '{"count_only":true}' | jq .result.count)" = 2 ]
    [ "$(as nobody call list '{"limit":2}' | jq .result.next)" = null ]
    background as nobody watch '' --prefix --initial -o json >seen
    eventually grep -q b/2 seen
    ctl txn 'put c w; put b/3 w'
    eventually grep -q b/3 seen
    ctl access remove nobody
    ctl put b/4 v
    wait "$helper" || code=$?
    [ "$code" = 77 ]
    [ "$(jq -r '.key // empty' seen | xargs)" = 'b/1 b/2 b/3' ]
}

@test "a lease belongs to the user who made it" {
    start_single
    allow @70000 read,write,lock
    lease=$(as $deploy lease grant 1h)
    expect 77 as nobody lease revoke "$lease"
    expect 77 as nobody lease show "$lease"
    expect 77 as nobody put k v --lease "$lease"
    [ -z "$(as nobody lease list -o json)" ]
    as nobody lock job -- true
    as $deploy put k v --lease "$lease"
    as $deploy lease revoke "$lease"
}

@test "history, watches and the log name node and user" {
    start_cluster 2
    allow nobody write
    ctl --node node2 mode set c/ causal
    ctl put c/ready v
    background ctl watch '' --prefix --initial -o json >seen
    eventually grep -q c/ready seen
    as nobody --node node2 put k hidden
    as nobody --node node2 put c/k hidden
    [ "$(ctl history k | cut -f 4)" = nobody@node2 ]
    eventually grep -q '"c/k"' seen
    eventually grep -q '"k"' seen
    [ "$(jq -r 'select(.value == "hidden") | .user + "@" + .node' seen | uniq)" = nobody@node2 ]
    as nobody delete --prefix k
    eventually grep -q 'node1.*nobody.*delete' node1.log
    refute grep -q hidden ./*.log
}

@test "a cluster without a log has no rules" {
    mode=broadcast start_single
    refute allow nobody read
    as nobody put k v
}

@test "one user's flood leaves capacity for the others" {
    start_single
    allow @70000 read,write
    # It sends without end, and never reads.
    flood() {
        yes '{"op":"put","key":"flood","value":"v"}' | run_as $other socat -u - "UNIX:$(socket node1)"
    }
    for _ in {1..16}; do background flood; done
    eventually holds node1 flood v
    # Counted in writes, not in time: the machine may be slow. Without turns, each request would
    # wait for thousands.
    as $deploy bench --clients 1 --keys 1 --duration $((2 * slowness))s --keep
    overtaken=$(ctl history "$(ctl list bench/ | cut -f 1)" | awk 'NR > 1 { print $1 - last } { last = $1 }' |
        sort -n | awk '{ all[NR] = $1 } END { print all[int((NR + 1) / 2)] }')
    echo "overtaken by $overtaken"
    [ "$overtaken" -lt 1000 ]
    [ "$(peak_mib)" -lt 640 ]
}

@test "distdbctl tells a stranger's socket nothing" {
    mkdir -m 1777 open
    background run_as nobody socat -u UNIX-LISTEN:open/socket,fork STDOUT >heard
    eventually test -S open/socket
    unset DISTDB_NODE
    expect 77 ctl --socket open/socket put password secret
    [[ $stderr == *'--daemon-user nobody'* ]]
    background ctl --socket open/socket --daemon-user nobody put password public
    eventually grep -q public heard
    refute grep -q secret heard
    # Nor is it enough to own a directory far above.
    install -d -o nobody home home/run home/run/node1
    mv open/socket home/run/node1/control.sock
    expect 77 ctl --runtime-dir home/run put password secret
}

@test "the daemon follows no link in its runtime directory, and refuses a stranger's" {
    echo precious >victim
    install -d -o nobody run/node1
    ln -s "$dir/victim" run/node1/lock
    refused --node node1 --bootstrap --listen 127.0.0.1:0 --data-dir data
    [[ $stderr == *'belongs to uid'* ]]
    chown root run/node1
    mv run/node1/lock run/node1/peer.addr
    background "$bin/distdbd" --node node1 --bootstrap --listen 127.0.0.1:0 --data-dir data
    eventually answers node1
    [ "$(cat victim)" = precious ]
}

@test "a user's writes that wait for a thin link do not hold up its reads" {
    start_cluster 2 --enable-faults --election-timeout 10s
    eventually has_voters node1 2
    head -c 500000 /dev/zero | tr '\0' v >value
    ctl --node node2 fault rate node1 10K
    # The first fills the link, and the others wait for it.
    refute as nobody --node node2 --timeout $((200 * slowness))ms put a <value
    background run_as nobody distdbctl --node node2 --timeout $((60 * slowness))s put b "$(head -c 100000 value)"
    refute as nobody --node node2 --timeout $((200 * slowness))ms put c <value
    as nobody --node node2 --timeout $((10 * slowness))s live
}

@test "--host runs over ssh, with the rights of the user there" {
    start_single
    allow nobody read,write,lock far/
    cat >bin/ssh <<'END'
#!/bin/sh
[ "$1 $2 $3" = '-T -- web1' ] || exit 255
echo 'Welcome!'
exec setpriv --reuid nobody sh -c "$4"
END
    chmod +x bin/ssh
    ctl --host web1 put 'far/a b' "it's \$HOME"
    [ "$(ctl -H web1 get 'far/a b')" = "it's \$HOME" ]
    expect 1 ctl -H web1 get far/none
    expect 77 ctl -H web1 get near
    [ "$(ctl -H web1 lock far/job -- id -u)" = 0 ]
    expect 68 ctl -H nowhere get k
    [[ $stderr == *'ssh nowhere'* ]]
}

@test "a watch over ssh goes on after a restart, even if a login takes longer than an attempt" {
    start_single
    printf '%s\n' '#!/bin/sh' 'timeout 1.5 tail -f /dev/null' 'exec sh -c "$4"' >bin/ssh
    chmod +x bin/ssh
    ctl put k before
    background distdbctl -H web1 watch k --initial >seen
    eventually grep -q before seen
    kill_node node1
    start_node node1
    ctl put k after
    eventually grep -q after seen
}

@test "a user can't renew a lease that holds only what a removed rule has allowed" {
    start_single
    allow $deploy write services/
    allow $deploy write other/
    lease=$(as $deploy lease grant 1h)
    as $deploy put services/a v --lease "$lease"
    as $deploy lease renew "$lease"
    ctl access remove $deploy write services/
    lacks_right 'write or lock' $deploy lease renew "$lease"
    expect 7 as $deploy explain services/a
    [ "$(as $deploy lease revoke "$lease")" = 1 ]
}

@test "only a static daemon warns that it can't look up names in LDAP, and only once" {
    echo 'passwd: files ldap' >nsswitch.conf
    unshare --mount mount --bind nsswitch.conf /etc/nsswitch.conf || skip 'it needs a bind mount'
    background unshare --mount sh -c 'mount --bind nsswitch.conf /etc/nsswitch.conf && exec "$@"' \
        sh "$bin/distdbd" --node node1 --listen 127.0.0.1:0 --data-dir data --bootstrap 2>node1.log
    eventually allow @70000 write
    as $deploy put k v
    as $other put k v
    expected=1
    if ldd "$bin/distdbd" | grep -q 'libc\.so'; then expected=0; fi
    kill "$helper" && wait "$helper"
    [ "$(grep -c "static distdbd can't query ldap" node1.log)" = $expected ]
}
