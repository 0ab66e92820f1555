# Patroni through a killed leader, its own restart, a switchover and a failover.
# shellcheck shell=bash disable=SC2154  # scenario.sh shares its variables.

# shellcheck source=tests/etcd-clients/patroni.bash
source "$here/patroni.bash"

start_cluster
eventually has_leader
enable_auth patroni /service/
export ETCDCTL_USER=root:root-password

# They are given only the member that will be killed, and must learn the others from it.
step 'a primary and a replica'
start_primary_and_replica "${urls[leader]}"

kill_leader
step 'the primary stays, and a change of the configuration reaches both'
eventually prints '*7MB*' rest 1 /config --fail --request PATCH \
    --data '{"postgresql": {"parameters": {"work_mem": "7MB"}}}'
eventually prints 7MB sql 1 'show work_mem'
eventually prints 7MB sql 2 'show work_mem'
check_steady

# It moves the leader key to its new lease, with a nested transaction.
step "the primary stays through a restart of its Patroni"
lease=$(field Lease get $LEADER_KEY)
stop KILL pg1
start_patroni 1 "$endpoints"
eventually prints "!($lease|)" field Lease get $LEADER_KEY
check_steady

step 'switchover'
expect '*Successfully switched over to "pg2"*' "$programs/patronictl" \
    --config-file postgres/pg1.yml switchover --leader pg1 --candidate pg2 --force
await_primary 2
replicates 2 1
eventually prints '*' rest 1 /replica --fail

step 'failover'
lease=$(field Lease get $LEADER_KEY)
stop KILL pg2
kill -QUIT "$(head -n 1 postgres/pg2/postmaster.pid)"
# To its watchers, this is the expiry of the lease, 20 seconds sooner.
expect '*revoked' etcdctl lease revoke "$(printf %x "$lease")"
await_primary 1
expect $((rows + 1)) sql 1 'insert into orders values (0); select count(*) from orders'
eventually prints '*"timeline": 3[,}]*' rest 1 /patroni
