#!/usr/bin/env bash
# Draws groups of bars as an SVG. Each line of input is LABEL|UNIT|DISTDB|PEER..., with a figure for
# each of one or two peers. Less is better.
#   tests/bench/chart.sh NAME_OF_PEER... <LINES >FILE
set -euo pipefail

: "${1:?usage: chart.sh NAME_OF_PEER...}"
LC_ALL=C awk -F '|' -v all="distdb$(printf '|%s' "$@")" '
    function text(x, y, words) {
        printf "<text x=\"%d\" y=\"%d\">%s</text>\n", x, y, words
    }
    function bar(x, y, width, colour, words) {
        printf "<rect x=\"%d\" y=\"%d\" width=\"%.1f\" height=\"13\" fill=\"%s\"/>\n", x, y, width, colour
        text(x + width + 6, y + 11, words)
    }
    function figure(value, unit) {
        return sprintf(value < 100 ? "%.3g %s" : "%.0f %s", value, unit)
    }
    function is_complete(    store) {
        for (store = 1; store <= stores; store++) if ($(store + 2) + 0 <= 0) return 0
        return 1
    }
    function group(y,    store, most) {
        for (store = 1; store <= stores; store++) if ($(store + 2) + 0 > most) most = $(store + 2) + 0
        text(12, y + 7.5 * stores + 3, $1)
        for (store = 1; store <= stores; store++)
            bar(left, y + 15 * (store - 1), $(store + 2) * longest / most, colours[store], figure($(store + 2) + 0, $2))
    }
    BEGIN { stores = split(all, names); split("#0b6bcb|#a8b0ba|#57606a", colours) }
    # A workload that failed on any store has no bars.
    is_complete() { lines[++count] = $0 }
    END {
        left = 340; longest = 300; top = 42; step = 15 * stores + 8
        printf "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"720\" height=\"%d\"", top + count * step
        print " font-family=\"sans-serif\" font-size=\"12\" fill=\"#1f2328\">"
        print "<rect width=\"100%\" height=\"100%\" rx=\"6\" fill=\"#fff\"/>"
        text(12, 23, "Shorter is better. Each group has its own scale.")
        for (i = 1; i <= stores; i++) bar(left + 80 * (i - 1), 12, 13, colours[i], names[i])
        for (i = 1; i <= count; i++) {
            $0 = lines[i]
            group(top + (i - 1) * step)
        }
        print "</svg>"
    }'
