# make demo is the place to start. Every target works from a bare Debian machine with git, Rust, Go, gcc, make and root.
SHELL := /bin/bash
.DEFAULT_GOAL := help
ARGS ?= get nodes

.PHONY: help demo test test-unit test-process test-neutron test-cluster roll bench scale lint golden packages tools image lab-up lab-down lab-kubectl

help: ## says what there is
	@awk -F ':.*## ' '/^[a-z-]+:.*## / {printf "%-14s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

demo: packages ## the drain of a node on a real cluster, start to end; KEEP=1 leaves the cluster running
	@tests/lab/demo

test: ## all three levels, from a bare machine; ends with what the runners counted
	@tests/run unit process cluster

test-unit: ## decisions, parsers, rules, golden files: nothing outside this process
	@tests/run unit

test-process: ## real API server, real OVN databases, controller and agents as processes
	@tests/run process

test-cluster: ## three real nodes with a kernel datapath
	@tests/run cluster

roll: packages ## packets lost while things happen to the chassis, ours beside the guide's way and the plain one; EVENTS=, WAYS=, IMAGES=, N=3
	@benches/packet-loss/run

test-neutron: ## a real Neutron as the second writer of the Northbound; not part of test
	@tests/run neutron

bench: packages tools ## the drain against the same by the OVN tools, in the same run
	cargo bench --locked --bench database
	cargo test --locked --release --test process bench_ -- --ignored --nocapture

scale: packages tools ## what 100, 1000 and 3000 nodes cost the controller; N='100 500' chooses others; writes target/scale.json
	N="$(N)" cargo test --locked --profile lab --test process scale_ -- --ignored --nocapture

lint: packages ## formatting, clippy as errors, shell scripts, golden files, licences and duplicates of dependencies
	cargo fmt --check
	cargo clippy --locked --all-targets -- -D warnings
	shellcheck -x -P . $$(git grep -lE '^#!.*(bash|/sh)' -- hooks tests .ci) tests/lab/settings
	cargo test --locked --quiet --test layers --test golden
	tests/dependencies

golden: ## rewrites every generated file: CRDs, manifests, roles, command help, metrics
	@tests/lab/install-tools
	UPDATE_GOLDEN=1 cargo test --locked --quiet --test golden -- --ignored # first: the others read what it writes
	UPDATE_GOLDEN=1 cargo test --locked --quiet --test golden

packages: ## installs what this machine lacks
	@tests/lab/install-packages

tools: ## download Kubernetes, etcd, Helm and the linters into the cache
	@tests/lab/install-tools

image: packages ## the container image, in the lab's image store
	@tests/lab/build-image

lab-up: packages tools image ## a cluster of three nodes with the product installed
	@tests/lab/build-node
	@tests/lab/up
	@tests/lab/product

lab-down: ## ends it
	@tests/lab/down

lab-kubectl: ## make lab-kubectl ARGS='get ocn -A'
	@tests/lab/kubectl $(ARGS)
