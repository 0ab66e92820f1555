#!/usr/bin/env bash
# Draws pairs of bars as an SVG. Each line of input is LABEL|UNIT|DISTDB|ETCD, and less is better.
#   tests/bench/chart.sh NAME_OF_ETCD <LINES >FILE
set -euo pipefail

LC_ALL=C awk -F '|' -v etcd="${1:?usage: chart.sh NAME_OF_ETCD}" '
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
    # A workload that failed on either store has no bars.
    $3 + 0 > 0 && $4 + 0 > 0 { lines[++count] = $0 }
    END {
        left = 340; longest = 300; top = 42; step = 38; ours = "#0b6bcb"; theirs = "#a8b0ba"
        printf "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"720\" height=\"%d\"", top + count * step
        print " font-family=\"sans-serif\" font-size=\"12\" fill=\"#1f2328\">"
        print "<rect width=\"100%\" height=\"100%\" rx=\"6\" fill=\"#fff\"/>"
        text(12, 23, "Shorter is better. Each pair has its own scale.")
        bar(left, 12, 13, ours, "distdb")
        bar(left + 80, 12, 13, theirs, etcd)
        for (i = 1; i <= count; i++) {
            $0 = lines[i]
            y = top + (i - 1) * step
            scale = longest / ($3 + 0 > $4 + 0 ? $3 : $4)
            text(12, y + 18, $1)
            bar(left, y, $3 * scale, ours, figure($3 + 0, $2))
            bar(left, y + 15, $4 * scale, theirs, figure($4 + 0, $2))
        }
        print "</svg>"
    }'
