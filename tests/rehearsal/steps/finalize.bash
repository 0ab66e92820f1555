# The last step of "Rolling upgrade" in distdb-upgrading(7).
# shellcheck shell=bash disable=SC2154,SC2034  # rehearse.sh shares its variables.

in_rush operate 2 'distdbctl upgrade finalize'
step "$(tail -n 1 operator.log)"
for n in "${running[@]}"; do
    expect '*already at version*' ctl "$n" upgrade finalize
done
