#!/usr/bin/env bash
# Prints how many times slower this machine is right now than an idle, ordinary one: 1 to 8. The
# tests multiply their time limits by that number, which they read from TEST_SLOWNESS.
#
# Each core gets the same short loop. The result is the time that the loops took, divided by the CPU
# time that they used, or by REFERENCE_MS on cores that need more. So it covers other programs, a
# container's CPU quota, and slow cores. It does not cover the load of the tests themselves: that is
# the same for each core on any machine, and their limits allow for it.
set -euo pipefail

ROUNDS=100000
# The limits were chosen on two virtual cores at 2 GHz, which need up to 700 ms when both are busy.
REFERENCE_MS=800
# A fault lasts a minute at most, and must outlast several scaled election timeouts.
SLOWNESS_MAX=8

measure() {
    local TIMEFORMAT='%3R %3U %3S' round
    time for ((round = 0; round < ROUNDS; round++)); do :; done
}

# Without the decimal separator of the locale, the times are in milliseconds.
for ((core = $(nproc); core > 0; core--)); do
    measure 2>&1 &
done | tr -d '.,' | awk -v reference=$REFERENCE_MS -v max=$SLOWNESS_MAX '
    { elapsed += $1; used += $2 + $3 < reference ? $2 + $3 : reference }
    END {
        # Up to three tenths above a whole number are noise; more is rounded up.
        slowness = int(elapsed / used + 0.7)
        print (slowness < 1 ? 1 : slowness > max ? max : slowness)
    }'
