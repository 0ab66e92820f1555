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

excused() {
    grep -vE '^(#|$)' "$compat/releases/$commit/wording.txt" 2>/dev/null || true
}

if excused | grep -vxFf <(sed -n 's/^@test "\(.*\)" {$/\1/p' ./*.bats); then
    echo "wording.txt lists the tests above, but $commit does not have them" >&2
    exit 1
fi

jobs=${JOBS:-$((3 * $(nproc)))}
options=(--tap --jobs "$jobs")
[ "$jobs" = 1 ] || options+=(--no-parallelize-within-files)

# Its exit code can't tell an excused failure from another, so the verdict is read from the log.
bats "${options[@]}" "${files[@]}" 2>&1 |
    tee "$log" | grep --line-buffered -v '^ok ' || true

planned=$(sed -n 's/^1\.\.//p' "$log")
ran=$(grep -cE '^(not )?ok ' "$log" || true)
failed=$(sed -n 's/^not ok [0-9]* //p' "$log" | sed 's/ # timeout after .*//')
broken=$(grep -vxFf <(excused) <<<"$failed" || true)
echo "$commit: $ran of ${planned:-0} tests ran, $(grep -c '^ok .* # skip' "$log") were skipped," \
    "$(grep -c . <<<"$failed") failed, $(grep -c . <<<"$broken") of them without an excuse"
[ -z "$broken" ] && [ "$ran" = "$planned" ]
