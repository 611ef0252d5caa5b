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
  # A change gets the one job `ci`. A long run gets a job for each part, because all parts together
  # exceed a runner's disk and its six hours.
  parts:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      names: ${{ steps.long.outputs.names || '["ci"]' }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: long
        if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
        run: |
          names=$(./deploy/test --long names)
          echo "names=$(jq --raw-input --null-input --compact-output '[inputs]' <<<"$names")" >>"$GITHUB_OUTPUT"

  tests:
    needs: parts
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.parts.outputs.names) }}
    env:
      # No edit follows, and the incremental state would double the build's size.
      CARGO_INCREMENTAL: "0"
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: rust:1.100-bookworm
      # The tests make namespaces, mounts and cgroups, and keep their data in /dev/shm.
      options: --privileged --init --tmpfs /dev/shm:exec,size=8g
      volumes:
        - /usr/local/lib/android:/unused/android
        - /usr/share/dotnet:/unused/dotnet
    steps:
      # A runner promises only 14 GB, which leaves little for the servers' data or a release build.
      - name: Remove the runner's unused SDKs
        if: runner.environment == 'github-hosted'
        run: find /unused -mindepth 2 -delete && df -h .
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
      - if: matrix.part == 'ci'
        run: bash .ci/run
      - if: matrix.part != 'ci'
        run: ./deploy/test --long run ${{ matrix.part }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs-${{ matrix.part }}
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
