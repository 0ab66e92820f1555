# The leader's file system is frozen, while its machine is next in line for the job.
# shellcheck shell=bash disable=SC2154,SC2034  # rehearse.sh shares its variables.

# It takes some seconds to tell a hung disk from a slow one.
may_leave_doubt=yes may_move_job=yes pause_seconds_max=15

# Longer than Patroni's TTL, and than the watchdog of the daemon's unit.
HANG_SECONDS_MIN=45

job_runs_on() {
    prints "* machine$1" tail -n 1 shared/job
}

choose_leader
hung=$leader
for n in "${running[@]}"; do
    [ "$n" = "$follower" ] || operate "$n" 'systemctl stop job'
done
eventually job_runs_on "$follower"
operate "$hung" 'systemctl start job'
eventually prints '*"waiting":1[,}]*' ctl "$follower" leader job --output json

step "the disk of the leader, node$hung, hangs"
hang_end=$((SECONDS + HANG_SECONDS_MIN))
in_rush freeze_disk "$hung"
# More than a node keeps unsynced.
write_ballast "$follower" 20
eventually not prints '*' ctl "$hung" ready
eventually not prints '*' ctl "$follower" health

step "the job ends on machine $follower"
operate "$follower" 'systemctl stop job'
for n in "${running[@]}"; do
    [ "$n" = "$hung" ] || operate "$n" 'systemctl start job'
done
judge job_runs
reference=$follower judge no_event_is_missed kubernetes etcdctl "machine$follower"
sleep $((hang_end > SECONDS ? hang_end - SECONDS : 0))

step 'the disk responds again'
thaw_disks
