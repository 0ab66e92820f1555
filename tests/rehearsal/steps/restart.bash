# "Rolling restart" in distdb-upgrading(7): the daemons, and then the gateways.
# shellcheck shell=bash disable=SC2154,SC2034  # rehearse.sh shares its variables.

for n in "${running[@]}"; do
    restart_node "$n"
done
for n in "${running[@]}"; do
    step "the gateway of node$n restarts"
    in_rush operate "$n" "systemctl restart distdb-etcd@node$n"
    await_healthy "$n"
done
