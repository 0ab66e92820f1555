# "Reinstalling a machine" in distdb-cluster(7). Each machine is switched off, and a new one with an
# empty disk starts in its place. Nobody tells the cluster.
# shellcheck shell=bash disable=SC2154,SC2034  # rehearse.sh shares its variables.

# The job's machine is switched off, too.
may_move_job=yes

# last_seen N: the revision of the last event that this machine's watch has recorded.
last_seen() {
    field ModRevision get "$(tail -n 1 "shared/watch-machine$1" | awk '{ print $2 }')"
}

identities() {
    ctl 1 call members | jq -r '.result.members[].id'
}

all_members_are_new() {
    identities >found
    [ "$(wc -l <found)" = 3 ] || fail 'expected three members, got:' "$(<found)"
    none 'old members' < <(grep -Fxf former-members found || true)
    has_three_voters 1
}

# The backup is lost with its machine.
judge backup_restores_all_writes
identities >former-members
for n in "${running[@]}"; do
    step "machine $n is replaced"
    operate "$n" 'systemctl stop writer job watch quiet'
    # Before the shutdown, so that the journal can still be read.
    in_rush operate "$n" 'systemctl stop "distdb*.service"'
    judge no_unit_fails
    discard_machine "$n"
    install_machine "$n" new.deb
    start_node "$n" "DISTDB_JOIN=$NET.1,$NET.2,$NET.3"
    start_gateway "$n"
    [ "$n" != "$BACKUP_MACHINE" ] || start_backup
    first_revision=$(($(last_seen "$n") + 1)) start_local_clients "$n"
done
judge all_members_are_new
