#!/usr/bin/env bash
# Draws the README's picture of a terminal: what `status` and `explain` print after the leader of
# three nodes is killed. DISTDB_BIN is where the binaries are.
#   tests/draw-terminal.sh >.github/terminal.svg
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
COLUMNS_SHOWN=100

# Prints a command line, and what the command writes to a terminal.
type_in() {
    echo "\$ $1"
    script -qc "stty cols $COLUMNS_SHOWN rows 50; $1" /dev/null </dev/null | tr -d '\r'
}

# Each word gets its own position, so that columns line up in any font and renderer.
draw() {
    LC_ALL=C.UTF-8 awk -v columns=$COLUMNS_SHOWN '
        function escaped(text) {
            gsub(/&/, "\\&amp;", text); gsub(/</, "\\&lt;", text); gsub(/>/, "\\&gt;", text)
            return text
        }
        function words(line, y,    column) {
            for (column = 0; match(line, /[^ ]+/); line = substr(line, RSTART + RLENGTH)) {
                column += RSTART - 1
                printf "<tspan x=\"%.1f\" y=\"%d\">%s</tspan> ", margin + column * advance, y,
                    escaped(substr(line, RSTART, RLENGTH))
                column += RLENGTH
            }
        }
        /\033/ { print "draw-terminal.sh: cannot draw escape sequences" >"/dev/stderr"; exit 1 }
        { do { lines[++count] = substr($0, 1, columns); $0 = substr($0, columns + 1) } while ($0 != "") }
        END {
            margin = 16; advance = 7.8; step = 18
            printf "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"%d\" height=\"%d\"",
                2 * margin + columns * advance, 2 * margin + count * step
            print " font-family=\"Menlo, Consolas, DejaVu Sans Mono, monospace\" font-size=\"13\" fill=\"#e6edf3\">"
            print "<rect width=\"100%\" height=\"100%\" rx=\"8\" fill=\"#161b22\"/>"
            for (i = 1; i <= count; i++) {
                printf "%s", lines[i] ~ /^\$ / ? "<text fill=\"#79c0ff\">" : "<text>"
                words(lines[i], margin + i * step - 5)
                print "</text>"
            }
            print "</svg>"
        }'
}

DISTDB_RUN=$(mktemp -d)
export DISTDB_RUN DISTDB_RUNTIME_DIR=$DISTDB_RUN DISTDB_NODE=node2
export PATH=${DISTDB_BIN:-$root/target/release}:$PATH
trap '"$root/tests/cluster.sh" stop >/dev/null; rm -r "$DISTDB_RUN"' EXIT

"$root/tests/cluster.sh" start 3 >/dev/null
distdbctl put name alice
kill -KILL "$(<"$DISTDB_RUN/node1/pid")"
# It returns once there is a new leader.
distdbctl put name bob --timeout 1m
{
    type_in 'distdbctl status'
    echo
    type_in 'distdbctl explain'
} | draw
