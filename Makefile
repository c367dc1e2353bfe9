# The commands of this project. `make` or `make help` lists them.
#
# All checkouts share one RocksDB; scripts/env.sh says where it is, and keeps the values of
# ACCORD_CACHE, CARGO_TARGET_DIR and ROCKSDB_LIB_DIR that you set.

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.DELETE_ON_ERROR:

# Every recipe that calls cargo starts with this, so that all of them agree.
WITH_ENV := . scripts/env.sh;

# Cargo.lock decides what is built; CI must not change it unseen.
LOCKED := $(if $(CI),--locked)

ARGS ?=

# tokio lets its own dice be seeded only where this is set; the simulation needs that. It has a
# directory of its own, since other flags mean other builds of everything.
SIMULATED := RUSTFLAGS="$${RUSTFLAGS:-} --cfg tokio_unstable" CARGO_TARGET_DIR="$$CARGO_TARGET_DIR/sim"
SEEDS ?= 0..24
# Of `make jepsen`; docs/fault-tests.md says what they mean. Without a SEED one is chosen and told.
SEED ?=
NEMESIS ?= all
TIME ?= 60s
NODES ?= 3
NETWORK ?= best

.PHONY: help
help: ## List the targets and variables
	@echo "Accord: make TARGET [VARIABLE=value]"
	@echo
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  %-15s %s\n", $$1, $$2 }' Makefile
	@echo
	@echo "Variables, also from the environment:"
	@echo "  ARGS              more arguments: of accord dev (run), of cargo install (install), of cargo test"
	@echo "                    (test), of accord bench (bench), of criterion (bench-micro), of accord-jepsen"
	@echo "                    (jepsen), of accord-load (bench-channels, -distance, -gap, -overload, -timers, -users),"
	@echo "                    of benches/peers (bench-peers)"
	@echo "  CASES, ROUNDS     what to measure, and how often [all, 3] (bench, bench-peers)"
	@echo "  SEED, NEMESIS, TIME, NODES, NETWORK"
	@echo "                    of jepsen [chosen, all, 60s, 3, best]; SEED also of bench-channels"
	@echo "  N, JSON           how many channels to measure, and the file to which the result is added"
	@echo "                    (bench-channels) [100000, bench-out/channels.jsonl]"
	@echo "  TARGET, TIME      fuzz targets, and seconds for each [all, 60s] (fuzz)"
	@echo "  SEEDS             which lives to simulate, from..to (sim, same-lives) [0..24]"
	@echo "  INSTANCE          the bounds of the search (schedules) [those of make test]"
	@echo "  BASE              the commit to compare with (same-lives) [HEAD]"
	@echo "  ACCORD_OLD_COMMIT, ACCORD_OLD_BIN"
	@echo "                    the commit to upgrade from, and its program (test-upgrade) [84c9db9, built once]"
	@echo "  ACCORD_CACHE      what all checkouts share [~/.cache/accord]"
	@echo "  CARGO_TARGET_DIR  what cargo builds [target]"
	@echo "  ROCKSDB_LIB_DIR   a librocksdb.a to link [made once under \$$ACCORD_CACHE/rocksdb]"
	@echo "  ACCORD_ROCKSDB=source  compile RocksDB here, rather than take conda-forge's build"
	@echo "  ACCORD_NO_INSTALL=1  never install missing system packages, only name them"

.PHONY: run
run: setup ## Build what runs soonest, and start a local three-node cluster (accord dev)
	@$(WITH_ENV) cargo build --profile quick --no-default-features $(LOCKED) --bin accord
	@$(WITH_ENV) exec "$$CARGO_TARGET_DIR/quick/accord" dev $(ARGS)

.PHONY: install
install: setup ## Build with every optimisation, and put accord on the PATH (cargo install)
	@$(WITH_ENV) cargo install --path . --locked $(ARGS)

# Where the tests leave samples of what nodes answered, for tests/openapi.
ANSWERS := "$$CARGO_TARGET_DIR/answers"

# Real clusters mostly wait, and the simulation has a clock of its own: it takes what they leave of the processors.
.PHONY: test test-clusters test-simulation
test: setup ## Run every test: units, properties, real clusters, clients, the page, faults, simulation, planted bugs
	@scripts/test-tools.sh
	@$(MAKE) --no-print-directory --jobs=2 test-clusters test-simulation
test-clusters:
	@$(WITH_ENV) rm -rf $(ANSWERS) && mkdir -p $(ANSWERS)
	@$(WITH_ENV) PATH="$$PATH:$$ACCORD_CACHE/tools/nginx/usr/sbin" ACCORD_ANSWERS=$(ANSWERS) MAKEFLAGS= cargo test --workspace $(LOCKED) $(ARGS)
	@$(WITH_ENV) $(if $(ARGS),,ACCORD_ANSWERS=$(ANSWERS) ACCORD="$$CARGO_TARGET_DIR/debug/accord" scripts/test-clients.sh)
	@MAKEFLAGS= make --no-print-directory planted ARGS=
test-simulation:
	@MAKEFLAGS= nice -n 19 make --no-print-directory sim ARGS= 2>&1 | sed -u 's/^/sim | /'

# Of the whole workspace, as `test` is: with fewer packages their dependencies would have other features, and be built again.
PLANTED := cargo test --workspace --features accord/planted-bugs $(LOCKED)
.PHONY: planted
planted: setup ## Check that the fault tests catch planted bugs
	@$(WITH_ENV) $(PLANTED) --test planted
	@$(WITH_ENV) $(PLANTED) --test it --test faults planted $(ARGS)

.PHONY: sim
sim: setup ## Simulate clusters under faults, one life for each seed of SEEDS
	@$(WITH_ENV) $(SIMULATED) ACCORD_SIM_SEEDS=$(SEEDS) cargo test -p accord-raft --features sim --test sim $(LOCKED) -- --nocapture $(ARGS)

INSTANCE ?=
.PHONY: schedules
schedules: setup ## Check the fast path in every schedule: make schedules INSTANCE='entries=2 elections=2'
	@$(WITH_ENV) ACCORD_CHECKER='$(INSTANCE)' cargo test -p accord-consensus --lib $(LOCKED) every_schedule -- --nocapture

BASE ?= HEAD
.PHONY: same-lives
same-lives: setup ## See that a change of form leaves every simulated event where it was in BASE
	@ACCORD_SIM_SEEDS=$(SEEDS) scripts/same-lives.sh $(BASE)

.PHONY: check
check: setup ## Format, lints, documentation, dependencies; changes nothing
	@$(WITH_ENV) cargo fmt --all --check
	@$(WITH_ENV) cargo clippy --workspace --all-targets --locked -- --deny warnings
	@$(WITH_ENV) $(SIMULATED) cargo clippy -p accord-raft --features sim --lib --test sim --locked -- --deny warnings
	@$(WITH_ENV) RUSTDOCFLAGS="--deny warnings" cargo doc --workspace --features accord-load/scenarios --no-deps --document-private-items --locked
	@if cargo deny --version >/dev/null 2>&1; then \
		cargo deny --locked check; \
	else \
		echo "check: cargo-deny is not installed, so deny.toml was not checked (cargo install cargo-deny)"; \
	fi
	@if command -v shellcheck >/dev/null; then shellcheck -x scripts/*.sh scripts/rocksdb/*.sh .ci/run; fi

.PHONY: fix
fix: setup ## Format the code and apply what clippy can mend by itself
	@$(WITH_ENV) cargo clippy --fix --allow-dirty --allow-staged --workspace --all-targets
	@$(WITH_ENV) cargo fmt --all

# The figures of one machine at one time are comparable; those beside a build are not.
CASES ?=
ROUNDS ?= 3
.PHONY: bench
bench: setup ## Measure a cluster of its own (accord bench): make bench CASES='a f' ROUNDS=3
	@$(WITH_ENV) cargo build --release $(LOCKED) --bin accord
	@mkdir -p bench-out
	@$(WITH_ENV) exec "$$CARGO_TARGET_DIR/release/accord" bench --rounds $(ROUNDS) --json bench-out/bench.jsonl $(ARGS) $(CASES)

.PHONY: bench-micro
bench-micro: setup ## Time codecs, state machine and fan-out encoding by themselves
	@$(WITH_ENV) cargo bench $(LOCKED) --package accord-machine --bench machine -- $(ARGS)
	@$(WITH_ENV) cargo bench $(LOCKED) --package accord --bench edge -- $(ARGS)

.PHONY: bench-peers
bench-peers: setup ## Measure NATS JetStream and etcd in turns with Accord; needs Go
	@$(WITH_ENV) cd benches/peers && go build -o "$$ACCORD_CACHE/peers/" . tool
	@$(WITH_ENV) cargo build --release $(LOCKED) --bin accord
	@$(WITH_ENV) exec "$$ACCORD_CACHE/peers/peers" --accord "$$CARGO_TARGET_DIR/release/accord" --rounds $(ROUNDS) $(ARGS) $(CASES)

WITH_LOAD := --package accord --package accord-load --features accord-load/scenarios --bin accord --bin accord-load
N ?= 100000
JSON ?= bench-out/channels.jsonl
.PHONY: bench-channels
bench-channels: setup ## Measure what many channels cost: make bench-channels N=100000 ARGS='--data DIR'
	@$(WITH_ENV) cargo build --release $(LOCKED) $(WITH_LOAD)
	@$(WITH_ENV) exec "$$CARGO_TARGET_DIR/release/accord-load" channels $(if $(SEED),--seed $(SEED)) \
		--channels $(N) --json $(JSON) $(ARGS)

.PHONY: bench-distance bench-gap bench-overload bench-timers bench-users
bench-distance: ## Measure latency, throughput and failover at round trips of 2, 30 and 150 ms
bench-overload: ## Measure overload, catch-up and a slow node on 10 Mbit/s links
bench-gap: ## Measure how long channels cannot be written to after their leader was lost
bench-timers: ## Measure how punctual scheduled messages are
bench-users: ## Measure what connected users cost, with one channel on a socket and with many
bench-distance bench-gap bench-overload bench-timers bench-users: bench-%: setup
	@$(WITH_ENV) cargo build --release $(LOCKED) $(WITH_LOAD)
	@$(WITH_ENV) exec "$$CARGO_TARGET_DIR/release/accord-load" $* $(ARGS)

.PHONY: jepsen
jepsen: setup ## Fault tests on real clusters: make jepsen SEED=7 NEMESIS=kill,power_loss TIME=60s
	@$(WITH_ENV) cargo build --release $(LOCKED) --package accord --package accord-jepsen --bin accord --bin accord-jepsen
	@$(WITH_ENV) exec "$$CARGO_TARGET_DIR/release/accord-jepsen" run $(if $(SEED),--seed $(SEED)) \
		--nemesis $(NEMESIS) --time $(TIME) --nodes $(NODES) --network $(NETWORK) $(ARGS)

.PHONY: test-upgrade
test-upgrade: setup ## Upgrade from an earlier commit, roll back and finalize, under load; not part of CI
	@$(WITH_ENV) cargo build --release $(LOCKED) --package accord --package accord-jepsen --bin accord --bin accord-jepsen
	@$(WITH_ENV) exec scripts/test-upgrade.sh "$$CARGO_TARGET_DIR/release/accord-jepsen" \
		$(if $(SEED),--seed $(SEED)) --nodes $(NODES) $(ARGS)

# Nightly, because libFuzzer needs its sanitizers. What is found besides crashes goes to fuzz/grown,
# which is not kept; `cargo fuzz tmin` makes a find small enough for fuzz/corpus.
TARGET ?= $(notdir $(basename $(wildcard fuzz/fuzz_targets/*.rs)))
.PHONY: fuzz
fuzz: setup ## Run fuzz targets (TARGET, all by default) for TIME each; needs nightly and cargo-fuzz
	@$(WITH_ENV) for target in $(TARGET); do \
		echo "fuzz: $$target for $(TIME)"; \
		mkdir -p fuzz/grown/$$target; \
		CARGO_TARGET_DIR="$$CARGO_TARGET_DIR/fuzz" cargo +nightly fuzz run $$target fuzz/grown/$$target fuzz/corpus/$$target \
			-- -max_total_time=$(TIME:s=) -max_len=4096 -malloc_limit_mb=256 -rss_limit_mb=2048 -timeout=10; \
	done

.PHONY: env
env: ## Print where builds are kept, as lines that a shell can evaluate
	@scripts/env.sh

.PHONY: setup
setup: ## Install what the build needs, if missing, and fetch or compile RocksDB once
	@scripts/setup.sh
	@scripts/rocksdb.sh

.PHONY: clean
clean: ## Delete the builds of our own crates (not of dependencies, not RocksDB)
	@$(WITH_ENV) cargo clean $(addprefix --package ,accord accord-consensus accord-jepsen accord-load accord-machine accord-os accord-raft accord-runtime accord-storage accord-transport)
