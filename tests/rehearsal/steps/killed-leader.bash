# The leader's daemon is killed, and systemd starts it again.
# shellcheck shell=bash disable=SC2154,SC2034  # rehearse.sh shares its variables.

# The node may be away for longer than the job's lease allows.
may_leave_doubt=yes may_move_job=yes crashes_expected=1 pause_seconds_max=10

choose_leader
step "kill -9 of the leader, node$leader"
pid=$(property "$leader" "distdbd@node$leader" MainPID)
in_rush operate "$leader" "kill -KILL $pid"
eventually prints "!(0|$pid)" property "$leader" "distdbd@node$leader" MainPID
