#!/usr/bin/env bats
# Real jobs and launchers end, and stop, under distdb as they do under `flock -o`.

load ../bats/common
load service
load jobs

prepare() {
    prepare_service
    start_single
    export PATH=$bin:$PATH
    unset MAKEFLAGS MAKELEVEL
}

teardown() {
    [ -z "${runner_pid:-}" ] || { clean_up 2>/dev/null || true; kill_session; }
    stop_service
}

# A script whose trap runs only after its foreground command has got the signal, too.
write_script_with_trap() {
    printf '#!/bin/sh\ntrap "echo cleaned >trapped; exit 1" TERM\n%s\n' \
        'sh -c "touch began; exec sleep 600"; echo went on >trapped' >start.sh
    chmod +x start.sh
    observe() { cat trapped; count_in_session sleep; }
    clean_up() { rm -f trapped; }
}

@test "job: a script's time limit leaves a sleep behind" {
    echo '(sleep 3600; kill $$) & sleep 0.2; kill $!' >job
    observe() { count_in_session sleep; }
    clean_up() { kill_session; }
    ends_alike 1
}

@test "job: a forgotten tunnel keeps running" {
    start_sshd
    echo "ssh -F ssh_config -N -L $host:2223:$host:2222 jump &" >job
    observe() { ssh -F ssh_config -p 2223 jump echo open; }
    clean_up() { kill_session && eventually refute observe; }
    ends_alike open
}

@test "job: ssh with ControlPersist and ProxyJump leaves its master, and rsync's copy is complete" {
    start_sshd
    seq 300000 >original
    echo "rsync -e 'ssh -F ssh_config' original target:$dir/copy" >job
    observe() { has_ssh_master; cmp original copy && ssh -F ssh_config target echo same; }
    clean_up() { stop_ssh_master && rm -f copy; }
    ends_alike 'master same'
}

@test "job: Ansible leaves its ssh master" {
    start_sshd
    export ANSIBLE_SSH_ARGS="-F $dir/ssh_config" ANSIBLE_HOME=$dir/ansible LC_ALL=C.UTF-8
    echo "[{hosts: all, gather_facts: false, tasks: [{raw: echo done >$dir/result}]}]" >play.yml
    echo 'ansible-playbook -i target, play.yml' >job
    observe() { has_ssh_master; cat result; }
    clean_up() { stop_ssh_master && rm -f result; }
    ends_alike 'master done'
}

@test "job: Tomcat keeps serving after its startup.sh" {
    export CATALINA_HOME=${CATALINA_HOME:-/usr/share/tomcat10} CATALINA_BASE=$dir/tomcat
    mkdir -p tomcat/{conf,logs,temp,webapps}
    echo "<Server port='-1'><Service name='s'><Connector address='$host' port='8080'/>
        <Engine name='e' defaultHost='h'><Host name='h'/></Engine></Service></Server>" >tomcat/conf/server.xml
    echo '"$CATALINA_HOME/bin/startup.sh"' >job
    observe() { curl -s -o /dev/null -w '%{http_code}' "$url/"; }
    clean_up() { kill_session && eventually is_observed 000; }
    ends_alike 404
}

@test "job: a server from Python's Popen keeps serving" {
    echo "python3 -c 'import subprocess as s; s.Popen([\"python3\", \"-m\", \"http.server\", \"-b\", \"$host\", \"8080\"])'" >job
    observe() { curl -fs "$url/version"; }
    clean_up() { kill_session && eventually is_observed ''; }
    ends_alike 1
}

@test "job: tmux and gpg-agent outlive its end, and its stop" {
    mkdir -m 700 gnupg
    export GNUPGHOME=$dir/gnupg
    echo 'tmux -S tmux.sock new-session -d sleep 600; gpg-agent --daemon' >job
    observe() {
        tmux -S tmux.sock has-session && echo tmux
        gpg-connect-agent --no-autostart nop /bye
    }
    clean_up() {
        tmux -S tmux.sock kill-server
        gpg-connect-agent --no-autostart killagent /bye
        eventually is_observed ''
    }
    ends_alike 'tmux OK'
    echo 'touch began; sleep 600' >>job
    stops_alike 'tmux OK'
}

@test "job: make -j finishes all targets, and a stop removes the unfinished ones" {
    printf 'all: a b\na b:\n\t%s\n' 'echo half >$@; until [ -s a -a -s b ]; do sleep 0.05; done; $(REST)' >Makefile
    echo 'make -j2' >job
    observe() { cat a b; count_in_session sleep; }
    clean_up() { rm -f a b; }
    REST=true ends_alike 'half half 0'
    REST='touch began; sleep 600' stops_alike 0
}

@test "job: a stopped rsync leaves no part of a file" {
    head -c 20M /dev/urandom >original
    mkdir copies
    echo '(until [ -n "$(ls -A copies)" ]; do sleep 0.05; done; touch began) &
        rsync --bwlimit 200 original copies/' >job
    observe() { ls -A copies; count_in_session rsync; }
    stops_alike 0
}

@test "job: a stopped upload leaves no backup that passes gzip -t" {
    echo 'sh -c "seq 1000; sleep 1; touch began; exec sleep 600" | gzip |
        rclone --config /dev/null rcat backup.gz' >job
    observe() { gzip -t backup.gz || echo none; count_in_session rclone; }
    clean_up() { rm -f backup.gz; }
    stops_alike 'none 0'
}

@test "job: a stop reaches the trap behind uv" {
    write_script_with_trap
    export UV_CACHE_DIR=$dir/uv UV_OFFLINE=1
    echo 'exec uv run --no-project ./start.sh' >job
    stops_alike 'cleaned 0'
}

@test "job: a stop reaches the trap behind npm, make, xargs and flock" {
    write_script_with_trap
    export npm_config_update_notifier=false npm_config_cache=$dir/npm
    echo '{"scripts": {"start": "./start.sh"}}' >package.json
    printf 'all:\n\t./start.sh\n' >Makefile
    for launcher in 'npm start' make 'xargs -a version ./start.sh' 'flock other.lock ./start.sh'; do
        echo "exec $launcher" >job
        stops_alike 'cleaned 0'
    done
}

@test "job: a stop of Ansible ends its task" {
    export ANSIBLE_HOME=$dir/ansible ANSIBLE_REMOTE_TMP=$dir/ansible LC_ALL=C.UTF-8
    echo "[{hosts: localhost, gather_facts: false, tasks: [{shell: touch $dir/began; sleep 600}]}]" >play.yml
    echo 'exec ansible-playbook play.yml' >job
    observe() { count_in_session sleep; }
    stops_alike 0
}

@test "job: a loop ends when its reader does, also as a unit's main process" {
    echo 'while :; do echo line; done | head -n 1 >result' >job
    observe() { cat result; }
    clean_up() { rm -f result; }
    printf '#!/bin/sh\nSYSTEMD_EXEC_PID=$$ exec "$@"\n' >unit
    chmod +x unit
    RUNNERS=("${RUNNERS[@]/#distdbctl/./unit distdbctl}")
    ends_alike line
}

# bash can exit before its child has made the pipe its stdin. The busy loops widen that window.
@test "job: 500 process substitutions under load are complete when lock returns" {
    for _ in 1 2 3 4; do background sh -c 'while :; do :; done'; done
    for ((run = 1; run <= 500; run++)); do
        rm -f dump.gz
        ctl lock l -- bash -c 'echo data > >(sleep 0.02; gzip >dump.gz)'
        [ "$(gunzip <dump.gz)" = data ]
    done
}
