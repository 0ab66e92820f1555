#!/usr/bin/env bash
# The compiler wrapper of the tests: it shortens a first build in ways that Cargo has no setting
# for. Assertions and overflow checks stay as the profile has them; a number of codegen units, even
# one from RUSTFLAGS, does not. No installed program is built through it.
# To test without it: `cargo clean --profile dev && RUSTC_WRAPPER=env make test`.
set -euo pipefail

# Most of what level 1 gains comes from inlining and from keeping values in registers. These passes
# do only that, in less than half the time. They inline only within a codegen unit.
LIGHT=(-Copt-level=0 '-Cpasses=cgscc(inline,function(sroa,early-cse,simplifycfg,memcpyopt))'
    '-Cllvm-args=-inline-threshold=50 -optimize-regalloc')

# With its default of full RELRO, rustc calls other crates through the global offset table. That
# slows unoptimized code, and each start fills in thousands of entries. `-z now` restores full RELRO
# in the linked program.
DIRECT_CALLS=(-Crelro-level=partial '-Clink-arg=-Wl,-z,now')

rustc=("$1")
shift
# Cargo may put a second wrapper before the compiler.
if [ "${rustc[0]##*/}" = clippy-driver ]; then
    rustc+=("$1")
    shift
fi

# LLVM's options are no stable interface of Rust. A success holds for the rest of this cargo's run.
knows_light() {
    local scratch status=0 mark=$out/.knows-light
    [ ! -e "$mark" ] || [ "$(<"$mark")" != "$PPID ${rustc[-1]}" ] || return 0
    scratch=$(mktemp -d)
    "${rustc[-1]}" "${LIGHT[@]}" --crate-type lib --out-dir "$scratch" - </dev/null 2>/dev/null ||
        status=$?
    rm -rf "$scratch"
    [ $status != 0 ] || [ -z "$out" ] || echo "$PPID ${rustc[-1]}" >"$mark"
    return $status
}

# Sets aside the options that may change.
kept=() name='' suffix='' out='' kind='' origin='' goal='' level=0 cache=''
while [ $# -gt 0 ]; do
    case "$1 ${2:-}" in
        '-C opt-level='*) level=${2#*=} && shift 2 && continue ;;
        '-C incremental='*) cache=${2#*=} && shift 2 && continue ;;
        '-C extra-filename='*) suffix=${2#*=} ;;
        '--cap-lints '*) origin=registry ;;
        --emit=*link' '*) goal=code ;;
        '--crate-name '*) name=$2 ;;
        '--crate-type '*) kind+=$2 ;;
        '--out-dir '*) out=$2 ;;
        '--test '*) kind='test' ;;
    esac
    kept+=("$1")
    shift
done

# rustc derives this default from the level, which may change below. A later option overrides it.
assertions=off last=()
[ "$level" != 0 ] || assertions=on
# The incremental cache pays only for a crate that is edited, so its second build starts it.
[ -e "$out/$name$suffix.d" ] || cache=''
[ -z "$cache" ] || last+=("-Cincremental=$cache")

case $kind:$name in
    # To optimize unit tests takes longer than it saves.
    test:*) level=0 ;;
    # These are large, and no part of the daemon.
    lib:cc | lib:h2 | lib:hyper* | lib:jiff* | lib:minijinja* | lib:syn) ;;
    lib:regex_lite | lib:saphyr* | lib:toml* | lib:winnow) ;;
    # The daemon reuses the generic code that its dependencies have compiled.
    lib:*) [ "$level $origin $goal" != '0 registry code' ] || level=1 ;;
esac

first=("-Copt-level=$level")
if [ "$level" = 1 ] && [ -z "$cache" ] && knows_light; then
    first=("${LIGHT[@]}")
    last+=(-Ccodegen-units=1)
elif [ "$level" = 0 ] && [ -z "$cache" ]; then
    # One unit is less work than sixteen, and other crates keep the cores busy in a first build.
    last+=(-Ccodegen-units=1)
fi
first+=("-Cdebug-assertions=$assertions" "${DIRECT_CALLS[@]}")
exec "${rustc[@]}" "${first[@]}" "${kept[@]}" "${last[@]}"
