# The latest release, and what this tree breaks of it on purpose. It needs $compat, this directory.
# shellcheck shell=bash disable=SC2034,SC2154  # The scripts that source this use its variables.

latest=$(tail -n 1 "$compat/releases/commits")
recording=$compat/releases/$latest

# excused KIND: prints the entries of this kind in the release's excuses.txt.
excused() {
    sed -n "s/^$1 //p" "$recording/excuses.txt"
}

# Whether each paragraph of an excuses.txt begins with a comment, and has only entries of known kinds.
excuses_are_well_formed() {
    awk '/^$/ { has_reason = 0; next }
        /^# ./ { has_reason = 1; next }
        !has_reason || !/^(interface|example|output|test) ./ { print FILENAME ":" FNR ": " $0; is_wrong = 1 }
        END { exit is_wrong }' "$1"
}
