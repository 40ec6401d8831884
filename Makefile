# Start with `make demo`. It needs Debian with git, Rust, gcc, make and root. `make test-full` also
# needs Go. `make lint` and `make test-unit` do not need root.
SHELL := /bin/bash
.DEFAULT_GOAL := help
ARGS ?= get nodes
FILES ?= tests/e2e/smoke.bats tests/e2e/operator/smoke.bats $(shell tests/run --list-e2e)
SUITES = $(shell tests/run --list)

TOOLS := $(shell source tests/lab/settings.bash && echo "$$LAB_BIN")
# Every target enables the same features, so that each crate is compiled only once.
CARGO_TEST := cargo test --locked --features integration
INTEGRATION := tools ovsdb hooks agent process
# Benchmarks run the binary of the lab's image, so that they need no build of their own.
LAB_BINARY = $(shell source tests/lab/settings.bash && lab_binary)
CARGO_BENCHMARK = OVN_CHASSIS_TEST_BINARY=$(LAB_BINARY) $(CARGO_TEST)
RUN_BENCHMARK = $(CARGO_BENCHMARK) --test process -- --ignored --nocapture
SCRIPTS = $(shell git grep -lE '^.!/.*(bash|sh)$$' -- .ci benches hooks release tests ':!*.rs' ':!*.md')
# The other Python files have no type annotations.
PYTHON_SOURCES := $(addprefix benches/moves/,bare_metal.py connections.py daemons.py failures.py)

.PHONY: help demo test test-smoke test-full test-unit test-integration test-e2e test-upgrade \
	test-neutron chaos model model-large fuzz bench bench-pod-replacement bench-transfer bench-moves \
	bench-move-cost bench-packet-loss bench-restarts bench-memory scale lint golden neutron-cloud \
	release pin packages tools image lab-up lab-down lab-kubectl

help: ## List the targets
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / {printf "%-22s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

demo: ## Restart and drain a gateway under traffic, on three nodes (KEEP=1 leaves it running)
	@tests/lab/demo

test: ## Run the unit and integration tests
	@tests/run unit $(INTEGRATION)

test-smoke: ## Run the short tests on real nodes, in both modes
	@tests/run smoke

test-full: ## Run these, the other tests on real nodes, other versions, Neutron and a release (SUITES=)
	@tests/run $(SUITES)

test-unit: ## Run the tests that need no servers
	@tests/run unit

test-integration: ## Test against a real API server and real OVN databases
	@tests/run $(INTEGRATION)

test-e2e: ## Test on three nodes with a kernel datapath (FILES=, ONLY=regex, KEEP=1, RUNNING=1)
	@tests/e2e/run $(FILES)

test-upgrade: ## Upgrade each earlier release under traffic (RELEASES=, MODES=, RECORD=1, BASELINE=1)
	@tests/run upgrade

test-neutron: ## Test with Neutron writing to the Northbound database
	@tests/run neutron

chaos: packages tools ## Inject random changes and faults (DURATION=300 seconds, SEED=, SEEDS=, OPERATOR=1)
	$(CARGO_TEST) --test process -- --ignored --nocapture --exact \
		$(if $(OPERATOR),operator::)chaos::selected_sequences

model: ## Check gateway placement and rollouts against random histories (N=5000 per test)
	MODEL_HISTORIES=$(or $(N),5000) $(CARGO_TEST) --lib -- model::tests:: tests::placement:: tests::rollouts::

model-large: ## Report how rollouts end on 1,000 simulated nodes (N=100 seeds)
	MODEL_SEEDS=$(or $(N),100) cargo test --locked -p ovn-chassis-operator --lib \
		--config profile.dev.package.ovn-chassis-operator.opt-level=2 -- --nocapture large_cloud::outcomes

fuzz: packages ## Fuzz each parser of foreign input within 1 GiB of memory (DURATION=300 seconds each)
	FUZZ_SECONDS=$(or $(DURATION),300) $(CARGO_TEST) --lib \
		--config "target.'cfg(unix)'.runner=['prlimit', '--data=1073741824']" -- \
		--include-ignored --nocapture fuzz_

bench: packages tools ## Compare the duration of a drain with ovn-nbctl and ovn-sbctl
	tests/lab/optimized-cargo bench --bench database
	tests/lab/build-binary
	$(RUN_BENCHMARK) drain_latency::

bench-pod-replacement: packages tools ## Measure the time without new flows (FLOWS=, TUNNELS=)
	tests/lab/build-binary
	source tests/lab/settings.bash && \
		$(CARGO_BENCHMARK) --test agent -- --ignored --nocapture pod_replacement_time::

bench-transfer: packages tools ## Measure a transfer of 100,000 connections, and a walk of a large table
	tests/lab/build-binary
	source tests/lab/settings.bash && \
		$(CARGO_BENCHMARK) --test agent -- --ignored --nocapture --test-threads=1 transfers::

bench-moves: ## Measure gateway moves without an emulator (ROUTERS='10 300'; see benches/moves/run)
	@benches/moves/run

bench-move-cost: packages tools ## Measure the controller's work in a large cloud (ROUTERS='500 5000', VLANS=300, SWITCHES=)
	tests/lab/build-binary
	$(RUN_BENCHMARK) move_cost::

bench-restarts: ## Measure restarts of a large gateway without an emulator (ROUTERS='10 300')
	@benches/moves/run restarts

bench-packet-loss: ## Measure packet loss (EVENTS=, STRATEGIES=, IMAGES=, N=3)
	@benches/packet-loss/run

bench-memory: ## Measure the memory of the daemons on real nodes (ROUTERS=300)
	@benches/memory

scale: packages tools ## Measure the controller (N='100 1000 3000' nodes, PORTS=500 gateway ports)
	tests/lab/build-binary
	N="$(N)" $(RUN_BENCHMARK) scale::

lint: tools ## Check formatting, Rust, shell scripts, Python, workflows, generated files and dependencies
	cargo fmt --all --check
	cargo clippy --locked --workspace --all-targets --all-features -- -D warnings
	@echo shellcheck
	@$(TOOLS)/shellcheck $(SCRIPTS) $$(git ls-files '*.bash' '*.bats')
	$(TOOLS)/ruff check --no-cache --quiet --extend-select ANN $(PYTHON_SOURCES)
	$(TOOLS)/mypy --cache-dir=/dev/null --follow-imports=silent $(PYTHON_SOURCES)
	$(TOOLS)/actionlint -shellcheck $(TOOLS)/shellcheck
	$(CARGO_TEST) --quiet --test layers --test golden
	tests/dependencies

# The ignored tests run first, because they render the manifests that the others read.
golden: export UPDATE_GOLDEN := 1
golden: export INSTA_UPDATE := always
golden: tools ## Regenerate the CRDs, manifests, reference pages and snapshots
	$(CARGO_TEST) --quiet --test golden -- --ignored
	$(CARGO_TEST) --quiet --test golden

neutron-cloud: ## Record the Northbound rows of a small cloud that Neutron creates
	@tests/neutron/record-cloud

release: ## Build, sign and push a release (REGISTRY=, PROJECT_URL=; see release/publish)
	@release/publish

pin: ## Pin the base images and the actions of the workflows to their current digests
	@release/pin

packages: ## Install the missing Debian packages
	@tests/lab/install-packages

tools: ## Download Kubernetes, etcd, Helm and the linters into the cache
	@tests/lab/install-tools

image: packages ## Build the container image into the lab's image store
	@tests/lab/build-image

lab-up: ## Start a three-node cluster with the controller installed
	@tests/lab/build
	@tests/lab/up
	@tests/lab/install-chart --set ovsdbVerify=chain

lab-down: ## Stop that cluster
	@tests/lab/down

lab-kubectl: ## Run kubectl against it: make lab-kubectl ARGS='get ocn -A'
	@tests/lab/kubectl $(ARGS)
