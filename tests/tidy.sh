#!/usr/bin/env bash
# Checks what no compiler does: the lengths of files and functions, leftover markers, missing
# comments, tests that sleep, retired and empty names, and unexpected top-level entries. It prints
# each offence, and exits with 1 if there is any.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/.."

# Most files stay under 400 lines; one with a struct that coordinates others may have more.
RUST_FILE_LINES_MAX=700
SHELL_FILE_LINES_MAX=400
FUNCTION_LINES_MAX=80

# Everything else needs a place below one of these.
TOP='Cargo.lock|Cargo.toml|Makefile|README.md|common|distdbctl|distdbd|spec|tests'
# Neither is in the repository.
TOP_IGNORED='target|run'

# Metaphors, and words that several types shared. Only private types are checked.
RETIRED_TYPES='Alarm|Answer|Appetite|Ask|Asked|Ballast|Card|Charge|Chores|Crowd|Deed|Doubt|Duty|Ending'
RETIRED_TYPES+='|Fate|Gathering|Gift|Giver|Guess|Guesses|Habit|Harm|Heard|Keeper|Loss|Mistake|News'
RETIRED_TYPES+='|Obstacle|Outlet|Outline|Parcel|Patience|Problem|Prospect|Pulse|Remark|Roster|Said'
RETIRED_TYPES+='|Seeker|Sighting|Teller|Thrift|Told|Touch|Trial|Visit|Voice|Way|Wish|Word'
RETIRED_FILES='ask|ballast|charge|chores|crowd|doubt|doubts|ending|gathering|guess|guesses|habits'
RETIRED_FILES+='|handing|hold|holding|joining|knowledge|look|loss|news|obstacle|outlet|problem|prospect'
RETIRED_FILES+='|pulse|seats|seeker|thrift|told|touch|trials|word'
EXEMPT_FILES='common/src/(modes/broadcast/doubt|cluster/joining)\.rs'

offences=$(mktemp)
trap 'rm -f "$offences"' EXIT

# Takes lines "where: what" from stdin.
report() {
    sed "s|$|$1|" >>"$offences"
}

sources() {
    find common distdbd distdbctl tests spec .ci \( "$@" \) -type f -not -path '*/target/*' | sort
}

# Takes the names of files from stdin.
longer_than() {
    xargs wc -l | awk -v max="$1" '$2 != "total" && $1 > max { print $2 ": " $1 }' |
        report " lines; at most $1"
}

long_files() {
    sources -name '*.rs' | longer_than $RUST_FILE_LINES_MAX
    sources -name '*.sh' -o -name '*.bash' -o -name '*.bats' -o -path '.ci/*' |
        longer_than $SHELL_FILE_LINES_MAX
}

# As rustfmt lays it out, a function ends with a brace in the column it began in.
long_functions() {
    # shellcheck disable=SC2016  # It is awk's $0.
    sources -name '*.rs' | xargs awk -v max=$FUNCTION_LINES_MAX '
        FNR == 1 { name = "" }
        name == "" && match($0, /^ *(pub(\([a-z]+\))? )?(const |async |unsafe )*fn [a-z0-9_]+/) {
            name = substr($0, RSTART, RLENGTH)
            sub(/.*fn /, "", name)
            match($0, /^ */)
            end = "^" substr($0, 1, RLENGTH) "}"
            from = FNR
            if ($0 ~ /(;|})$/) name = ""
            body = /{$/
            next
        }
        name != "" && ($0 ~ end || ($0 ~ /;$/ && FNR < from + 8 && !body)) {
            if (FNR - from + 1 > max) print FILENAME ":" from ": " name " has " FNR - from + 1
            name = ""
            body = 0
        }
        name != "" && /{$/ { body = 1 }' | report " lines; at most $FUNCTION_LINES_MAX"
}

leftovers() {
    # The words are put together here, or this file would be its own offence.
    sources -name '*' | xargs grep -InwE 'TO''DO|FIX''ME|XX''X' | cut -d: -f 1,2 |
        report ': do it, or list it under Not done'
}

# rustc's missing_docs would also ask for one on each field and variant.
undocumented() {
    # shellcheck disable=SC2016  # It is awk's $0.
    find common/src common/*/src -name '*.rs' | sort | xargs awk '
        FNR == 1 { documented = attribute = 0 }
        attribute { attribute = !/^ *\)?\]$/; next }
        /^ *\/\/\// || /^ *\$\(#\[/ { documented = 1; next }
        /^ *#\[/ { attribute = !/\]$/; next }
        !documented && (/^macro_rules!/ ||
            /^ *pub ((const|async) )*(struct|enum|trait|fn|const|type) /) { print FILENAME ":" FNR }
        { documented = 0 }' | report ': say above it what it is for, after ///'
}

trailing_space() {
    { sources -name '*'; ls Makefile README.md Cargo.toml; } | xargs grep -InE '[[:space:]]+$' |
        cut -d: -f 1,2 | report ': trailing white space'
}

# common.bash has the one loop that waits, with a bound.
sleeping_tests() {
    find tests/tests tests/bats tests/compat -name '*.rs' -o -name '*.bats' | sort |
        xargs grep -nE '\bsleep\b' | cut -d: -f 1,2 |
        report ': a test waits for what becomes true, not for a time'
}

# These crates are not built as tests.
tests_that_never_run() {
    grep -rnE '^ *#\[(tokio::)?test\b' tests/src common/client/src distdbd/gateway/src/main.rs |
        cut -d: -f 1,2 | report ': this test would never run; move it to tests/tests'
}

# CliOutputStreams escapes users' text for a terminal. top.rs writes only its own control sequences.
printing_past_output() {
    find distdbctl/src -name '*.rs' -not -name output.rs -not -name top.rs | sort |
        xargs grep -nE 'write(ln)?!\([a-z:]*std(out|err)\(\)|std(out|err)\(\)\.(write|lock)' |
        cut -d: -f 1,2 | report ': print through CliOutputStreams, which escapes for a terminal'
}

# Clippy's needless_for_each knows only a few iterators.
effects_in_closures() {
    sources -name '*.rs' | xargs grep -nF '.for_each(' |
        cut -d: -f 1,2 | report ': write a for loop for an effect'
}

retired_names() {
    local advice=': use the usual term for it, which a newcomer would search for'
    local private='(pub\([^)]*\) )?'
    # An indented `type` belongs to a trait, which may be public.
    sources -name '*.rs' |
        xargs grep -nE "^( *$private(struct|enum|trait)|${private}type) ($RETIRED_TYPES)\b" |
        cut -d: -f 1,2 | report "$advice"
    sources -name '*.rs' | grep -E "/($RETIRED_FILES)(/|\.rs$)" | grep -vxE "$EXEMPT_FILES" |
        report "$advice"
}

# A reader would have to work out the type of such a parameter.
unnamed_closure_parameters() {
    local parameters='\|([][[:alnum:]_&(), ]*[^[:alnum:]_|])?it([]:,)][^|]*)?\|'
    find common distdbd distdbctl -name '*.rs' -not -path '*/target/*' | sort |
        xargs grep -nE "$parameters" | cut -d: -f 1,2 |
        report ': name the parameter of this closure for its value, not "it"'
}

strangers_at_the_top() {
    find . -mindepth 1 -maxdepth 1 -not -name '.*' -printf '%f\n' |
        { grep -vxE "$TOP|$TOP_IGNORED" || true; } | report ': not one of the entries at the top'
}

for check in long_files long_functions leftovers undocumented trailing_space sleeping_tests \
    tests_that_never_run printing_past_output effects_in_closures retired_names \
    unnamed_closure_parameters strangers_at_the_top; do
    # A grep that finds nothing is what is hoped for.
    "$check" || true
done
cat "$offences"
[ ! -s "$offences" ]
