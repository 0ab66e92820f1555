# distdb: `make help` lists the targets.

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := build

N ?= 3
SEEDS ?= 200
FIRST = 1
LAB ?= all
# What is fuzzed, and for how many seconds each.
TARGET ?= all
TIME ?= 600
# How long a soak lasts.
MINUTES ?= 30
# What distdb and etcd are asked.
OPS ?= 20000
PREFIX ?= /usr/local
DESTDIR ?=
# One architecture for `make dist`. Other tools export this name, so only the command line sets it.
ARCH =
# For the packages: `make install` takes the programs of this directory, and runs them with EMULATOR.
PREBUILT =
EMULATOR =
# Files of shell tests at a time, beside half as many integration tests: they mostly wait.
JOBS ?= $(shell echo $$((3 * $$(nproc))))
# The Cargo profile of the simulators and the trace checks. `dev` reuses the build of `make test`.
PROFILE = sim

# The compiler's allocator is jemalloc. With huge pages, it compiles about a tenth faster.
export MALLOC_CONF ?= thp:always,metadata_thp:always

BUILT := $(shell realpath -ms "$(or $(CARGO_TARGET_DIR),target)")
RELEASE := $(BUILT)/release
INSTALLED = $(or $(PREBUILT),$(RELEASE))
PROGRAMS := -p distdbd -p distdbctl -p distdb-etcd -p distdb-dns
BINARIES := {distdbd,distdbctl,distdb-etcd,distdb-dns}
# `make cluster ETCD=1` starts a gateway for etcd's clients beside each node.
GATEWAY := $(filter 1 yes true,$(ETCD))
KIT := $(BUILT)/$(patsubst dev,debug,$(PROFILE))
WRAPPED := RUSTC_WRAPPER="$${RUSTC_WRAPPER:-$(CURDIR)/tests/rustc.sh}"
# With a test among the targets, the dependencies get the features of the tests, and compile once.
BUILD_DEV := $(WRAPPED) cargo build --locked --workspace --bins --examples --test all
# An example has the same effect, and takes less time than a test.
BUILD_DEV_PROGRAMS := $(WRAPPED) cargo build --locked --workspace --example counter
# `common` and its unit tests compile longest, each on one core, and cargo would start the tests
# last. Only they lack `bench = false`, and the example needs the library. With `-p common`, the
# dependencies would compile again, with other features.
BUILD_COMMON := $(BUILD_DEV_PROGRAMS) --benches
BUILD_KIT := $(if $(filter dev,$(PROFILE)),$(BUILD_DEV),cargo build --locked --profile $(PROFILE) \
    -p tests --bin sim --bin traces) --quiet
# Runs a simulator that is a test of the package $(1). With `dev`, `-p` would select other features
# than those of `make test`, and compile the dependencies again.
RUN_SIMULATOR = $(if $(filter dev,$(PROFILE)),$(WRAPPED) cargo test --workspace,cargo test -p $(1)) \
    --locked --profile $(PROFILE)
# What `cargo clippy -- -D warnings` sets. With it, `cargo doc` reuses the libraries that clippy has
# checked; if it differs, they are only checked again.
AS_CLIPPY := RUSTC_WORKSPACE_WRAPPER="$$(rustup which clippy-driver 2>/dev/null)" \
    CLIPPY_ARGS=-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__
BUILD_DOCS := $(AS_CLIPPY) RUSTDOCFLAGS='-D warnings' cargo doc --locked --workspace --no-deps --quiet
PYTHON_PACKAGE := common/client/python
PYTHON_TESTS := $(wildcard $(PYTHON_PACKAGE)/tests/test_*.py)
SCRIPTS := .ci/run .ci/tools .ci/advisories .ci/release .ci/requirements.bash \
    $(wildcard tests/*.sh tests/bench/*sh spec/*.sh tests/bats/*.bash) \
    tests/jinja/judge.sh $(PYTHON_PACKAGE)/make.sh \
    $(wildcard tests/compat/*.sh tests/compat/*.bash distdbd/*.sh distdbd/debian/*.sh) \
    $(wildcard tests/etcd-clients/*.sh tests/etcd-clients/*/*.sh tests/etcd-clients/*.bash tests/etcd-clients/scenarios/*) \
    $(wildcard tests/*.bash tests/services/*sh tests/rehearsal/*sh tests/rehearsal/*/*sh) \
    $(wildcard distdbd/dist/*) $(addprefix distdbd/debian/,config preinst postinst prerm postrm)
# Within a file, bats waits a second for each free slot. With one job, it refuses that flag.
BATS := bats --jobs $(JOBS) $(if $(filter-out 1,$(JOBS)),--no-parallelize-within-files)
# The longest start first, so that none runs alone at the end. These are small, but slow.
SLOW_TESTS := $(patsubst %,tests/bats/%.bats, \
    manual tutorial package check probes copies survive register_render work_done)
SHELL_TESTS = $(SLOW_TESTS) $(filter-out $(SLOW_TESTS),$(shell ls -S tests/bats/*.bats))
# Other tools may export ONLY, so it narrows `make test` only if it is on the command line.
TEST_PATTERNS = $(if $(filter command,$(origin ONLY)),$(strip $(subst $(COMMA), ,$(value ONLY))))
# Patterns that all end in .bats or .py need no Rust test to be built.
ONLY_FILES = $(and $(TEST_PATTERNS),$(if $(filter-out %.bats %.py,$(TEST_PATTERNS)),,true))
DRAWN := $(if $(SEED),--seed $(SEED),--seed $(FIRST) --seeds $(SEEDS))
# Not known to shellcheck: what bats and common.bash define, and that each test is a process.
BATS_EXCLUDED := SC2004,SC2016,SC2030,SC2031,SC2034,SC2154,SC2317
COMMA := ,
PACKAGE = $(abspath $(or $(DEB),$(shell ls -t $(BUILT)/distdb_*.deb | head -n 1)))
CHECKED_ARCHIVE = $(abspath $(or $(ARCHIVE),$(if $(DEB),,$(shell ls -t $(BUILT)/distdb-*.tar.gz | head -n 1))))
UNITS := lib/systemd/system
# A test that lacks one of these is skipped, because not every distribution has them.
OPTIONAL_TOOLS = @.ci/tools dpkg-shlibdeps lintian systemd-analyze promtool prometheus ansible-playbook strace zsh java \
    mount umount losetup chattr btrfs mkfs.btrfs mkfs.ext4 mkfs.xfs || \
    echo 'warning: the tests that need these tools are skipped' >&2

.PHONY: bench-limits bench-small build build-quick test cluster cluster-stop verify fix spec spec-quick spec-full sim sim-fleet sim-operator sim-rollout trace-check trace-quick fuzz fuzz-quick \
    check-all compat soak upgrade nginx services haproxy resolvers bench-dns bench-python wheel client-check compare-etcd etcd-clients mutants bench bench-load bench-slow bench-shell bench-queue bench-agents bench-members measure install uninstall deb deb-check rehearsal static image archive dist arm64-check manual clean help

##@ Everyday

build: ## build the fully optimized binaries in target/release (the default)
	@.ci/tools cargo cc
	cargo build --release --locked $(PROGRAMS)
	@distdbd/licenses.sh "$(RELEASE)"

test: ## run the Rust, shell and Python tests, or with ONLY=PATTERN,... the Rust tests and the files whose names contain one; PART=all runs every seed of the long random ones
	@.ci/tools cargo cc bats parallel socat jq script man curl openssl git age age-keygen rclone dig ip ss tc ps pgrep kill readelf python3
	$(OPTIONAL_TOOLS)
	$(if $(and $(ONLY),$(filter environment,$(origin ONLY))),@echo 'warning: ONLY in the environment is ignored; use make test ONLY=PATTERN' >&2)
	$(if $(ONLY_FILES),,$(BUILD_COMMON))
	$(if $(ONLY_FILES),$(BUILD_DEV_PROGRAMS) --bins --examples,$(BUILD_DEV) --tests)
	$(if $(TEST_PATTERNS),,$(if $(PYTHON_TESTS),$(WRAPPED) $(PYTHON_PACKAGE)/make.sh unpack dev))
	@$(WRAPPED) DISTDB_BIN="$(BUILT)/debug" $(if $(PART),TEST_PART=$(PART)) \
	    tests/run.sh '$(subst ','\'',$(TEST_PATTERNS))' $$((($(JOBS) + 1) / 2)) '$(BATS)' $(SHELL_TESTS) $(PYTHON_TESTS)

# Cargo writes distdbd.d beside a fully optimized binary: that one is kept, and brought up to date.
cluster: ## start N=3 nodes under ./run, from a quick build unless `make build` has run; LAB=broadcast|causal|raft; ETCD=1 adds gateways
	@$(MAKE) --no-print-directory $(if $(wildcard $(RELEASE)/distdbd.d),build,build-quick)
	@DISTDB_BIN=$(RELEASE) ETCD=$(GATEWAY) LAB="$(filter-out all,$(LAB))" tests/cluster.sh start $(N)

cluster-stop: ## stop the nodes that `make cluster` started
	@tests/cluster.sh stop

verify: ## check format, lints, docs, licences, shell scripts and tidiness; writes nothing
	@.ci/tools cargo cc cargo-fmt cargo-clippy cargo-deny
	cargo fmt --all --check
	cargo fmt --manifest-path tests/fuzz/Cargo.toml --check
	cargo clippy --locked --workspace --all-targets -- -D warnings
	$(BUILD_DOCS)
	cargo deny check licenses bans sources
	cargo deny --manifest-path tests/fuzz/Cargo.toml check licenses bans sources
	$(PYTHON_PACKAGE)/make.sh lint
	@.ci/advisories
	@if command -v shellcheck >/dev/null; then \
	    shellcheck --external-sources $(SCRIPTS); \
	    shellcheck --exclude=$(BATS_EXCLUDED) tests/*.bats tests/*/*.bats; \
	else \
	    echo 'warning: shellcheck is missing; shell scripts were not checked' >&2; \
	fi
	@if command -v ansible-lint >/dev/null; then \
	    ansible-lint --offline --strict --profile production -q distdbd/ansible/playbook.yml </dev/null; \
	else \
	    echo 'warning: ansible-lint is missing; the playbook was not checked' >&2; \
	fi
	@if command -v actionlint >/dev/null; then \
	    actionlint .github/workflows/*.yml; \
	else \
	    echo 'warning: actionlint is missing; the workflows were not checked' >&2; \
	fi
	tests/services/lint.sh
	tests/tidy.sh

# With sudo, cargo is often out of reach: then what `make build` has built before is installed.
install: ## install below DESTDIR and PREFIX=/usr/local, systemd units included
	@if [ -n "$(PREBUILT)" ]; then \
	    [ -e $(PREBUILT)/licenses.txt ] || distdbd/licenses.sh $(PREBUILT); \
	elif command -v cargo >/dev/null; then \
	    $(MAKE) --no-print-directory build; \
	    [ -e $(RELEASE)/licenses.txt ] || distdbd/licenses.sh $(RELEASE); \
	elif [ ! -e $(RELEASE)/distdbd.d ] || [ ! -e $(RELEASE)/licenses.txt ]; then \
	    echo 'there is no cargo, and no optimized build: run `make` first, as a user that has Rust' >&2; \
	    exit 69; \
	fi
	install -d -m 0700 $(DESTDIR)/etc/distdb
	install -d $(DESTDIR)$(PREFIX)/bin $(DESTDIR)$(PREFIX)/$(UNITS) \
	    $(DESTDIR)$(PREFIX)/lib/sysusers.d $(DESTDIR)$(PREFIX)/lib/tmpfiles.d \
	    $(DESTDIR)$(PREFIX)/share/distdb $(DESTDIR)$(PREFIX)/share/doc/distdb \
	    $(DESTDIR)$(PREFIX)/share/bash-completion/completions \
	    $(DESTDIR)$(PREFIX)/share/zsh/site-functions \
	    $(DESTDIR)$(PREFIX)/share/fish/vendor_completions.d
	install -m 0755 $(INSTALLED)/$(BINARIES) $(DESTDIR)$(PREFIX)/bin
	for unit in distdbd/systemd/*@.*; do \
	    sed 's|/usr/local/|$(PREFIX)/|' $$unit >$(DESTDIR)$(PREFIX)/$(UNITS)/$${unit##*/}; \
	done
	install -m 0644 distdbd/systemd/distdb.sysusers $(DESTDIR)$(PREFIX)/lib/sysusers.d/distdb.conf
	install -m 0644 distdbd/systemd/distdb.tmpfiles $(DESTDIR)$(PREFIX)/lib/tmpfiles.d/distdb.conf
	install -m 0644 distdbd/systemd/node.env.example distdbd/alerts.yml distdbd/dashboard.json \
	    $(DESTDIR)$(PREFIX)/share/distdb
	install -Dm 0644 -t $(DESTDIR)$(PREFIX)/share/distdb/ansible distdbd/ansible/*.*
	install -Dm 0644 -t $(DESTDIR)$(PREFIX)/share/distdb/ansible/tasks distdbd/ansible/tasks/*
	install -m 0644 distdbd/CHANGELOG.md distdbd/LICENSE-* distdbd/NOTICE $(DESTDIR)$(PREFIX)/share/doc/distdb
	install -m 0644 $(INSTALLED)/{crates,licenses}.txt $(DESTDIR)$(PREFIX)/share/doc/distdb
	$(EMULATOR) $(INSTALLED)/distdbctl completion bash \
	    >$(DESTDIR)$(PREFIX)/share/bash-completion/completions/distdbctl
	$(EMULATOR) $(INSTALLED)/distdbctl completion zsh \
	    >$(DESTDIR)$(PREFIX)/share/zsh/site-functions/_distdbctl
	$(EMULATOR) $(INSTALLED)/distdbctl completion fish \
	    >$(DESTDIR)$(PREFIX)/share/fish/vendor_completions.d/distdbctl.fish
	$(EMULATOR) $(INSTALLED)/distdbctl man $(DESTDIR)$(PREFIX)/share/man

# The slash keeps an empty PREFIX from meaning the default. In `install`, the shell expands the tilde.
uninstall: ## stop the units, and remove what `make install` put below DESTDIR and PREFIX; keeps data, settings and secrets
	@PREFIX="$(patsubst ~/%,$(HOME)/%,$(PREFIX)/)" DESTDIR="$(patsubst ~/%,$(HOME)/%,$(DESTDIR))" distdbd/dist/uninstall

##@ Development

build-quick: ## build the slower binaries of the tests, in much less time, and link them into target/release
	@.ci/tools cargo cc
	$(BUILD_DEV_PROGRAMS) --bin distdbd --bin distdbctl$(if $(GATEWAY), --bin distdb-etcd)
	@mkdir -p "$(RELEASE)" && rm -f "$(RELEASE)/distdbd.d"
	ln -f "$(BUILT)"/debug/{distdbd,distdbctl$(if $(GATEWAY),$(COMMA)distdb-etcd)} "$(RELEASE)"

fix: ## format, and apply what clippy suggests
	cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	cargo fmt --all

manual: ## write the generated parts of the manual again: operations, flags, exit codes
	UPDATE_EXPECT=1 cargo test --locked --workspace --bin distdbd --bin distdbctl --test operations generated_

clean: cluster-stop ## stop the cluster, and remove what was built and what it left
	cargo clean
	rm -rf run

help: ## list the targets
	@sed -nE 's/^##@ (.*)/\n\1:/p; s/^([a-z0-9-]+):[^#]*## (.*)/make \1\t\2/p' $(MAKEFILE_LIST) | \
	    expand -t 20 | tail -n +2

##@ Models, simulation and fuzzing

spec: ## check the TLA+ models; with SAMPLE=8, the short runs and an eighth of the others, chosen by SEED
	@[ -n "$${TLC:-}" ] || command -v tlc >/dev/null || .ci/tools java pip
	spec/check.sh $(if $(SAMPLE),sample $(SAMPLE) $(or $(SEED),0))

spec-quick: ## check the TLA+ models that take seconds
	@[ -n "$${TLC:-}" ] || command -v tlc >/dev/null || .ci/tools java pip
	spec/check.sh quick

spec-full: ## check all TLA+ models, some of which take minutes
	@[ -n "$${TLC:-}" ] || command -v tlc >/dev/null || .ci/tools java pip
	spec/check.sh full

sim: ## run random histories in the simulator: SEEDS=200 from FIRST=1 on, or just SEED=N; LAB=broadcast|causal|raft|all
	$(BUILD_KIT)
	"$(KIT)/sim" --lab $(LAB) $(DRAWN)

sim-fleet: ## replace REPLACEMENTS=1000 machines of a simulated fleet of 9, under a writer
	TEST_PART=all REPLACEMENTS=$(or $(REPLACEMENTS),1000) $(call RUN_SIMULATOR,tests) --test all voters::replacements -- --nocapture

sim-operator: ## let an operator who trusts `health` stop machines and zones of SEEDS=200 simulated fleets
	FIRST_SEED=$(FIRST) TEST_SEEDS=$(SEEDS) $(call RUN_SIMULATOR,tests) --test all operator::writes_survive

sim-rollout: ## run SEEDS=200 simulated fleets of `exec --rollout` through bad changes and faults
	FIRST_SEED=$(FIRST) TEST_SEEDS=$(SEEDS) $(call RUN_SIMULATOR,distdbctl) --bin distdbctl rollouts_keep

trace-check: ## validate traces of real clusters, and of SEEDS=200 simulated ones, against the specifications of LAB=all
	@[ -n "$${TLC:-}" ] || command -v tlc >/dev/null || .ci/tools java pip
	@.ci/tools cargo cc bats parallel socat jq script kill
	$(BUILD_DEV)
	rm -rf $(BUILT)/traces
	@for lab in $(if $(filter all,$(LAB)),broadcast causal raft,$(LAB)); do \
	    TRACES=$(BUILT)/traces/real/$$lab DISTDB_BIN=$(BUILT)/debug \
	        $(BATS) --filter-tags traced:$$lab tests/bats; \
	done
	$(BUILD_KIT)
	"$(KIT)/traces" --lab $(LAB) --real $(BUILT)/traces/real
	@$(MAKE) --no-print-directory trace-quick

trace-quick: ## the same of simulated clusters and recorded traces only; OBSERVER_SEED=N replaces seeds 1001 to 1003
	@[ -n "$${TLC:-}" ] || command -v tlc >/dev/null || .ci/tools java pip
	$(BUILD_KIT)
	"$(KIT)/traces" --lab $(LAB) $(DRAWN)
	"$(KIT)/traces" --lab $(LAB) --seed $(or $(OBSERVER_SEED),1001 --seeds 3)
	"$(KIT)/traces" --lab $(LAB) --recorded spec/traces
	"$(KIT)/traces" --lab $(LAB) --seed $(or $(SEED),4) --corrupted

fuzz: ## fuzz for TIME=600 seconds each: TARGET=control_line|peer_frame|node_step|wal|snapshot|txn|http2|all
	@.ci/tools cargo cc c++
	tests/fuzz.sh $(TIME) $(filter-out all,$(TARGET))

fuzz-quick: ## fuzz each for a few seconds, from the inputs in tests/fuzz/corpus
	@$(MAKE) --no-print-directory fuzz TIME=6 QUICK=1

mutants: ## plant bugs one by one, and see that the checks named for each catch it (two hours); or SAMPLE=2, chosen by SEED
	@.ci/tools cargo cc git
	$(BUILD_DEV) --quiet
	$(if $(SAMPLE),$(WRAPPED)) $(BUILT)/debug/mutants $(if $(SAMPLE),--sample $(SAMPLE) $(SEED),$(MUTANTS))

##@ Real clusters and compatibility

soak: ## run real clusters under faults of all kinds for MINUTES=30, chosen by SEED, and check the results; ONLY=storm
	@.ci/tools cargo cc
	@.ci/tools mount umount losetup mkfs.ext4 || echo 'warning: the faults of disks are skipped' >&2
	cargo build --release --locked $(PROGRAMS)
	cargo run --release --locked --quiet -p tests --bin soak -- --minutes $(MINUTES) \
	    $(if $(SEED),--seed $(SEED)) $(if $(ONLY),--only $(ONLY))

compat: ## check this tree against the latest release's programs, examples and interface, and the data of all releases; or STEPS=...
	@.ci/tools cargo cc bats parallel socat jq script man curl openssl git age age-keygen rclone dig ip ss tc ps pgrep kill readelf python3
	$(OPTIONAL_TOOLS)
	tests/compat/run.sh $(STEPS)

check-all: ## run in full every check that this machine can, and name the others with the reason; hours
	.ci/run --all

upgrade: ## upgrade three nodes to a patched next version and back, under load
	@.ci/tools cargo cc bats socat jq git patch
	$(BUILD_DEV)
	rm -rf $(BUILT)/next/tree && mkdir -p $(BUILT)/next/tree
	git ls-files | xargs cp --parents -pt $(BUILT)/next/tree
	patch -sp1 -d $(BUILT)/next/tree <tests/next-version.patch
	cargo build --locked --bin distdbd --manifest-path $(BUILT)/next/tree/Cargo.toml --target-dir $(BUILT)/next
	DISTDB_BIN=$(BUILT)/debug DISTDB_NEXT=$(BUILT)/next/debug bats tests/upgrade.bats

client-check: ## build a program outside the checkout against distdb-client, from git and from its package, and let it survive the leader
	@.ci/tools cargo cc jq git kill
	$(if $(DISTDB_BIN),,$(BUILD_DEV))
	DISTDB_BIN="$(or $(DISTDB_BIN),$(BUILT)/debug)" tests/outside.sh

nginx: ## let a real nginx, configured by register and render, serve through restarts and rollouts of its backends
	@PATH="$$PATH:/usr/sbin" .ci/tools cargo cc bats curl jq nginx
	$(if $(DISTDB_BIN),,$(BUILD_DEV))
	PATH="$$PATH:/usr/sbin" DISTDB_BIN="$(or $(DISTDB_BIN),$(BUILT)/debug)" bats tests/nginx.bats

services: ## reload, restart and stop real servers under load, and end and stop real jobs, with and without distdb; 5 minutes; ONLY=PATTERN
	@PATH="$$PATH:/usr/sbin" .ci/tools cargo cc bats parallel curl jq nginx apache2 xz initdb node npm venv \
	    rclone rsync tmux gpg-agent ssh sshd java tomcat ansible-playbook pgrep
	$(if $(DISTDB_BIN),,$(BUILD_DEV_PROGRAMS) --bin distdbd --bin distdbctl)
	python_programs=$$(tests/services/install.sh tests/services/requirements.txt); \
	PATH="$$python_programs:$$PATH:/usr/sbin" DISTDB_BIN="$(or $(DISTDB_BIN),$(BUILT)/debug)" \
	    bats --jobs 3 --no-parallelize-within-files $(if $(ONLY),--filter '$(ONLY)') tests/services

haproxy: ## let real dig, dnsmasq and HAProxy follow a restart of backends through distdb-dns; as root, also 100 instances
	@PATH="$$PATH:/usr/sbin" .ci/tools cargo cc bats curl jq dig dnsmasq haproxy ip
	$(if $(DISTDB_BIN),,$(BUILD_DEV))
	PATH="$$PATH:/usr/sbin" DISTDB_BIN="$(or $(DISTDB_BIN),$(BUILT)/debug)" bats tests/haproxy.bats

resolvers: ## look up services through real glibc, musl, dnsmasq, systemd-resolved and BIND; as root, on Debian
	@PATH="$$PATH:/usr/sbin" .ci/tools cargo cc bats curl jq dig dnsmasq ip mount musl-gcc systemd-analyze
	$(if $(DISTDB_BIN),,$(BUILD_DEV))
	PATH="$$PATH:/usr/sbin" DISTDB_BIN="$(or $(DISTDB_BIN),$(BUILT)/debug)" bats tests/resolvers.bats

compare-etcd: ## send the same OPS=20000 random requests, from SEED=1 on, to a real etcd and to the gateway and the socket of distdb, and show the differences
	@.ci/tools cargo cc
	cargo build --release --locked $(PROGRAMS) --bins --example compare
	@DISTDB_BIN=$(RELEASE) tests/compare-etcd.sh $(or $(SEED),1) $(OPS)
	PATH="$$(tests/etcd-clients/install.sh etcd):$$PATH" \
	    cargo run --release --locked --quiet -p tests --bin compare_etcd -- $(or $(SEED),1) $(OPS)

etcd-clients: ## run Kubernetes, Patroni and other clients of etcd on etcd, then on distdb; ONLY=quick, AGAINST=etcd|distdb
ifeq ($(DISTDB_BIN)$(filter etcd,$(AGAINST)),)
	@.ci/tools cargo cc
	cargo build --release --locked $(PROGRAMS)
endif
	@AGAINST="$(AGAINST)" DISTDB_BIN="$(or $(DISTDB_BIN),$(RELEASE))" tests/etcd-clients/run.sh "$(ONLY)"

##@ Benchmarks

bench: build ## measure a cluster of three on this machine, compared with etcd if it is installed, or the binaries in BASE=DIR; PASSWORDS=1 enables etcd's authentication; 4 minutes
	@.ci/tools jq curl
	@# It needs no crate, and cargo would first build the whole test kit.
	rustc --edition 2024 -O -o $(RELEASE)/etcd_load tests/src/bin/etcd_load/main.rs
	cargo build --release --locked $(PROGRAMS) -p distdb-client --example throughput
	@DISTDB_BIN=$(RELEASE) tests/bench/rates.sh

bench-load: $(if $(DISTDB_BIN),,build) ## measure production workloads through the gateway, compared with etcd, and as root with the packaged users; ONLY=read,list SIZE=0.1 TIMES=1 CHART=FILE
	@.ci/tools jq strace
	@mkdir -p $(RELEASE) && rustc --edition 2024 -O -o $(RELEASE)/etcd_load tests/src/bin/etcd_load/main.rs
	@PATH="$(RELEASE):$$PATH" DISTDB_BIN="$(or $(DISTDB_BIN),$(RELEASE))" tests/bench/load.sh $(ONLY)

bench-slow: $(if $(DISTDB_BIN),,build) ## measure slow disks, and as root thin and lossy links, compared with etcd if it is installed; 4 minutes; ONLY=link
	@.ci/tools jq socat strace pgrep
	@.ci/tools ip tc || true
	@mkdir -p $(RELEASE) && rustc --edition 2024 -O -o $(RELEASE)/etcd_load tests/src/bin/etcd_load/main.rs
	@rustc --edition 2024 -O --out-dir $(RELEASE) tests/src/bin/far_link.rs
	@PATH="$(RELEASE):$$PATH" DISTDB_BIN="$(or $(DISTDB_BIN),$(RELEASE))" tests/bench/slow.sh $(if $(ONLY),"$(ONLY)")

bench-shell: $(if $(DISTDB_BIN),,build) ## measure commands, templates, queues and agents, compared with etcd, Consul and Valkey if they are installed; 5 minutes; ONLY=commands,queues CHART=FILE
	@.ci/tools jq socat dig
	$(if $(findstring puts,$(or $(ONLY),puts)),cargo build --release --locked $(PROGRAMS) --example put_load)
	@PUT_LOAD=$(RELEASE)/examples/put_load DISTDB_BIN="$(or $(DISTDB_BIN),$(RELEASE))" tests/bench/shell.sh $(ONLY)

bench-python: $(if $(DISTDB_BIN),,build) ## measure the Python package, compared with the etcd and the Valkey in PATH; 2 minutes; ONLY=get,queue
	@DISTDB_BIN="$(or $(DISTDB_BIN),$(RELEASE))" tests/bench/python.sh $(ONLY)

bench-queue: $(if $(DISTDB_BIN),,build) ## measure a queue with 1, 5 and 50 workers; 1 minute
	@.ci/tools jq
	@DISTDB_BIN="$(or $(DISTDB_BIN),$(RELEASE))" tests/bench/queue.sh

bench-dns: $(if $(DISTDB_BIN),,build) ## measure the CPU time of a DNS query, compared with Consul; 1 minute
	@.ci/tools dig dnsperf ip
	@DISTDB_BIN="$(or $(DISTDB_BIN),$(RELEASE))" tests/bench/dns.sh

bench-agents: $(if $(DISTDB_BIN),,build) ## measure AGENTS=300 agents, and kill their leader; 2 minutes
	@.ci/tools jq
	@DISTDB_BIN="$(or $(DISTDB_BIN),$(RELEASE))" tests/bench/agents.sh

bench-members: $(if $(DISTDB_BIN),,build) ## measure the CPU time among 5 and 40 members, compared with the binaries in BASE=DIR, and run 100; 4 minutes; ONLY=cost|crowd
	@.ci/tools jq
	@DISTDB_BIN="$(or $(DISTDB_BIN),$(RELEASE))" tests/bench/members.sh $(ONLY)

bench-limits: $(if $(DISTDB_BIN),,build) ## check the time limits of stops, timeouts, leases and syncs, on an idle machine; 1 minute
	@.ci/tools bats jq socat
	@DISTDB_BIN="$(or $(DISTDB_BIN),$(RELEASE))" bats tests/bench/limits.bats

bench-small: $(if $(DISTDB_BIN),,build) ## check that two loops of put fit beside a lock into a control group of 256 MiB; needs root; 6 minutes
	@.ci/tools bats jq
	@DISTDB_BIN="$(or $(DISTDB_BIN),$(RELEASE))" bats tests/bench/small.bats

measure: $(if $(DISTDB_BIN),,build) ## measure failover, a million keys, restarts, backups and requests in raft mode; 5 minutes; ONLY=failover|throughput|keys
	@.ci/tools jq
	@DISTDB_BIN="$(or $(DISTDB_BIN),$(RELEASE))" tests/bench/measure.sh $(ONLY)

##@ Packages

dist: ## write archives, Debian packages and images for amd64 and arm64, or one ARCH, and SHA256SUMS to target/dist; STATIC_BIN=DIR DYNAMIC_BIN=DIR
	@distdbd/dist/all.sh "$(BUILT)" "$(ARCH)"

wheel: ## write the wheel of the Python package, for this machine's architecture, to target/wheels
	@.ci/tools cargo cc
	$(PYTHON_PACKAGE)/make.sh wheel

deb: ## build the Debian package, target/distdb_VERSION_ARCH.deb, or pack the programs in DYNAMIC_BIN=DIR
	@.ci/tools dpkg-shlibdeps
	distdbd/debian/build.sh $(BUILT) "$(DYNAMIC_BIN)"

deb-check: $(if $(DEB),,deb $(if $(ARCHIVE),,archive)) ## as root: install, upgrade and purge it, and install the archive, in a booted Debian container; DEB=FILE ARCHIVE=FILE
	@.ci/tools bats curl dig ip jq pgrep debootstrap systemd-nspawn
	mkdir -p $(BUILT)
	DISTDB_DEB=$(PACKAGE) DISTDB_ARCHIVE=$(CHECKED_ARCHIVE) DISTDB_BIN=$(BUILT) \
	    bats tests/package.bats tests/installed.bats

arm64-check: ## run a sample of the shell tests on the arm64 programs under emulation, and mix them with this machine's; ARM64_BIN=DIR DISTDB_BIN=DIR ONLY=data,txn
	@.ci/tools bats jq socat curl dig openssl readelf
	$(if $(ARM64_BIN),,distdbd/dist/compile.sh static "$(BUILT)" "$(BUILT)/static-arm64" arm64)
	$(if $(DISTDB_BIN),,$(BUILD_DEV))
	@DISTDB_BIN="$(abspath $(or $(DISTDB_BIN),$(BUILT)/debug))" tests/emulated.sh "$(or $(ARM64_BIN),$(BUILT)/static-arm64)" "$(ONLY)"

rehearsal: $(if $(DEB),,deb) ## as root: upgrade, restart and break a packaged cluster under Kubernetes and Patroni; 30 minutes; ONLY=STEP,... DEB=FILE OLD_DEB=FILE IMAGE=FILE
	@.ci/tools git ps pgrep kill mount losetup
	@tests/rehearsal/run.sh "$(PACKAGE)" "$(ONLY)"

static: ## build the programs in target/static, where they need no library
	distdbd/dist/compile.sh static "$(BUILT)" "$(BUILT)/static"

archive: $(if $(STATIC_BIN),,static) ## pack them, or those in STATIC_BIN=DIR, with an installer, as target/distdb-VERSION-linux-ARCH.tar.gz
	@distdbd/dist/archive.sh "$(or $(STATIC_BIN),$(BUILT)/static)" "$(BUILT)"

image: $(if $(STATIC_BIN),,static) ## pack them, or those in STATIC_BIN=DIR, as a container image, target/distdb_VERSION_ARCH.tar
	@distdbd/image.sh "$(or $(STATIC_BIN),$(BUILT)/static)" "$(BUILT)"
