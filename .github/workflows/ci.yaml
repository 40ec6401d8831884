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
  # Every change gets the short level in one job. Nightly and manual runs get the full level.
  plan:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      jobs: ${{ steps.full.outputs.jobs || '[""]' }}
    steps:
      - uses: actions/checkout@v4
      - id: full
        if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
        run: |
          jobs=$(.ci/list-jobs)
          echo "jobs=$jobs" >>"$GITHUB_OUTPUT"

  test:
    name: ${{ matrix.arguments || 'test' }}
    needs: plan
    strategy:
      fail-fast: false
      matrix:
        arguments: ${{ fromJSON(needs.plan.outputs.jobs) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # The tests install Debian packages and create network namespaces.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    env:
      LAB_CACHE: /var/cache/ovn-chassis
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # The upgrade tests build the earlier releases.
      - uses: actions/setup-go@v5
        if: matrix.arguments != ''
        with:
          go-version: "1.26"
          cache: false
      # The jobs of a run share one entry. One for each would exceed the size of the cache.
      - uses: actions/cache@v4
        with:
          path: |
            /usr/local/cargo/registry
            /var/cache/ovn-chassis/target
            /var/cache/ovn-chassis/tools*
            /var/cache/ovn-chassis/cert-manager-*
          key: rust-1.95-${{ matrix.arguments && 'full' || 'short' }}-${{ hashFiles('Cargo.*', 'tests/lab/tools.txt', 'tests/lab/settings.bash') }}
          restore-keys: rust-1.95-
      - name: Install prerequisites
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
      - name: Run the checks
        env:
          ARGUMENTS: ${{ matrix.arguments }}
        run: echo "$ARGUMENTS" | xargs .ci/run
