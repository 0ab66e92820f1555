# Runs a real job under `flock -o` and under each command for jobs, and compares what becomes of it.
# Load it after service.
#
# A test writes the script `job`, and defines these functions:
#   observe    prints what survives, and what the job has left
#   clean_up   undoes one run, if that is needed
# shellcheck shell=bash
# The variables are shared with common.bash and the tests.
# shellcheck disable=SC2034,SC2154

RUNNERS=('flock -o job.lock' 'distdbctl lock l --' 'distdbctl once n --per 1ms --' 'distdbctl queue take q --')

clean_up() {
    :
}

# Starts the job in a session of its own, as cron does. The runner's pid is in $runner_pid.
start_job() {
    echo "under $1"
    rm -f began runner.pid
    ctl queue push q item
    # shellcheck disable=SC2016,SC2086  # These are words, and the inner shell's variables.
    background setsid --wait sh -c 'echo $$ >runner.pid; exec env --default-signal "$@"' - \
        $1 bash job >>server.log 2>&1
    eventually test -s runner.pid
    runner_pid=$(<runner.pid)
}

is_observed() {
    observe >observed 2>>server.log || true
    [ "$(xargs <observed)" = "$1" ]
}

# A process that is about to die can give the right observation for a moment.
stays_observed() {
    eventually is_observed "$1" || { cat observed && false; }
    sleep 0.5
    is_observed "$1"
}

# ends_alike OBSERVATION: under each runner, the job succeeds, and then `observe` prints this.
ends_alike() {
    local runner
    for runner in "${RUNNERS[@]}"; do
        start_job "$runner"
        eventually has_ended "$runner_pid"
        wait "$helper"
        stays_observed "$1"
        clean_up
    done
}

# stops_alike OBSERVATION: the same for a job that is stopped once it has created the file `began`.
# flock forwards no signal, so its whole process group gets TERM, as from timeout(1).
stops_alike() {
    local runner
    for runner in "${RUNNERS[@]}"; do
        start_job "$runner"
        eventually test -e began
        if [[ $runner == flock* ]]; then kill -- "-$runner_pid"; else kill "$runner_pid"; fi
        eventually has_ended "$runner_pid"
        refute wait "$helper"
        stays_observed "$1"
        clean_up
    done
}

# Prints how many processes of the job's session have this name.
count_in_session() {
    pgrep --count --exact --runstates R,S,D --session "$runner_pid" "$1"
}

kill_session() {
    pkill -KILL --session "$runner_pid" || true
}

# Starts a private sshd, and writes `ssh_config`, whose host `target` is behind the host `jump`.
start_sshd() {
    ssh-keygen -q -t ed25519 -N '' -f key
    [ "$(id -u)" != 0 ] || mkdir -p /run/sshd
    background "$(command -v sshd)" -D -e -f /dev/null -h "$dir/key" -o "ListenAddress $host:2222" \
        -o "AuthorizedKeysFile $dir/key.pub" -o 'StrictModes no' -o 'PidFile none' \
        -o 'PasswordAuthentication no' -o 'KbdInteractiveAuthentication no' 2>>server.log
    cat >ssh_config <<END
Host target
    ProxyJump jump
    ControlMaster auto
    ControlPersist 10m
    ControlPath $dir/master
Host *
    HostName $host
    Port 2222
    IdentityFile $dir/key
    UserKnownHostsFile $dir/known_hosts
    StrictHostKeyChecking accept-new
    BatchMode yes
END
    eventually ssh -F ssh_config jump true
}

has_ssh_master() {
    ssh -F ssh_config -O check target && echo master
}

stop_ssh_master() {
    ssh -F ssh_config -O exit target || true
}
