# Host names that a test controls.
# shellcheck shell=bash disable=SC2034  # The tests use $net.

# Later daemons read the files hosts, resolv.conf and nsswitch.conf of the test's directory. The
# arguments are further flags of unshare.
use_own_resolver() {
    unshare --mount "$@" true 2>/dev/null || skip "only root can replace /etc/hosts"
    mkdir named
    cat >named/distdbd <<END
#!/bin/sh
exec unshare --mount $* sh -c 'for file in hosts resolv.conf nsswitch.conf; do
    mount --bind "$PWD/\$file" "/etc/\$file" || exit; done; exec "\$@"' - "$bin/distdbd" "\$@"
END
    chmod +x named/distdbd
    ln -s "$bin/distdbctl" named
    bin=$PWD/named net=127.$((RANDOM % 200 + 1)).$((RANDOM % 200))
    touch hosts resolv.conf
    echo 'hosts: files' >nsswitch.conf
}
