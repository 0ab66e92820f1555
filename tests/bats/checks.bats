#!/usr/bin/env bats
# Which checks .ci/run selects, which tools they get, and what a release waits for. Stand-ins play
# make and the machine, so no check runs and nothing is installed.

load common

# These targets of the Makefile's sections of checks are parts of others, or run the others.
PARTS='spec spec-quick fuzz-quick check-all'

prepare() {
    mkdir -p copy/{distdbd/debian,tests/compat/releases} stand-ins
    cp -r "$root"/{.ci,Makefile} copy
    cp "$root/distdbd/debian/maintainer.sh" copy/distdbd/debian
    echo abc1234 >copy/tests/compat/releases/commits
    stand_in make 'echo "$*" >>"$dir/made"; [ "$1" != test ] || echo "ok 1 a # skip it needs IPv6"; [ "$1" != "$failing" ]'
    stand_in id 'echo "${uid:-0}"'
    stand_in rustc 'echo "${libraries:-/}"'
    stand_in git '[ "$1" = rev-parse ] && echo abc1234 || [ "$1$failing" != cat-filehistory ]'
    stand_in unshare '[ "$failing" != unshare ]'
    stand_in losetup '[ "$failing" != losetup ]'
    stand_in tools 'for tool; do case " $missing " in *" $tool "*) echo "$tool is missing: get it" >&2; code=1 ;; esac; done
        exit "${code:-0}"'
    mv stand-ins/tools copy/.ci/tools
    export dir failing='' missing='' DEBIAN_MIRROR=none DEBFULLNAME=Packaging DEBEMAIL=packaging@distdb.test
    export SOURCE_DATE_EPOCH=1700000000
    unset TLC ETCD_BIN DRAW
}

stand_in() {
    printf '#!/bin/sh\n%s\n' "$2" >"stand-ins/$1"
    chmod +x "stand-ins/$1"
}

ci() {
    : >made
    PATH=$dir/stand-ins:$PATH copy/.ci/run "$@"
}

# The checks that the last run has named in its summary.
left_out() {
    sed -n '/^Not run/,$ s/^  \([a-z0-9-]*\): .*/\1/p' <<<"$output" | grep -vx test | xargs
}

@test "check-all runs each check of the Makefile on a machine that has everything" {
    expect 0 ci --all
    checks=$(sed -n '/^##@ Models/,/^##@ Benchmarks/ s/^\([a-z0-9-]*\):.*/\1/p' "$root/Makefile")
    for target in $checks $(grep -oE '^[a-z0-9-]+-check' "$root/Makefile") verify test bench-limits rehearsal; do
        [[ " $PARTS " == *" $target "* ]] || grep -E "^$target( |$)" made
    done
    [ -z "$(left_out)" ]
    [[ $output == *'  test: some tests: it needs IPv6'* ]]
}

@test "check-all names the checks that need root, namespaces, a loop device, history or a compiler" {
    uid=1000 expect 0 ci --all
    [ "$(left_out)" = 'resolvers deb-check rehearsal' ]
    [[ $output == *'  rehearsal: it needs root'* && ${lines[-1]} == *' 0 failed, 4 skipped' ]]
    refute grep -E 'resolvers|deb-check|rehearsal' made
    failing=unshare expect 0 ci --all
    [ "$(left_out)" = 'resolvers deb-check rehearsal' ]
    failing=losetup expect 0 ci --all
    [ "$(left_out)" = rehearsal ]
    failing=history expect 0 ci --all
    [ "$(left_out)" = 'etcd-clients compat rehearsal' ]
    libraries=$dir/none expect 0 ci --all
    [ "$(left_out)" = arm64-check ]
    DEBEMAIL=nobody expect 0 ci --all
    [ "$(left_out)" = 'deb-check rehearsal' ]
}

@test "check-all leaves out only the checks that need a missing tool" {
    missing='nginx dnsmasq lintian' expect 0 ci --all
    [ "$(left_out)" = 'nginx services haproxy resolvers' ]
    [[ $output == *'  nginx: nginx is missing: get it'* ]]
    missing=micromamba expect 0 ci --all
    [ "$(left_out)" = 'etcd-clients etcd-storage rehearsal' ]
    grep '^etcd-clients ONLY=etcdctl,' made
    missing='java cargo-deny' expect 0 ci --all
    [ "$(left_out)" = 'spec verify trace-quick trace-check' ]
}

@test "check-all goes on after a check that fails, and then fails" {
    failing=soak expect 1 ci --all
    [[ ${lines[-1]} == *' 1 failed'* ]]
    grep -x rehearsal made
}

@test "the end of a run repeats the tests that have failed, and why" {
    stand_in make '[ "$1" != test ] || { printf "%s\n" "not ok 1 a" "# why" "ok 2 b" "FAILED tests/c.py::d - why"; exit 1; }'
    expect 1 ci
    [ "$(tail -n 4 <<<"$output" | sed '$d')" = $'failure: not ok 1 a\nfailure: # why\nfailure: FAILED tests/c.py::d - why' ]
}

@test "the checks of a commit leave nothing out: a missing tool fails them" {
    uid=1000 expect 0 ci
    refute grep -E 'soak|rehearsal' made
    missing=ip expect 1 ci
    failing=verify expect 1 ci
}

# The tools that the targets of the Makefile ask for.
tools_of() {
    MAKEFLAGS='' make -n -C "$root" "$@" | sed 's/ ||.*//' | sed -n '/^\.ci\/tools /,/[^\\]$/p' |
        grep -v 'warning:' | tr -s ' \\\t' '\n' | grep -vx .ci/tools
}

@test "make test and .ci/run ask for each tool that a test calls, and that a bare image lacks" {
    # Debian's essential packages have these. Tests replace ssh and systemctl, and make runs them.
    local given='bash|cp|sh|sync|perl|setsid|timeout|nsenter|distdbctl|env|tail|ssh|systemctl|make|cargo|etcd'
    local known='ansible-playbook|bc|dig|fuser|ip|killall|lsof|nc|nft|patch|pgrep|ping|pkill|ps|python3'
    known+='|readelf|rsync|ss|strace|sudo|tc|tmux|unzip|wget|xxd|xz|zsh|zstd'
    {
        cat "$root"/tests/bats/*.ba{ts,sh} | grep -vE '^ *(#|@test|local |known)' >code
        grep -oP '(\bhash|command -v|^ *needs) \K[a-z][-a-z0-9.]+(?=( [a-z]+)? (\|\||>|;)|$)' code
        grep -oP "(^ *|[|;&] |\\$\\(|on \\S+ )\\K($known)(?= +[-a-z])" code
        grep -rhoP 'Command::new\("\K[-a-z0-9.]+(?=")|made_by\("\K[^"]+' "$root"/tests/{src,tests}
    } | sort -u | grep -vxE "$given" >called
    grep -x ip called
    tools_of test >asked
    refute grep -vxFf asked called
    sed -n '/^step tools/,/exit 1$/p' "$root/.ci/run" | tr ' ' '\n' >installed
    refute grep -vxFf installed asked
    diff asked <(tools_of compat)
}

@test "as root on a bare image, each of these tools is installed, also if one package is unknown" {
    mkdir bare
    ln -s "$(type -P bash)" "$(type -P grep)" "$dir/stand-ins/id" bare
    stand_in apt-get 'case $* in *install*lintian*) exit 100 ;; *install*) echo "$*" >>installed ;; esac'
    mv stand-ins/apt-get bare
    mapfile -t tools < <(tools_of test | grep -vx cargo)
    expect 1 env PATH="$dir/bare" "$root/.ci/tools" "${tools[@]}"
    refute grep -E 'install *$' <<<"$stderr"
    for package in iproute2 procps binutils zsh; do
        grep -w $package installed
    done
}

@test "a release is published only after the checks of its tag" {
    cd "$root/.github/workflows"
    grep -x '  workflow_call:' ci.yml
    grep -x ' *- run: .ci/run' ci.yml
    grep -A 1 -x '  check:' release.yml | grep 'uses: ./.github/workflows/ci.yml'
    grep -A 1 -x '  publish:' release.yml | grep -F 'needs: [check, build]'
    refute grep -E 'always\(\)|cancelled\(\)|continue-on-error' ./*.yml
}

# A Debian whose libc.a comes from the sources $built_from.
release() {
    mkdir -p copy/distdbd/dist
    cp "$root/Cargo.toml" copy
    cp "$root"/distdbd/dist/{architectures.bash,glibc-source.sh} copy/distdbd/dist
    for name in rustup cc {aarch64,x86_64}-linux-gnu-gcc; do stand_in "$name" 'echo libc.a'; done
    stand_in dpkg-query '[ "$1" = --search ] && echo "libc6-dev: $2" || echo "$built_from"'
    stand_in apt-get 'for last; do :; done; case $last in glibc=*) [ -z "$failing" ] && touch "$last.dsc" ;; esac'
    : >made
    CARGO_TARGET_DIR=$dir/target PATH=$dir/stand-ins:$PATH copy/.ci/release "v$(ctl --version | cut -d ' ' -f 2)"
}

@test "a release has the source of the very glibc that it links, for each architecture" {
    built_from='cross-toolchain-base (= 66), linux (= 6.1.4-1), glibc (= 2.36-8)' release
    grep -x dist made
    tar -tf target/dist/distdb-*-glibc-source-arm64.tar | grep -F /glibc=2.36-8.dsc
    built_from='glibc (= 2.36-9+deb12u1), ' release
    tar -tf target/dist/distdb-*-glibc-source-amd64.tar | grep -F /glibc=2.36-9+deb12u1.dsc
}

@test "without that source, no release is built" {
    built_from='glibc (= 2.36-9), ' failing=download expect 69 release
    [ ! -s made ]
    built_from='musl (= 1.2), ' expect 69 release
    [ ! -s made ]
}
