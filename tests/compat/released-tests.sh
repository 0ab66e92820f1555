#!/usr/bin/env bash
# Runs the shell tests of a released commit, unchanged, against the programs in DISTDB_BIN. Only those
# in the release's wording.txt may fail, and its manual.sed relaxes single lines of the examples.
#   released-tests.sh COMMIT [NAME...]    NAME is a file of tests/bats without .bats; default: all
set -euo pipefail

# shellcheck source=tests/compat/history.bash
source "$(dirname "${BASH_SOURCE[0]}")/history.bash"

commit=$1
shift
check_out "$commit"
# Excusing a test of the manual would excuse a sixth of all examples.
if [ -f "$compat/releases/$commit/manual.sed" ]; then
    find "$cache/$commit/tree/distdbctl/manual" -name '*.md' \
        -exec sed -i -f "$compat/releases/$commit/manual.sed" {} +
fi
cd "$cache/$commit/tree/tests/bats"
files=("${@/%/.bats}")
[ $# -gt 0 ] || files=(*.bats)
log=$cache/$commit/tests.tap

entries_of() {
    grep -vE '^(#|$)' "$compat/releases/$commit/$1" 2>/dev/null || true
}

excused() {
    entries_of wording.txt
}

# Some released tests leave a daemon running.
end_leftovers() {
    { grep -lszxF "COMPAT_RUN=$$" /proc/[0-9]*/environ || true; } | cut -d/ -f3 |
        xargs -r kill -KILL 2>/dev/null || true
}

if excused | grep -vxFf <(sed -n 's/^@test "\(.*\)" {$/\1/p' ./*.bats); then
    echo "wording.txt lists the tests above, but $commit does not have them" >&2
    exit 1
fi

jobs=${JOBS:-$((3 * $(nproc)))}
options=(--tap --jobs "$jobs")
[ "$jobs" = 1 ] || options+=(--no-parallelize-within-files)

mapfile -t together < <(printf '%s\n' "${files[@]}" | grep -vxFf <(entries_of alone.txt))
mapfile -t alone < <(printf '%s\n' "${files[@]}" | grep -xFf <(entries_of alone.txt))
trap end_leftovers EXIT

# Its exit code can't tell an excused failure from another, so the verdict is read from the log.
{
    [ ${#together[@]} = 0 ] || COMPAT_RUN=$$ bats "${options[@]}" "${together[@]}" || true
    [ ${#alone[@]} = 0 ] || COMPAT_RUN=$$ bats --tap "${alone[@]}"
} 2>&1 | tee "$log" | grep --line-buffered -v '^ok ' || true

planned=$(sed -n 's/^1\.\.//p' "$log" | awk '{ sum += $1 } END { print sum }')
ran=$(grep -cE '^(not )?ok ' "$log" || true)
failed=$(sed -n 's/^not ok [0-9]* //p' "$log" | sed 's/ # timeout after .*//')
broken=$(grep -vxFf <(excused) <<<"$failed" || true)
echo "$commit: $ran of ${planned:-0} tests ran, $(grep -c '^ok .* # skip' "$log") were skipped," \
    "$(grep -c . <<<"$failed") failed, $(grep -c . <<<"$broken") of them without an excuse"
[ -z "$broken" ] && [ "$ran" = "$planned" ]
