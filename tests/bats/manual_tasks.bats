#!/usr/bin/env bats
# What the manual's recipes promise beyond the output that they show.

load common
load examples

mode=raft
manual=$root/distdbctl/manual

# lines_of PAGE FIRST END: the lines from the one that matches FIRST to the one before END.
lines_of() {
    sed -n "/$2/,/$3/p" "$manual/$1.md" | sed '$d'
}

@test "the CI job needs no more than its rules, and can't leave its prefix" {
    setpriv --reuid nobody true 2>/dev/null || skip 'only root can act as other users'
    chmod a+x "$BATS_RUN_TMPDIR"
    # That user may not be allowed to enter the checkout.
    mkdir programs
    ln "$bin"/distdb{d,ctl} programs 2>/dev/null || cp "$bin"/distdb{d,ctl} programs
    bin=$dir/programs
    sed -n 's/allow ci /allow nobody /; /^## A CI job/,$p' "$manual/configuration.md" >page.md
    echo '<!-- test: distdbctl put config/db/host x || test $? = 77; refute distdbctl put rollout/web/good 1 -->' >>page.md
    pages() { echo "$dir/page.md"; }
    extract_examples examples
    LOGIN='setpriv --reuid nobody' DISTDB_SOCKET_MODE=0666 run_example "$dir/examples/001"
    grep 'lacks the right write for "config/db/host"' 001.log
}

@test "moving the cluster to new machines fails no write on an agent, and repeats none" {
    cat >writer.bash <<'END'
use web1
until [ -e moved ]; do
    distdbctl incr name/count --timeout 1m >>counts
done
END
    lines_of cluster '^## Moving the cluster' '^## Creating' | sed "
        /^\*\*Step 1\./i <!-- test: (source $dir/writer.bash) & writer=\$!; eventually test -s counts -->
        /^\*\*Step 9\./i <!-- test: touch moved; wait \$writer -->" >page.md
    pages() { echo "$dir/page.md"; }
    extract_examples examples
    run_example "$dir/examples/001"
    [ -e 001/moved ]
    seq "$(wc -l <001/counts)" | diff - 001/counts
}

@test "help leads to moving a cluster, and to finding out who changed a key" {
    for pair in move=cluster audit=security; do
        run ctl help "${pair%=*}"
        [[ $output == *"distdb-${pair#*=}(7)"* || $output == *"distdbctl help ${pair#*=} "* ]]
    done
}

@test "Prometheus scrapes a member with the manual's settings, and loads the rules" {
    command -v prometheus >/dev/null || skip 'prometheus is not installed'
    start_single --metrics 0
    port=$(sed -n 's/.*serving metrics.*:\([0-9]*\)$/\1/p' node1.log)
    cp "$root/distdbd/alerts.yml" distdb-alerts.yml
    echo 'global: {scrape_interval: 1s}' >prometheus.yml
    lines_of monitoring '^rule_files' '^```' |
        sed "s|/etc/prometheus|$dir|; s/10.0.0.1:9101/127.0.0.1:$port/; /10.0.0.[23]/d" >>prometheus.yml
    address=127.$((RANDOM % 250 + 1)).$((RANDOM % 250)).20:9090
    background prometheus --config.file prometheus.yml --storage.tsdb.path tsdb --web.listen-address "$address"
    is_scraped() { promtool query instant "http://$address" 'up{job="distdb", instance="db1"}' | grep '=> 1 '; }
    eventually is_scraped
    curl -sf "http://$address/api/v1/rules" | grep -o DistdbNoLeader
}

@test "the table of alerts has each rule, and marks the critical ones" {
    diff <(awk '/- alert:/ { name = $3 } /severity:/ { print name, /critical/ }' "$root/distdbd/alerts.yml" | sort) \
        <(awk -F '[ `|]+' '/^\| `Distdb/ { print $2, $3 == "**Critical.**" }' "$manual/monitoring.md" | sort)
}

@test "each message that distdb-trouble(7) quotes is in the programs" {
    # Between two `...`, or around a semicolon, the text is that of one string.
    sed -n '/^```text/,/^```$/ { /^`/!p }; s/^| `\([^`]*\)`.*/\1/p' "$manual/trouble.md" |
        sed 's/\.\.\.\|; /\n/g' | grep . >quoted
    [ "$(wc -l <quoted)" -ge 30 ]
    cat "$bin"/distdb{d,ctl} | grep -aoFf quoted | sort -u >found
    sort -u quoted | diff - found
}

@test "a member's DNS server answers throughout the steps of a restore" {
    cat >client.bash <<'END'
use db2
until [ -e restored ]; do
    dig @127.0.0.1 -p 8600 +short +tries=1 web.service.distdb >>answers || echo none >>answers
    echo asked >>questions
done
END
    lines_of restore '^## Restoring a cluster' '^### What clients' | sed "
        s|distdbctl backup today.backup -->|distdbctl access allow role:web read,write services/; use web1; \
(distdbctl register web 192.0.2.1:80 -- tail -f /dev/null \&); distdbctl wait key services/web/web1; \
use db2; systemctl enable --now distdb-dns@db2; \
eventually eval 'dig @127.0.0.1 -p 8600 +short web.service.distdb \| grep -x 192.0.2.1'; use db1; &|
        /^\*\*Step 2\./i <!-- test: (source $dir/client.bash) & client=\$!; eventually test -s questions -->
        \$a <!-- test: touch restored; wait \$client -->" >page.md
    pages() { echo "$dir/page.md"; }
    extract_examples examples
    run_example "$dir/examples/001"
    [ -e 001/restored ]
    sed 's/.*/192.0.2.1/' 001/questions | diff - 001/answers
}

@test "the rehearsal takes every command of the restore from the manual, and no output" {
    load ../rehearsal/manual
    for example in 1 2 4 5 6 '7 1' '7 2' 9; do
        grep -w "follow_restore ${example/ /.}" "$root/tests/rehearsal/steps/fleet-restore.bash" >&2
        # shellcheck disable=SC2086  # The step, and the block.
        step_commands "$manual/restore.md" $example
    done >taken
    lines_of restore '^## Restoring a cluster' '^### What clients' >page.md
    {
        sed -n '/^```sh/,/^```$/ { /^`/!p }' page.md
        sed -n '/^```console/,/^```$/ { s/^\$ //p; t; /^    /p }' page.md
    } | sort | diff - <(sort taken)
    refute step_commands "$manual/restore.md" 3
}

@test "a password for one service reaches that service, and no other user" {
    setpriv --reuid nobody true 2>/dev/null || skip 'only root can act as other users'
    chmod a+x "$BATS_RUN_TMPDIR"
    # Those users may not be allowed to enter the checkout.
    mkdir programs
    ln "$bin"/distdb{d,ctl} programs 2>/dev/null || cp "$bin"/distdb{d,ctl} programs
    bin=$dir/programs
    lines_of security '^## A password for one' '^## Untrusted' >page.md
    pages() { echo "$dir/page.md"; }
    extract_examples examples
    run_example "$dir/examples/001"
    [ -e 001/checked-other-user ]
}

@test "without the first step for a container's socket, the machine's service fails to restart" {
    lines_of agents '^## A socket for a container' '^## When a member' |
        sed '/^Environment=/d; s/eventually has_web_service/eventually grep "several sockets" db1\/web.log/' >page.md
    pages() { echo "$dir/page.md"; }
    extract_examples examples
    run_example "$dir/examples/001"
    grep 'several sockets' 001/db1/web.log
}

@test "each unit in the pages for operators names its node" {
    for page in cluster restore agents upgrading security dns distdbd production; do
        awk '/^```/ { if (runs && !names) exit 1; runs = names = 0 }
            /^ExecStart=distdbctl/ { runs = 1 } /^Environment=DISTDB_NODE=/ { names = 1 }' "$manual/$page.md"
    done
}
