# `make run` and `make test` are all one needs; `make help` lists the rest.

# The flags of the server or the benchmark: make run ARGS="--data-dir /tmp/x", make bench ARGS="--quick --only put,get"
ARGS ?=
CARGO ?= cargo
# The etcd that `make test-all` compares with: a version or a directory.
OPPONENT = $(or $(ETCD_REAL),3.7.5)
# The commit that `etcd-rs --version` prints.
COMMIT = ETCD_RS_GIT_SHA="$$(git rev-parse --short HEAD 2>/dev/null || echo unknown)"

.PHONY: help prepare prepare-tests build quick-build run cluster test test-all lint doc bench sim sim-standby sim-long sim-planted chaos fuzz install dist clean
.PHONY: release-check test-kubernetes test-safeguards test-takeover
.PHONY: test-upgrade test-hosts check-dependencies check-advisories check-macos check-oldest-rust check-outside-project record-release

help: ## List these commands.
	@grep -E '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed 's/:.*## /\t/' | expand -t 20

prepare: ## Install what the build needs besides Rust, where it is missing.
	@scripts/prepare

# All programs are one file, which goes by its name.
build: prepare ## Build the server and the tools, optimised, into target/release.
	@if [ ! -e target/release/etcd-rs ]; then \
		echo "Building etcd-rs. The first build with full optimisation takes much longer than that of make run."; \
	elif ! scripts/is-fresh target/release/etcd-rs; then \
		echo "Building what has changed in etcd-rs. This takes a few minutes."; \
	fi
	@$(COMMIT) $(CARGO) build --release --locked --package etcd-rs
	@: >target/release/etcd-rs.stamp
	@ln -sf etcd-rs target/release/etcd-rs-ctl
	@ln -sf etcd-rs target/release/etcd-rs-utl

# With an example, Cargo selects the features of the tests, so `make test` uses this build.
quick-build: prepare
	@[ -e target/bin/etcd-rs ] || echo "Building etcd-rs. The first build compiles RocksDB, and may take ten minutes."
	@$(COMMIT) $(CARGO) build --locked --workspace --bin etcd-rs --example keep_alive
	@for name in etcd-rs-ctl etcd-rs-utl; do ln -sf etcd-rs $(DEBUG)/$$name; done
	@mkdir -p target/bin && for name in etcd-rs etcd-rs-ctl etcd-rs-utl; do \
		ln -sf "$$(realpath $(DEBUG)/etcd-rs)" target/bin/$$name; done

run: quick-build ## Run the server; pass flags with ARGS="...".
	@scripts/run $(ARGS)

cluster: quick-build ## Run three members on this host until Ctrl-C; see contrib/local-cluster.
	ETCD_RS="$${ETCD_RS:-target/bin/etcd-rs}" exec contrib/local-cluster $(ARGS)

# With --package, Cargo would select other features, and compile the dependencies again.
BUILD = $(CARGO) build --locked --workspace --message-format=json-render-diagnostics
DEBUG = $(or $(CARGO_TARGET_DIR),target)/debug
RUN_TESTS = $(DEBUG)/etcd-rs-runner $(DEBUG)/tests.json
# `cargo test` leaves out the slow and the end-to-end programs, so the second argument names them.
build_tests = mkdir -p $(DEBUG) && { $(BUILD) $(1) && $(BUILD) $(2); } >$(DEBUG)/tests.json

test: ## Run the tests that need only Rust and the compilers; ONLY="kv:: lease" selects by name.
	@scripts/prepare
	@$(call build_tests,--bin etcd-rs --bin etcd-rs-runner --tests $(addprefix --exclude etcd-rs-,bench examples sim),--test api --test ctl --test cluster)
	@$(RUN_TESTS) quick -- $(ONLY)

prepare-tests: ## Install real etcds, a browser and the other programs that `make test-all` needs.
	@ETCD_REAL=$(OPPONENT) scripts/prepare tests

test-all: prepare-tests ## Run all tests; AFTER_TEST=1 leaves out those of `make test`.
	@$(call build_tests,--all-targets,--test '*')
	@$(if $(ONLY),,$(CARGO) test --locked --workspace --doc --quiet)
	@$(RUN_TESTS) $(if $(AFTER_TEST),,quick) \
		full="$$(ETCD_REAL=$(OPPONENT) scripts/real-etcd)" old="$$(ETCD_REAL= scripts/real-etcd)" -- $(ONLY)

test-upgrade: prepare ## Upgrade and downgrade three members under load: FROM=COMMIT or FROM=BINARY; SERVER=BINARY replaces this build.
ifneq ($(SERVER),)
	@mkdir -p target/upgrade && for name in etcd-rs etcd-rs-ctl etcd-rs-utl; do \
		ln -sf "$$(realpath "$(SERVER)")" target/upgrade/$$name; done
endif
	@old=$$(CARGO="$(CARGO)" scripts/build-commit "$(FROM)") && \
		UPGRADE_FROM="$$old" $(if $(SERVER),ETCD_RS_BIN=target/upgrade) $(CARGO) test --locked --workspace --test cluster upgrade::

# The tests for etcd 3.4 suit each version.
test-takeover: prepare ## Take over from the newest etcd 3.4, 3.5, 3.6 and 3.7, and roll back; SERVER=BINARY replaces this build.
ifneq ($(SERVER),)
	@mkdir -p target/takeover && for name in etcd-rs etcd-rs-ctl etcd-rs-utl; do \
		ln -sf "$$(realpath "$(SERVER)")" target/takeover/$$name; done
endif
	@for version in 3.4.45 3.5.37 3.6.18 3.7.5; do real=$$(ETCD_REAL=$$version scripts/real-etcd) && \
		ETCD_REAL="$$real" $(if $(SERVER),ETCD_RS_BIN="$(CURDIR)/target/takeover") \
		$(CARGO) test --locked --workspace --test exchange _with_old_etcd || exit; done

test-hosts: ## Run the packages under a real systemd and kubelet: FROM=CHECKOUT of the last release; both need `make dist`.
	@$(CARGO) xtask hosts "$(or $(FROM),$(error set FROM to a checkout of the last release))" "$(or $(TO),.)"

test-kubernetes: $(if $(SERVER),,build) ## Run the storage tests of Kubernetes against this build, or against SERVER=BINARY; needs Go.
	@scripts/kubernetes-tests "$(or $(SERVER),target/release/etcd-rs)"

# The harness is that of the tests, which needs no optimised build.
test-safeguards: prepare $(if $(SERVER),,build) ## Look for outages and costs that FROM=BINARY lacks: SERVER=BINARY, CELLS=calls,cost.
	$(BUILD) --bin etcd-rs-bench --example keep_alive >/dev/null
	@ETCD_REAL="$$(ETCD_REAL=$(OPPONENT) scripts/real-etcd)" && export ETCD_REAL && exec $(DEBUG)/etcd-rs-bench --only safeguards \
		--server "$(or $(SERVER),target/release/etcd-rs)" $(if $(FROM),--earlier "$(FROM)") $(CELLS:%=--cells %) $(ARGS)

release-check: ## Run or resume all checks of a release: FROM=COMMIT or FROM=BINARY of the last one; ONLY="sim chaos" selects steps.
	@BASELINE="$(BASELINE)" exec scripts/release-check "$(FROM)" $(ONLY)

lint: ## Check formatting, lints, documentation, generated code, house rules, shell scripts, dependencies and workflows.
	@scripts/prepare lint
	$(CARGO) fmt --all --check
	$(CARGO) build --locked --package etcd-rs-xtask
	CARGO="$(CARGO)" scripts/lint

DENY = deny=$$(scripts/tool cargo-deny) && "$$deny" --locked --log-level error check --show-stats

check-dependencies: ## Check the licences and sources of the dependencies against deny.toml.
	@$(DENY) bans licenses sources

check-advisories: ## Check the dependencies for known vulnerabilities; ADVISORY_DB=DIR names a local clone of RustSec's database.
ifeq ($(ADVISORY_DB),)
	@$(DENY) advisories
else
	@git -C "$(ADVISORY_DB)" log -1 --format='The advisory database is of %cs.'
	@export GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0="url.$$(realpath "$(ADVISORY_DB)").insteadOf" \
		GIT_CONFIG_VALUE_0=https://github.com/RustSec/advisory-db && $(DENY) advisories
endif

check-outside-project: ## Build the crates in a project outside this checkout, with Cargo's defaults for RocksDB.
	COLD=1 scripts/outside-project

check-macos: prepare ## Check the types of the libraries and programs for macOS, on Linux.
	CARGO="$(CARGO)" scripts/check-macos

check-oldest-rust: prepare ## Check the libraries and programs with the oldest supported Rust.
	scripts/check-oldest-rust

# The tests have linked the tools beside the binary.
record-release: ## Record the peer protocol, flags, metrics and data directories of this commit in released/.
	@git diff --quiet HEAD || { echo "Commit your changes first." >&2; exit 1; }
	RECORD_RELEASE=1 $(MAKE) test ONLY=released::
	$(DEBUG)/etcd-rs-xtask record-peers .
	scripts/record-data $(DEBUG)/etcd-rs "released/data/$$(git rev-parse --short=7 HEAD).tar.gz" \
		$(DEBUG)/examples/library_data

doc: prepare ## Build the documentation, warnings denied, into target/doc.
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --locked --workspace --no-deps

bench: prepare $(if $(SERVER)$(findstring --server,$(ARGS)),,build) ## Measure this build or SERVER=BINARY against a real etcd, into target/bench.
	$(CARGO) build --release --locked --package etcd-rs-bench
	@ETCD_REAL="$$(scripts/real-etcd)" && export ETCD_REAL && exec target/release/etcd-rs-bench $(if $(SERVER),--server "$(SERVER)") $(ARGS)

PLANTED = CARGO="$(CARGO)" scripts/sim-planted
SIM = $(if $(BUG),$(PLANTED) --bug $(BUG),$(CARGO) run --locked --profile sim --package etcd-rs-sim --)

sim: prepare ## Simulate clusters with faults: SEEDS=1000 FROM=1; SEED=7 prints one trace; BUG=NAME plants a bug.
	$(SIM) $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),1000) --from $(or $(FROM),1))

sim-standby: prepare ## Simulate promotions of standbys under faults: SEEDS=100.
	$(SIM) --seeds $(or $(SEEDS),100) --from 1000000001

sim-long: prepare ## Simulate disk hangs, pauses and partitions that last for hours: SEEDS=10.
	$(SIM) --seeds $(or $(SEEDS),10) --from 900000001

sim-planted: prepare ## Plant each known bug in turn, and check that the simulator finds it.
	$(PLANTED) $(or $(SEEDS),1000)

# With an example, Cargo selects the features of the tests.
chaos: prepare ## Inject faults into clusters under load: SECONDS=300 SEED=7 ARGS="--members 5"; a failing seed repeats.
	$(BUILD) --lib --bins --example keep_alive >/dev/null
	ETCD_RS_BIN=$(DEBUG) $(DEBUG)/etcd-rs-chaos --seconds $(or $(SECONDS),300) $(if $(SEED),--seed $(SEED)) $(ARGS)

fuzz: prepare ## Fuzz the decoders: SECONDS=60 each, or TARGETS="a b" alone.
	scripts/fuzz $(or $(SECONDS),60) $(TARGETS)

install: ## Install etcd-rs, etcd-rs-ctl and etcd-rs-utl into $(PREFIX)/bin (PREFIX=/usr/local); under sudo, only copy `make build`.
	@scripts/install-build "$(DESTDIR)$(or $(PREFIX),/usr/local)/bin"

STATIC = target/static/$(ARCH:%=%/)etcd-rs
NAMES_x86_64 = x86_64 x86-64 amd64
NAMES_aarch64 = aarch64 arm64

# Profile-guided optimisation runs the program, so a cross build goes without.
dist: ## Make a static program, its tarball, deb, RPM, image and SBOM in dist/; ARCH=amd64 or arm64 in dist/ARCH/.
	@scripts/prepare dist
ifeq ($(filter-out $(NAMES_$(shell uname -m)),$(ARCH)),)
	@$(COMMIT) CARGO="$(CARGO)" scripts/build-profiled $(STATIC) "$(PROFDATA)"
else
	@$(COMMIT) CARGO="$(CARGO)" scripts/build-static $(STATIC) "$(ARCH)" --release
endif
	@$(CARGO) xtask dist $(STATIC) dist/$(ARCH)

clean: ## Remove everything that was built.
	$(CARGO) clean
