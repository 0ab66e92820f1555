#!/usr/bin/env bash
# Runs shell tests of the latest release against the programs in DISTDB_BIN. The release's
# excuses.txt lists the tests that may fail, and the lines of its examples that are left out.
#   released-tests.sh NAME...    NAME is a file of tests/bats without .bats
set -euo pipefail

# shellcheck source=tests/compat/history.bash
source "$(dirname "${BASH_SOURCE[0]}")/history.bash"

check_out "$latest"
# The excuses change the pages, so the tests get a copy of the sources.
tree=$cache/$latest/tested
log=$cache/$latest/tests.tap
rm -rf "$tree"
cp -a "$cache/$latest/tree" "$tree"
cd "$tree/tests/bats"

# replace_excused KIND TEXT: replaces the lines instead of deleting them, so that the numbers of the
# other lines still hold.
replace_excused() {
    local page range
    excused "$1" | while read -r page range; do
        if ! [[ $range =~ ^[0-9]+(,[0-9]+)?$ && -n $(sed -n "${range}p" "$tree/$page") ]]; then
            echo "excuses.txt names the lines '$range' of $page, but $latest does not have them" >&2
            exit 1
        fi
        sed -i "${range}s/.*/$2/" "$tree/$page"
    done
}

# Some released tests leave a daemon running.
end_leftovers() {
    { grep -lszxF "COMPAT_RUN=$$" /proc/[0-9]*/environ || true; } | cut -d/ -f3 |
        xargs -r kill -KILL 2>/dev/null || true
}

if excused test | grep -vxFf <(sed -n 's/^@test "\(.*\)" {$/\1/p' ./*.bats); then
    echo "excuses.txt lists the tests above, but $latest does not have them" >&2
    exit 1
fi
replace_excused example ''
replace_excused output '...'
trap end_leftovers EXIT

# Its exit code can't tell an excused failure from another, so the verdict is read from the log.
COMPAT_RUN=$$ bats --tap --jobs "${JOBS:-$((3 * $(nproc)))}" "${@/%/.bats}" 2>&1 | tee "$log" |
    grep --line-buffered -v '^ok ' || true

planned=$(sed -n 's/^1\.\.//p' "$log")
ran=$(grep -cE '^(not )?ok ' "$log" || true)
failed=$(sed -n 's/^not ok [0-9]* //p' "$log" | sed 's/ # timeout after .*//')
broken=$(grep -vxFf <(excused test) <<<"$failed" || true)
echo "$latest: $ran of ${planned:-0} tests ran, $(grep -c '^ok .* # skip' "$log") were skipped," \
    "$(grep -c . <<<"$failed") failed, $(grep -c . <<<"$broken") of them without an excuse"
[ -z "$broken" ] && [ "$ran" = "$planned" ]
