# The verdicts, from the records of clients.bash. After a bad one, the rehearsal goes on.
# shellcheck shell=bash disable=SC2154  # rehearse.sh shares its variables.

passed=0 failed=0
# The member whose keys the watches are compared with.
reference=1

# judge FUNCTION [ARGUMENT...]: its name is the claim, and what it prints is shown beside it.
judge() {
    local claim="${1//_/ }${2:+ ${*:2}}" said
    rm -f failure upheld
    # As a condition, it would run without errexit.
    { "$@"; touch upheld; } >said 2>&1 &
    wait $! || true
    said=$(<said)
    if [ -e upheld ]; then
        passed=$((passed + 1))
        echo "        ok      $claim${said:+: $said}"
    else
        failed=$((failed + 1))
        echo "        FAILED  $claim${said:+: $said}"
        [ ! -e failure ] || sed 's/^/                /' failure
    fi
    rm -f failure
}

# none WHAT: fails if there are lines on stdin, and shows the first.
none() {
    local lines
    mapfile -t lines
    [ ${#lines[@]} = 0 ] || fail "${#lines[@]} $1:" "${lines[@]:0:5}"
}

# By default a step must go unnoticed. It may change the last four variables, with a reason.
begin_judging() {
    step_began=$EPOCHREALTIME
    pause_seconds_max=5
    may_leave_doubt=
    may_move_job=
    crashes_expected=0
}

judge_step() {
    judge all_writers_succeed
    judge writes_go_on socket/
    judge writes_go_on "$CONFIGMAP_KEYS"
    [ "$may_leave_doubt" ] || judge no_write_is_in_doubt
    judge no_write_is_lost
    judge no_event_is_missed
    judge patroni_never_demotes
    judge job_runs
    [ "$may_move_job" ] || judge job_stays
    judge no_unit_fails
    [ ${#agents[@]} = 0 ] || judge agent_serves
}

judge_end() {
    stop_writers
    expect OK etcdctl put quiet/last quiet/last
    judge no_write_is_lost
    judge no_event_is_missed
    judge kubernetes_has_its_objects
    judge members_agree
    judge backup_restores_all_writes
}

# Prints the lines that a record has gained in this step.
recent() {
    awk -v began="$step_began" '$1 >= began' "shared/$1"
}

all_writers_succeed() {
    local line n
    line=$(wc -l <shared/writes)
    eventually has_written "$line" "${CONFIGMAP_KEYS}steady-"
    for n in "${running[@]}" "${agents[@]}"; do
        eventually has_written "$line" "socket/machine$n-"
    done
}

writes_go_on() {
    recent writes | awk -v prefix="$1" -v last="$step_began" -v now="$EPOCHREALTIME" -v max="$pause_seconds_max" '
        function reach(time) { if (time - last > pause) pause = time - last; last = time }
        index($3, prefix) == 1 { count[$2]++; if ($2 == "acknowledged") reach($1) }
        END {
            reach(now)
            printf "%d acknowledged, %d refused, %d unknown, longest pause %.1f s\n",
                count["acknowledged"], count["refused"], count["unknown"], pause
            exit pause > max
        }' || fail "writes may pause for $pause_seconds_max s"
}

no_write_is_in_doubt() {
    recent writes | awk '$2 == "unknown"' >found
    none 'writes of unknown outcome' <found
}

# keys_that_were OUTCOME
keys_that_were() {
    awk -v outcome="$1" '$2 == outcome { print $3 }' shared/writes | sort
}

# Each member has all acknowledged writes, and no refused one.
no_write_is_lost() {
    local n
    keys_that_were acknowledged >acknowledged.keys
    keys_that_were refused >refused.keys
    for n in "${running[@]}"; do
        ctl "$n" list --keys | sort >stored
        none "acknowledged writes are not on node$n" < <(comm -23 acknowledged.keys stored)
        none "refused writes are on node$n" < <(comm -12 refused.keys stored)
        ctl "$n" list socket/ | awk '$1 != $2' >found
        none "wrong values are on node$n" <found
    done
}

# no_event_is_missed [WATCH...]: each has reported the stored keys once, in the order of their writes.
no_event_is_missed() {
    local name
    [ $# != 0 ] || set -- "${!watches[@]}"
    for name; do
        on "$reference" get --prefix "${watches[$name]}" --keys-only --sort-by MODIFY | grep . >written
        eventually has_reported "$name" "$(tail -n 1 written)"
        none "differences between the store (<) and the watch $name (>)" \
            < <(diff written reported | grep '^[<>]' || true)
    done
}

# has_reported WATCH KEY: leaves the keys up to this one in the file `reported`.
has_reported() {
    awk -v last="$2" '$1 != "progress" { print $2 } $2 == last { found = 1; exit } END { exit !found }' \
        "shared/watch-$1" >reported
}

patroni_never_demotes() {
    none 'lines about a demotion' < <(grep -i demot pg1.log || true)
    # shellcheck disable=SC2034  # check_steady counts on from here.
    rows=$(sql 1 'select count(*) from orders')
    check_steady
}

# It runs now, and has never run beside a successor.
job_runs() {
    eventually not prints "$(tail -n 1 shared/job)" tail -n 1 shared/job
    awk '$2 < token || $2 == token && $3 != machine { print; next } { token = $2; machine = $3 }' \
        shared/job >found
    none 'signs of life from a former holder' <found
}

job_stays() {
    recent job | awk 'NR > 1 && $2 != token; { token = $2 }' >found
    none 'new holders' <found
}

# systemd restarts a program that crashes, which the clients might not notice.
no_unit_fails() {
    local n
    for n in "${running[@]}" "${agents[@]}"; do
        at "$n" "journalctl --utc --since @${step_began%.*} _PID=1"
    done | awk '/distdb.*Failed with result/' >found
    [ "$(wc -l <found)" = "$crashes_expected" ] || fail "expected $crashes_expected failures, got:" "$(<found)"
}

kubernetes_has_its_objects() {
    programs=$kubernetes check_secret
    expect "$OBJECTS" query "${PATHS[widget]}" '.items | length'
    expect "$(field Count get --prefix "$CONFIGMAP_KEYS" --limit 1)" query "$CONFIGMAPS" '.items | length'
}

members_agree() {
    local revision n
    revision=$(field Revision get begin)
    for n in "${running[@]}"; do
        ctl "$n" list --rev "$revision" --output json | sha256sum
    done >found
    [ "$(sort -u found | wc -l)" = 1 ] || fail "their keys differ at revision $revision"
}

# As in "Restoring deleted keys" of distdb-restore(7).
backup_restores_all_writes() {
    local n=$BACKUP_MACHINE backups=/var/lib/distdb-backup/node$BACKUP_MACHINE revision
    revision=$(field Revision get begin)
    eventually at "$n" "((\$(distdbctl backup verify $backups | sed -n 's/^revision\t//p') >= $revision))"
    operate "$n" <<END
systemctl start distdb-backup-check@node$n
printf '%s\n' DISTDB_LISTEN=127.0.0.1:7201 DISTDB_RESTORE=$backups DISTDB_AT=$revision >/etc/distdb/old.env
systemctl start distdbd@old
END
    at "$n" 'distdbctl --node old --timeout 1m list' >restored
    ctl "$n" list --rev "$revision" | cmp - restored
    echo "$(wc -l <restored) keys"
}
