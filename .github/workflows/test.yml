# Calls the scripts that developers run. Checked with actionlint; no host has run this workflow yet.
name: test

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  tests:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: rust:1.95-bookworm
      # The tests make namespaces, mounts and cgroups, and keep their data in /dev/shm.
      options: --privileged --init --tmpfs /dev/shm:exec,size=8g
    steps:
      - uses: actions/checkout@v5
        with:
          # The test of upgrades builds an earlier commit.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: |
          git config --global --add safe.directory "$PWD"
          rustup component add clippy rustfmt
      - if: github.event_name == 'push' || github.event_name == 'pull_request'
        run: bash .ci/run
      - if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
        run: ./deploy/test --long
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs
          path: |
            target/deploy/test*.log
            target/deploy/bare-root/test*.log
            target/deploy/long

  checks:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        check: [advisories, oldest-rust]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - if: matrix.check == 'oldest-rust'
        run: rustup toolchain install --profile minimal "$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)"
      - run: ./deploy/test ${{ matrix.check }}
