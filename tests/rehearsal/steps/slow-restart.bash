# A rolling restart in which one node returns far behind, over a slow link.
# shellcheck shell=bash disable=SC2154,SC2034  # rehearse.sh shares its variables.

# The node is away for longer than the job's lease allows.
may_move_job=yes

eventually has_leader
slow=$follower
step "node$slow misses 30 MB, and returns over 10 Mbit/s"
in_rush operate "$slow" "systemctl stop distdbd@node$slow"
write_ballast "$leader" 30
tc qdisc add dev "port$slow" root tbf rate 10mbit burst 16k latency 100ms
operate "$slow" "systemctl start distdbd@node$slow"
await_healthy "$slow"

for n in "${running[@]}"; do
    [[ $n = "$slow" || $n = "$leader" ]] || next=$n
done
step "node$slow is healthy, so node$next stops"
operate "$next" "systemctl stop distdbd@node$next"
operate "$leader" 'distdbctl put majority left --timeout 1m'
operate "$next" "systemctl start distdbd@node$next"
tc qdisc delete dev "port$slow" root
