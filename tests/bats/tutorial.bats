#!/usr/bin/env bats
# C16: the tutorial works as it is printed.

load common
load examples

tutorial=$root/distdbctl/manual/tutorial.md

# The good change restarts nine services in turn, and each drains and proves itself for 8 s.
export BATS_TEST_TIMEOUT=$((BATS_TEST_TIMEOUT + 120))

prepare() {
    # shellcheck disable=SC2016  # The examples' shell expands the variable.
    sed '/^## Part 2/a <!-- test: machines 10.0.0.; source "$root/tests/bats/tutorial.bash" -->' \
        "$tutorial" >page.md
    pages() { echo "$dir/page.md"; }
    extract_examples examples
    [ "$(echo examples/*)" = 'examples/001 examples/002' ]
}

run_part() {
    run_example "$dir/examples/$1" || { find "$1" -name '*log' -type f -exec tail -n 3 {} + && false; }
}

@test "part 1 works on the nodes of make cluster" {
    run_part 001
}

@test "part 2 works on three members and nine agents" {
    run_part 002
}

@test "the tutorial has at most 1,800 words of prose" {
    [ "$(sed '/^```./,/^```$/d; /^<!--/d' "$tutorial" | wc -w)" -le 1800 ]
}
