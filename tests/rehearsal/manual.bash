# Takes commands from the manual, so that the rehearsal runs them as printed.
# shellcheck shell=bash

# step_commands FILE STEP [BLOCK]: the commands of a step in the file's first runbook, from that
# step's first or BLOCK-th example. The output that an example shows is left out.
step_commands() {
    awk -v step="$2" -v wanted="${3:-1}" '
        /^\*\*Step / { if (is_in_step) exit; is_in_step = index($0, "**Step " step ".") == 1 }
        !is_in_step { next }
        /^```/ { fence = fence ? "" : $0; if (fence) block++; next }
        !fence || block != wanted { next }
        fence == "```sh" || goes_on || sub(/^\$ /, "") { print; goes_on = /[\\|]$/; is_found = 1 }
        END { exit !is_found }' "$1"
}
