# Project commands. `make` or `make help` lists them.
#
# All checkouts share one RocksDB archive. scripts/env.sh locates it, and respects ACCORD_CACHE,
# CARGO_TARGET_DIR and ROCKSDB_LIB_DIR if you set them.

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.DELETE_ON_ERROR:

# Every recipe that calls cargo starts with this, so that all recipes use the same environment.
WITH_ENV := . scripts/env.sh;

# CI fails if Cargo.lock is out of date.
LOCKED := $(if $(CI),--locked)

CARGO_IN := scripts/cargo.sh
# The profile of packages and benchmarks.
PROFILE ?= dist

ARGS ?=

# Property tests generate the same cases in every run. Set another seed to try new ones.
export PROPTEST_RNG_SEED ?= 1

SEEDS ?=
WITH_SEEDS := $(if $(SEEDS),ACCORD_SIM_SEEDS=$(SEEDS))
# Options of `make jepsen` (jepsen-tests/README.md). Without SEED, a random seed is chosen and printed.
SEED ?=
NEMESIS ?= all
TIME ?= 60s
NODES ?= 3
NETWORK ?= best

.PHONY: help
help: ## List the targets and variables
	@echo "Accord: make TARGET [VARIABLE=value]"
	@echo
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  %-19s %s\n", $$1, $$2 }' Makefile
	@echo
	@echo "Variables (also read from the environment), with defaults in brackets:"
	@echo "  ARGS              extra arguments for accord dev (run), cargo install (install), the suite (test), cargo"
	@echo "                    test (sim, same-lives), accord bench (bench, bench-compare), criterion (bench-micro),"
	@echo "                    accord-jepsen (jepsen), benches/peers (bench-peers), or accord-load (bench-agents,"
	@echo "                    -channels, -community, -distance, -gap, -inbox, -overload, -retention, -scrub,"
	@echo "                    -subscriptions, -timers, -users)"
	@echo "  SUITE             the only suite to run (test, test-all): rust, sim, answers, openapi, python, install, tools, js,"
	@echo "                    web, assistant, mirror or examples [all; with ARGS, rust]"
	@echo "  NAME              tic-tac-toe, notes or agent (example); ARGS passes its options"
	@echo "  CASES, ROUNDS     benchmark cases and number of rounds (bench, bench-peers) [all, 3]"
	@echo "  SEED, NEMESIS, TIME, NODES, NETWORK"
	@echo "                    fault test options (jepsen) [random, all, 60s, 3, best]; bench-channels and"
	@echo "                    bench-community also use SEED"
	@echo "  N, JSON           number of channels, and the file to append the result to"
	@echo "                    (bench-channels) [100000, bench-out/channels.jsonl]"
	@echo "  TARGET, TIME      fuzz targets, and seconds per target (fuzz) [all, 60s]"
	@echo "  SEEDS             range of simulation seeds, as from..to (sim) [as in make test-all], (same-lives) [0..12]"
	@echo "  INSTANCE          bounds of the search (schedules) [as in make test-all]"
	@echo "  BASE              commit to compare with (same-lives, bench-compare) [HEAD], (bench-community) [none]"
	@echo "  PAIRS             pairs of runs (bench-compare, whose CASES default to a f g d) [10]"
	@echo "  ACCORD_OLD_COMMIT, ACCORD_OLD_BIN"
	@echo "                    commit to upgrade from, and its binary (test-upgrade) [84c9db9, built once]"
	@echo "  PROFILE           dist, release or quick: the cargo profile (dist, bench, bench-*) [dist]"
	@echo "  DIST              folder of the packages (dist, test-dist) [dist]"
	@echo "  DIST_PROGRAM      an already built accord to package (dist) [a new release build]"
	@echo "  ACCORD_CACHE      cache shared by all checkouts [~/.cache/accord]"
	@echo "  CARGO_TARGET_DIR  cargo's build directory [target]"
	@echo "  ROCKSDB_LIB_DIR   directory of the librocksdb.a to link [created once under \$$ACCORD_CACHE/rocksdb]"
	@echo "  ACCORD_ROCKSDB=source  compile RocksDB instead of downloading conda-forge's build"
	@echo "  ACCORD_NO_INSTALL=1  list missing system packages, but never install them"

.PHONY: run
run: setup ## Build an unoptimised accord and start a local three-node cluster (accord dev)
	@$(CARGO_IN) dev build --bin accord --timings
	@$(WITH_ENV) exec "$$CARGO_TARGET_DIR/debug/accord" dev $(ARGS)

NAME ?=
.PHONY: example
example: setup ## Build accord and run an example with its own cluster: make example NAME=notes; needs Node.js
	@$(CARGO_IN) dev build --bin accord --timings
	@$(WITH_ENV) ACCORD="$$CARGO_TARGET_DIR/debug/accord" exec examples/run '$(NAME)' $(ARGS)

.PHONY: install
install: setup ## Build an optimised accord and install it on the PATH (cargo install)
	@$(WITH_ENV) cargo install --path . --locked $(ARGS)

DIST_PROGRAM ?=
DIST ?= dist
.PHONY: dist
dist: setup ## Build the tarball, the Debian package, the container image and the client packages in DIST
ifeq ($(DIST_PROGRAM),)
	@$(WITH_ENV) cargo build --profile $(PROFILE) --locked --bin accord
endif
	@$(WITH_ENV) packaging/build.sh "$(or $(DIST_PROGRAM),$$CARGO_TARGET_DIR/$(PROFILE)/accord)" "$(DIST)"

# With CI set, a missing tool fails its test instead of skipping it.
.PHONY: test-dist
test-dist: ## Test the packages in DIST; needs root, debootstrap, lintian, umoci and skopeo; not part of CI
	@[[ "$$(id -u)" == 0 ]] || { echo "test-dist: run this as root"; exit 1; }
	@CI=true DIST="$(DIST)" tests/install/check packages.py $(ARGS)

PHASE := scripts/phase.sh

SUITE ?= $(if $(ARGS),rust)
.PHONY: test
test: setup ## Test every feature in minutes, with the build of make run; needs no root and no browser
	@scripts/test-tools.sh runner
	@ACCORD_TIER=first scripts/test.sh $(SUITE) $(ARGS)

.PHONY: test-all
test-all: $(if $(SUITE),,test) ## Run all tests: make test, then make test-rest
	@$(MAKE) --no-print-directory test-rest

.PHONY: test-rest
test-rest: test-tools ## After make test, run the others: long cluster and fault tests, the simulation and the browser
	@ACCORD_TIER=rest scripts/test.sh $(SUITE) $(ARGS)

.PHONY: times
times: ## List the compile time of each crate and the run time of each test, from the last runs
	@$(WITH_ENV) scripts/times.py "$$CARGO_TARGET_DIR"

# These modules of tests/it use only one plain three-node cluster.
ONE_CLUSTER := any_node|idempotency|paging|plain_socket|posting|rich_socket
.PHONY: test-quick
test-quick: setup ## Run the unit tests, the architecture tests and the basic tests on a real cluster
	@scripts/test-tools.sh runner
	@ACCORD_TIER=first scripts/test.sh rust --profile first --lib --test architecture --test it \
		-E 'not binary(it) | test(/^($(ONE_CLUSTER))::/)'

.PHONY: planted
planted: test-tools ## Check that the fault tests catch planted bugs
	@ACCORD_TIER=rest scripts/test.sh rust -E 'binary(planted) | test(planted)' $(ARGS)

.PHONY: test-tools
test-tools: setup
	@scripts/test-tools.sh

.PHONY: soak
soak: test-tools ## Try new seeds for TIME: property tests, simulation, fuzzers and fault campaigns; make soak TIME=2h
	@scripts/soak.sh $(TIME) $(SEED)

.PHONY: sim
sim: setup ## Simulate clusters under faults, one run for each seed in SEEDS
	@$(WITH_SEEDS) $(CARGO_IN) sim test -- --nocapture $(ARGS)

INSTANCE ?=
.PHONY: schedules
schedules: setup ## Model-check the fast path: make schedules INSTANCE='entries=2 elections=2'
	@$(WITH_ENV) ACCORD_CHECKER='$(INSTANCE)' cargo test --profile quick -p accord-consensus --lib $(LOCKED) every_schedule -- --nocapture

BASE ?= HEAD
.PHONY: same-lives
same-lives: setup ## Check that a refactoring leaves the simulation's traces equal to those of BASE
	@ACCORD_SIM_SEEDS=$(or $(SEEDS),0..12) scripts/same-lives.sh $(BASE) $(ARGS)

# Both clippy runs share their dependencies: they select the whole workspace, and flags after `--` apply only to our
# crates. The flags must be equal in both, or each run would invalidate the other's results.
LINTED := --workspace --locked --features accord-load/scenarios,accord/criterion,accord-machine/criterion
CLIPPY := cargo clippy $(LINTED)
CLIPPY_FLAGS := --deny warnings --cfg tokio_unstable
.PHONY: check
check: setup ## Check formatting, lints, documentation and dependencies; changes no files
	@$(WITH_ENV) cargo fmt --all --check
	@$(WITH_ENV) $(PHASE) clippy $(CLIPPY) --features accord/fuzzing --all-targets -- $(CLIPPY_FLAGS)
	@$(WITH_ENV) $(PHASE) "clippy of the simulation" $(CLIPPY) --features accord-raft/sim --test sim -- $(CLIPPY_FLAGS)
	@$(WITH_ENV) RUSTDOCFLAGS="--deny warnings" $(PHASE) rustdoc \
		cargo doc --workspace --features accord-load/scenarios --no-deps --document-private-items --locked
# tests/architecture checks that all planted code, including the read of ACCORD_PLANTED, is behind this feature.
	@$(WITH_ENV) features="$$(cargo tree --locked --package accord --edges no-dev --prefix none --format '{p} {f}')"; \
	if grep -E '[ ,]planted-bugs(,| |$$)' <<<"$$features"; then \
		echo "check: the default build must not enable the feature planted-bugs"; exit 1; \
	fi
	@if cargo deny --version >/dev/null 2>&1; then \
		cargo deny --locked check; \
	else \
		echo "check: cargo-deny is not installed, so deny.toml was not checked (cargo install cargo-deny)"; \
	fi
	@if command -v shellcheck >/dev/null; then shellcheck -x fuzz/*.sh scripts/*.sh scripts/rocksdb/*.sh .ci/* examples/run examples/check web/check web/vendor/sync \
		packaging/*.sh packaging/debian/{*.sh,p*} packaging/systemd/backup tests/{install,openapi,tools}/check tests/install/*.sh clients/*/check; fi

.PHONY: fix
fix: setup ## Format the code and apply clippy's automatic fixes
	@$(WITH_ENV) cargo clippy --fix --allow-dirty --allow-staged $(LINTED) --all-targets
	@$(WITH_ENV) cargo fmt --all

# Compare only results from the same machine and session. Do not run a build during a benchmark.
CASES ?=
ROUNDS ?= 3
.PHONY: bench
bench: setup ## Benchmark a temporary local cluster (accord bench): make bench CASES='a f' ROUNDS=3
	@$(WITH_ENV) cargo build --profile $(PROFILE) $(LOCKED) --bin accord
	@mkdir -p bench-out
	@$(WITH_ENV) exec "$$CARGO_TARGET_DIR/$(PROFILE)/accord" bench --rounds $(ROUNDS) --json bench-out/bench.jsonl $(ARGS) $(CASES)

PAIRS ?= 10
.PHONY: bench-compare
bench-compare: setup ## Benchmark this build and BASE in alternating pairs: make bench-compare BASE=84c9db9 CASES='a f'
	@$(WITH_ENV) cargo build --profile $(PROFILE) $(LOCKED) --bin accord
	@$(WITH_ENV) old="$$(scripts/old-build.sh $(BASE))"; exec benches/compare.py --pairs $(PAIRS) \
		"$$old/release/accord" "$$CARGO_TARGET_DIR/$(PROFILE)/accord" -- $(ARGS) $(or $(CASES),a f g d)

.PHONY: bench-micro
bench-micro: setup ## Run microbenchmarks of codecs, the state machine and fan-out encoding
	@$(WITH_ENV) cargo bench $(LOCKED) --features criterion --package accord-machine --bench machine -- $(ARGS)
	@$(WITH_ENV) cargo bench $(LOCKED) --features criterion --package accord --bench edge -- $(ARGS)

.PHONY: bench-peers
bench-peers: setup ## Benchmark NATS JetStream, etcd, Centrifugo and Accord in alternating rounds; needs Go
	@$(WITH_ENV) cd benches/peers && go build -o "$$ACCORD_CACHE/peers/" . tool
	@$(WITH_ENV) cd benches/peers/centrifugo && go build -o "$$ACCORD_CACHE/peers/" tool
	@$(WITH_ENV) cargo build --profile $(PROFILE) $(LOCKED) --bin accord
	@$(WITH_ENV) exec "$$ACCORD_CACHE/peers/peers" --accord "$$CARGO_TARGET_DIR/$(PROFILE)/accord" --rounds $(ROUNDS) $(ARGS) $(CASES)

WITH_LOAD := --package accord --package accord-load --features accord-load/scenarios --bin accord --bin accord-load
N ?= 100000
JSON ?= bench-out/channels.jsonl
.PHONY: bench-channels
bench-channels: setup ## Measure the cost of many channels: make bench-channels N=100000 ARGS='--data DIR'
	@$(WITH_ENV) cargo build --profile $(PROFILE) $(LOCKED) $(WITH_LOAD)
	@$(WITH_ENV) exec "$$CARGO_TARGET_DIR/$(PROFILE)/accord-load" channels $(if $(SEED),--seed $(SEED)) \
		--channels $(N) --json $(JSON) $(ARGS)

.PHONY: bench-community
bench-community: setup ## Measure 10,000 browser users in 100 servers: make bench-community BASE=4c2ba67 ARGS='--neighbor all'
	@$(WITH_ENV) cargo build --profile $(PROFILE) $(LOCKED) $(WITH_LOAD)
	@$(WITH_ENV) old="$(if $(filter-out file,$(origin BASE)),$$(scripts/old-build.sh $(BASE)))"; \
		exec "$$CARGO_TARGET_DIR/$(PROFILE)/accord-load" community $${old:+--base "$$old/release/accord"} \
		$(if $(SEED),--seed $(SEED)) $(ARGS)

.PHONY: bench-agents bench-distance bench-gap bench-inbox bench-overload bench-retention bench-scrub bench-subscriptions bench-timers bench-users
bench-agents: ## Measure the delay of a worker's claim, 200 streamed answers and 10,000 waiting jobs
bench-distance: ## Measure latency, throughput and failover at round trips of 2, 30 and 150 ms
bench-overload: ## Measure overload, catch-up and a slow node on 10 Mbit/s links
bench-gap: ## Measure write downtime after the loss of a leader
bench-inbox: ## Measure an inbox of 5,000 hibernating channels, and a search of a million messages in 1,000
bench-retention: ## Measure disk and memory use under retention at full load, for ten minutes
bench-scrub: ## Measure the cost of scrubs and repairs
bench-subscriptions: ## Measure a durable subscription to 100,000 hibernating channels, at rest and while it catches up
bench-timers: ## Measure the delivery delay of scheduled messages
bench-users: ## Measure the cost of connected users, with one or many channels per socket
bench-agents bench-distance bench-gap bench-inbox bench-overload bench-retention bench-scrub bench-subscriptions bench-timers bench-users: bench-%: setup
	@$(WITH_ENV) cargo build --profile $(PROFILE) $(LOCKED) $(WITH_LOAD)
	@$(WITH_ENV) exec "$$CARGO_TARGET_DIR/$(PROFILE)/accord-load" $* $(ARGS)

.PHONY: jepsen
jepsen: setup ## Run fault tests on real clusters: make jepsen SEED=7 NEMESIS=kill,power_loss TIME=60s
	@$(CARGO_IN) quick build --bin accord --bin accord-jepsen
	@$(WITH_ENV) exec "$$CARGO_TARGET_DIR/quick/accord-jepsen" run $(if $(SEED),--seed $(SEED)) \
		--nemesis $(NEMESIS) --time $(TIME) --nodes $(NODES) --network $(NETWORK) $(ARGS)

.PHONY: jepsen-campaign
jepsen-campaign: setup ## Run fault tests one after another, each with its own size and faults: make jepsen-campaign TIME=1h
	@$(CARGO_IN) quick build --bin accord --bin accord-jepsen
	@$(WITH_ENV) exec "$$CARGO_TARGET_DIR/quick/accord-jepsen" campaign $(if $(SEED),--seed $(SEED)) \
		--nemesis $(NEMESIS) --time $(TIME) --network $(NETWORK) $(ARGS)

.PHONY: jepsen-operator
jepsen-operator: setup ## Back up, restore and recover real clusters, with mistakes: make jepsen-operator SEED=7 TIME=30m
	@$(CARGO_IN) quick build --bin accord --bin accord-jepsen
	@$(WITH_ENV) exec "$$CARGO_TARGET_DIR/quick/accord-jepsen" operator $(if $(SEED),--seed $(SEED)) --time $(TIME) $(ARGS)

.PHONY: jepsen-unattended
jepsen-unattended: setup ## Flip bits, wipe a disk and kill a node, with nobody to repair them: make jepsen-unattended TIME=1h
	@$(CARGO_IN) quick build --bin accord --bin accord-jepsen
	@$(WITH_ENV) exec "$$CARGO_TARGET_DIR/quick/accord-jepsen" unattended $(if $(SEED),--seed $(SEED)) --time $(TIME) $(ARGS)

.PHONY: jepsen-community
jepsen-community: setup ## Run the community of bench-community on five nodes under faults: make jepsen-community TIME=30m
	@$(WITH_ENV) cargo build --profile $(PROFILE) $(LOCKED) $(WITH_LOAD)
	@$(WITH_ENV) exec "$$CARGO_TARGET_DIR/$(PROFILE)/accord-load" community $(if $(SEED),--seed $(SEED)) --faults $(TIME) $(ARGS)

.PHONY: test-upgrade
test-upgrade: setup ## Upgrade from an earlier commit, roll back and finalize, under load; not part of CI
	@$(CARGO_IN) quick build --bin accord --bin accord-jepsen
	@$(WITH_ENV) exec scripts/test-upgrade.sh "$$CARGO_TARGET_DIR/quick/accord-jepsen" \
		$(if $(SEED),--seed $(SEED)) --nodes $(NODES) $(ARGS)

# New inputs go to fuzz/grown, and crashes to fuzz/artifacts. Neither is committed. Minimise a crash with
# `accord-fuzz -minimize_crash=1 FILE` before adding it to fuzz/corpus.
TARGET ?= $(notdir $(wildcard fuzz/corpus/*))
.PHONY: fuzz
fuzz: setup ## Run fuzz targets (TARGET, all by default) for TIME each
	@$(CARGO_IN) fuzz build
	@$(WITH_ENV) for target in $(TARGET); do \
		echo "fuzz: $$target for $(TIME)"; \
		mkdir -p fuzz/grown/$$target fuzz/artifacts; \
		ACCORD_FUZZ_TARGET=$$target "$$CARGO_TARGET_DIR/quick/accord-fuzz" fuzz/grown/$$target fuzz/corpus/$$target \
			-artifact_prefix=fuzz/artifacts/$$target- $(if $(SEED),-seed=$(SEED)) \
			-max_total_time=$(TIME:s=) -max_len=4096 -rss_limit_mb=2048 -timeout=10; \
	done

.PHONY: reference
reference: setup ## Generate the pages of docs/reference again
	@$(CARGO_IN) dev build --bin accord
	@$(WITH_ENV) ACCORD="$$CARGO_TARGET_DIR/debug/accord" UPDATE_REFERENCE=1 tests/install/check test_manual.py

.PHONY: env
env: ## Print the build environment as shell export commands
	@scripts/env.sh

.PHONY: setup
setup: ## Install missing build dependencies, and download or compile RocksDB once
	@scripts/setup.sh
	@scripts/rocksdb.sh

.PHONY: clean
clean: ## Delete the build output of our own crates; keep dependencies and RocksDB
	@$(WITH_ENV) for profile in dev quick; do \
		cargo clean --profile $$profile $(addprefix --package ,accord accord-cli accord-common accord-raft-groups accord-consensus accord-jepsen accord-load accord-machine accord-os accord-raft accord-runtime accord-storage accord-transport accord-types); \
	done
