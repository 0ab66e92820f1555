#!/usr/bin/env bats
# What the latest release offered is still there, and what any release stored still opens. The
# recordings are in tests/compat/releases; tests/compat/README.md describes them.

load common
load agents
load ../compat/client_files
load ../compat/interface
load ../compat/rollouts
load ../compat/state_hashes
load ../compat/version_5
load ../compat/version_6
load ../compat/versions
mode=raft
mapfile -t releases <"$compat/releases/commits"
export BATS_TEST_TIMEOUT=$((80 * ${#releases[@]} * slowness))

# Fails if a released item of the given kinds is not in the file `today`.
still_offered() {
    grep -vxFf <(excused interface) "$recording/interface.txt" | grep -E "$@" >released
    if grep -vxFf today released >gone; then
        sed 's/^/released, but gone: /' gone
        return 1
    fi
}

COMMAND_LINE='^(command|switch|option|value) '
RUNNING='^(metric|label|line|variable|exported|route|probe) '

@test "the released commands, flags and their values are accepted" {
    grep -E "$COMMAND_LINE" "$recording/interface.txt" | "$compat/command-line.sh" accepted "$bin" >today
    still_offered "$COMMAND_LINE"
}

@test "a command, flag or value that does not exist is noticed" {
    expect 0 "$compat/command-line.sh" accepted "$bin" <<'END'
command distdbctl rain
command distdbctl backup rain
switch distdbctl put --rain
switch distdbctl put --ttl
option distdbctl put --rain
option distdbctl put --previous
option distdbd --rain
command distdb-etcd rain
option distdb-etcd --rain
option distdb-dns --rain
value distdbctl get --read rain
END
    [ -z "$output" ]
}

@test "the released operations, fields, codes, files, units and make targets exist" {
    interface_of_tree "$root" >today
    still_offered -v "$COMMAND_LINE|$RUNNING"
}

@test "the released metrics, variables, routes and fields of lines exist" {
    interface_of_cluster >today
    still_offered "$RUNNING"
}

@test "each excuse has a known kind and a reason, and those for the interface name a released line" {
    excuses_are_well_formed "$recording/excuses.txt"
    excused interface >lines
    refute grep -vxFf "$recording/interface.txt" lines
    printf '# Why.\ntest a\ntest b\n\ntest c\n' >unexplained
    printf '# Why.\ntests a\n' >mistyped
    for file in unexplained mistyped; do refute excuses_are_well_formed $file; done
}

# Runs a function for each release, in a directory with its unpacked data. The commit is in $release,
# and its cluster version in $version.
for_each_release() {
    local release version
    for release in "${releases[@]}"; do
        echo "the data of $release"
        mkdir "$dir/$release"
        cd "$dir/$release" || return
        tar --extract --gzip --no-same-owner --file "$compat/releases/$release/data.tar.gz"
        # The first release has no such file.
        version=$(cat cluster.version 2>/dev/null || echo 1)
        "$1"
        for node in "${!pids[@]}"; do kill_node "$node"; done
    done
}

# Whether a node gives the answers that are recorded in the named files.
answers_as_recorded() {
    local node=$1 files=("${@:2}")
    cat "${files[@]/%/.ndjson}" >recorded
    jq -c .request recorded | say "$node" >answered
    jq --slurp --raw-output --slurpfile recorded recorded --from-file "$compat/content.jq" \
        answered >differences
    cat differences
    [ -s recorded ] && [ ! -s differences ]
}

# The item whose worker has died stays taken, because its lease goes on.
works_off_the_queue() {
    [ "$(ctl --node "$1" queue take new --loop -n -- sh -c 'echo "$(cat):$DISTDB_TRY"' | paste -sd ' ')" = \
        'retried:2 waiting:1' ]
}

# Starts a node on its recorded directory, in its recorded zone.
reopen() {
    local zone=()
    [ ! -e "$1.zone" ] || zone=(--zone "$(<"$1.zone")")
    data_dir=$PWD/data-$1 start_node "$1" --moved "${zone[@]}" "${@:2}"
}

has_zone() {
    [ "$(of "$1" members "members[] | select(.name == \"$2\").zone")" = "$3" ]
}

# What no backup has. The agents need no new token, and keep their roles.
has_version_3_data() {
    answers_as_recorded node1 cluster
    answers_as_recorded node2 cluster
    agents_connect agent
}

# Starts the agents old-$1 and new-$1 on their recorded directories.
agents_connect() {
    local it agent
    for it in old new; do
        agent=$it-$1
        mv "data-$agent" "$dir"
        start_agent "$agent" --join "$(address node1)"
        holds "$agent" $it/raft/one 1
        expect 77 ctl --node "$agent" get $it/long
        [ "$version" -lt 6 ] || reads_only_its_folder "$agent" $it
        kill_node "$agent"
        mv "$dir/data-$agent" .
    done
}

# The rebuilt agents have replaced their namesakes.
has_version_4_data() {
    agents_connect rebuilt
    rollouts_go_on node1 old
    rollouts_go_on node2 new
}

has_version_5_data() {
    former_agent_returns old
    former_agent_returns new
    shared_rollout_goes_on node1 old
    shared_rollout_goes_on node2 new
}

has_version_6_data() {
    has_voter_settings node2 7 a
    pushes_stay_unique node2
    agent_refuses_member_token
}

open_data_directories() {
    # For former_agent_returns.
    local -x DISTDB_REPLACE_AFTER=${slowness}s DISTDB_ENABLE_FAULTS=true
    [ "$version" -lt 6 ] || members_refuse_new_settings
    reopen node1
    # Until node2 runs, its zone can only come from the data.
    [ "$version" -lt 3 ] || eventually has_zone node1 node2 "$(<node2.zone)"
    reopen node2 --join "$(address node1)"
    # They connect only if each proves the key that the other has stored.
    wait_for_raise node1
    wait_for node2 members=2
    answers_as_recorded node1 durable members
    answers_as_recorded node2 durable members
    [ "$version" -lt 3 ] || has_version_3_data
    [ "$version" -lt 4 ] || has_version_4_data
    [ "$version" -lt 5 ] || has_version_5_data
    [ "$version" -lt 6 ] || has_version_6_data
    works_off_the_queue node2
    [ "$(ctl --node node1 incr new/counter/key --acks all)" = 4 ]
    holds node2 new/counter/key 4
    has_been_raised
    answers_as_recorded node1 members
}

# Nobody has finalized the cluster, but it has all features of the version that it was raised to.
has_been_raised() {
    local node
    for node in node1 node2; do
        [ "$(of $node status raft.cluster_version)" = "$(served_version)" ]
        ctl --node $node txn 'if number(none) < 1 then'
    done
    seq -f KEY%g=4 513 | ctl --node node2 apply - --from env --prefix many/ >/dev/null
    eventually have_one_state node1 node2
    [ "$version" -ge 6 ] || grep -q "at version $version, and will be raised to 6" "$dir/node1.log"
    [ "$version" -ge 3 ] || grep -q 'history.*30 days' "$dir/node1.log"
    [ "$(ctl --node node1 upgrade finalize)" = "$(finalized_message)" ]
}

@test "the released data directories open with the same content, and take writes" {
    for_each_release open_data_directories
}

open_raised_cluster() {
    local node
    # Only 0.8.0 could run a cluster before and after that raise.
    [ "$version" = 6 ] || return 0
    cd raised || return
    reopen node1
    reopen node2 --join "$(address node1)"
    restore newest follow
    for node in node1 node2; do
        wait_for $node members=2
        [ "$(of $node status raft.cluster_version)" = "$(served_version)" ]
    done
    for node in node1 node2 newest; do answers_as_recorded $node rules; done
    eventually have_one_state node1 node2
}

@test "a cluster that a release has raised from version 5 keeps its granted and its older rules" {
    for_each_release open_raised_cluster
}

has_recorded_hashes() {
    state_hashes >hashes
    [ -s hashes ]
    diff "$compat/releases/$release/state-hashes.txt" hashes
}

@test "a member that is started alone replays its released log to the recorded state" {
    for_each_release has_recorded_hashes
}

use_client_files() {
    local it
    reopen node1 --enable-faults
    reopen node2 --enable-faults --join "$(address node1)"
    for node in node1 node2; do wait_for $node members=2; done
    restore other one-off.backup
    for it in old new; do
        # Each file still names its cluster.
        expect 65 ctl --node other --session $it.session get $it/raft/name
        expect 65 ctl --node other watch $it/watched --count 1 --cursor $it.cursor
        cursor_goes_on node2 $it
        session_goes_on node2 $it
    done
    for it in old new; do token_admits_member $it; done
}

@test "the released cursor files, session files and unused member tokens work" {
    # The recordings before 0.7.0 have none.
    mapfile -t releases < <(sed -n '/^1c38dbe5$/,$ p' "$compat/releases/commits")
    [ ${#releases[@]} -gt 0 ]
    for_each_release use_client_files
}

open_broadcast_directory() {
    data_dir=$PWD/data-lone start_node lone --moved
    answers_as_recorded lone lone
    if is_release_older; then
        [[ $(of lone status reason) == *"at version $(served_version) until distdbctl upgrade finalize" ]]
    fi
    [ "$(ctl --node lone upgrade finalize)" = "$(finalized_message)" ]
    kill_node lone
    data_dir=$PWD/data-lone start_node lone
    [ "$(ctl --node lone upgrade finalize)" = "the cluster is already at version $NEWEST" ]
}

@test "the released data directory of a cluster in broadcast mode keeps its identity" {
    for_each_release open_broadcast_directory
}

restore() {
    data_dir=$PWD/restored-$1 start_node "$1" --restore "${@:2}"
    wait_for "$1" synced
}

# Whether the log stays as it is while the given leases are renewed. A tick of the leader can fall in
# between, but a logged lease writes every time.
renews_without_a_write() {
    local node=$1 before lease
    before=$(of "$node" status last_index) || return
    for lease in "${@:2}"; do ctl --node "$node" lease renew "$lease" || return; done
    [ "$(of "$node" status last_index)" = "$before" ]
}

keeps_leases_unlogged() {
    local leases logged
    mapfile -t leases <unlogged.leases
    [ ${#leases[@]} -gt 0 ]
    eventually renews_without_a_write "$1" "${leases[@]}"
    logged=$(ctl --node "$1" lease list | cut -f 1 | grep -vxFf unlogged.leases | tail -n 1)
    ctl --node "$1" lease renew "$logged"
    refute renews_without_a_write "$1" "$logged"
}

restore_one_off() {
    ctl backup verify one-off.backup
    restore whole one-off.backup
    answers_as_recorded whole durable broadcast
    [ "$version" -lt 5 ] || awaits_agents whole
    [ "$version" -lt 3 ] || keeps_leases_unlogged whole
    [ "$version" -lt 4 ] || rollouts_go_on whole new
    [ "$version" -lt 5 ] || shared_rollout_goes_on whole new
    [ "$version" -lt 6 ] || has_voter_settings whole 7 a
    [ "$version" -lt 6 ] || pushes_stay_unique whole
    works_off_the_queue whole
    # It is a new cluster.
    [ "$(of whole status raft.cluster_version)" = "$NEWEST" ]
}

@test "the released one-off backups restore with the same content" {
    for_each_release restore_one_off
}

restore_followed() {
    ctl backup verify follow
    restore newest follow
    answers_as_recorded newest durable broadcast
    [ "$version" -lt 5 ] || awaits_agents newest
    restore earlier follow --at "$(<earlier.revision)"
    answers_as_recorded earlier earlier
    if [ "$version" -ge 6 ]; then
        has_voter_settings newest 7 a
        has_voter_settings earlier 5 b
        pushes_stay_unique newest
    fi
    [ "$version" -ge 5 ] || return 0
    ctl backup verify skewed-follow
    restore skewed skewed-follow
    holds skewed key value
}

@test "the released continuous backups restore the newest and an earlier revision" {
    for_each_release restore_followed
}

# A write and a lock get higher numbers than all that the restored cluster has recorded.
continues_above_recorded() {
    local node=$1 highest revision token
    highest=$(jq -s '[.. | objects | .mod_revision, .token | numbers] | max' restored.ndjson)
    [ ${#highest} = $((version < 5 ? 16 : 14)) ]
    revision=$(ctl --node "$node" put later v -v)
    [ "$revision" -gt "$highest" ]
    token=$(ctl --node "$node" lock later -- printenv DISTDB_TOKEN)
    [ "$token" -gt "$highest" ]
}

# Two seats are free, so only its recorded setting makes a member an observer.
has_both_observers() {
    has_role restored old-observer observer
    has_role restored new-observer observer
}

open_restored_directories() {
    local node
    # Earlier releases have no such recording.
    [ "$version" -ge 4 ] || return 0
    reopen restored
    wait_for restored synced
    # Until the observers run, their settings can only come from the data.
    has_both_observers
    [ "$version" -lt 6 ] || eventually has_quota_of_observers restored
    for node in old-observer new-observer; do
        reopen $node --join "$(address restored)" --observer --forget-after never --seat-after 1h
    done
    for node in restored old-observer new-observer; do
        wait_for $node members=3
        answers_as_recorded $node restored restored-members
    done
    [ "$(of restored status raft.cluster_version)" = "$(served_version)" ]
    if [ "$version" -ge 5 ]; then
        awaits_agents restored
        awaited_agent_enrols restored old
    fi
    rollout_stays_halted old-observer old restored
    continues_above_recorded new-observer
    [ "$(ctl --node restored upgrade finalize)" = "$(finalized_message)" ]
    has_both_observers
    eventually have_one_state restored old-observer new-observer
}

@test "the released directories of a restored cluster keep its revisions and its observers" {
    for_each_release open_restored_directories
}

restore_again() {
    [ "$version" -ge 4 ] || return 0
    ctl backup verify restored.backup
    restore whole restored.backup
    answers_as_recorded whole restored
    [ "$version" -lt 5 ] || awaits_agents whole
    rollout_stays_halted whole new restored
    continues_above_recorded whole
    ctl backup verify restored-follow
    restore newest restored-follow
    answers_as_recorded newest restored
    restore earlier restored-follow --at "$(<restored-earlier.revision)"
    answers_as_recorded earlier restored-earlier
    continues_above_recorded earlier
}

@test "the released backups of a restored cluster restore again, and its revisions never repeat" {
    for_each_release restore_again
}
