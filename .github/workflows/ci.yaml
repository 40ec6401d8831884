name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    # The tests install Debian packages and create network namespaces.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    env:
      LAB_CACHE: /var/cache/ovn-chassis
      # Every change gets the short level. Nightly and manual runs get the full one.
      TARGET: ${{ contains(fromJSON('["push", "pull_request"]'), github.event_name) && 'test' || 'test-full' }}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        if: env.TARGET == 'test-full'
        with:
          go-version: "1.26"
          cache: false
      - uses: actions/cache@v4
        with:
          path: |
            /usr/local/cargo/registry
            /var/cache/ovn-chassis/target
            /var/cache/ovn-chassis/tools*
            /var/cache/ovn-chassis/cert-manager-*
          key: rust-1.95-${{ env.TARGET }}-${{ hashFiles('Cargo.*', 'tests/lab/tools.txt', 'tests/lab/settings.bash') }}
          restore-keys: rust-1.95-
      - name: Install prerequisites
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
      - run: |
          if [ "$TARGET" = test ]; then .ci/run; else .ci/run "$TARGET"; fi
