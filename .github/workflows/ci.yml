# Checks for pull requests, and the full tier every night.
#
# Untried: this workflow passes actionlint, but has not run on GitHub yet.
name: ci

on:
  pull_request:
  push:
    branches: [main]
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  CARGO_INCREMENTAL: "0"

jobs:
  # The README's commands, on the packages that bin/setup installs.
  newcomer:
    runs-on: ubuntu-24.04
    container: { image: "rust:1-bookworm", options: --init }
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: bin/demo
      - run: bin/test
      - run: bin/test extended

  test:
    name: ${{ matrix.runner }}, OTP ${{ matrix.otp }}, Elixir ${{ matrix.elixir }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        # The Rust tests run on the two newest pairs and on macOS. `newcomer` covers the oldest.
        include:
          - { runner: ubuntu-24.04, otp: "26.2.5", elixir: "1.18.4", part: elixir }
          - { runner: ubuntu-24.04, otp: "27.3.4", elixir: "1.18.4", part: elixir }
          - { runner: ubuntu-24.04, otp: "28.5", elixir: "1.18.4-otp-27", part: elixir }
          - { runner: ubuntu-24.04, otp: "28.5", elixir: "1.19.5", part: all }
          - { runner: ubuntu-24.04, otp: "29.0.1", elixir: "1.20", part: all }
          - { runner: macos-15, otp: "28.5", elixir: "1.19.5", part: all }
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: erlef/setup-beam@v1
        with:
          otp-version: ${{ matrix.otp }}
          elixir-version: ${{ matrix.elixir }}
      - uses: Swatinem/rust-cache@v2
        with:
          workspaces: |
            .
            native/tiebeam_nif
      - run: bin/test && bin/test extended
        if: matrix.part == 'all'
      # The ExUnit tests of both tiers.
      - run: bin/test elixir test
        if: matrix.part == 'elixir'

  lint:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          # The API is compared with that of a released commit.
          fetch-depth: 0
      - uses: erlef/setup-beam@v1
        with:
          otp-version: "28.5"
          elixir-version: "1.19.5"
      - uses: Swatinem/rust-cache@v2
      - run: cargo install --locked cargo-semver-checks
      - run: bin/test lint

  msrv:
    name: minimum Rust version
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Check with the rust-version of Cargo.toml
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal
          cargo "+$version" check --locked --workspace --all-features --all-targets
          cargo "+$version" check --locked --manifest-path native/tiebeam_nif/Cargo.toml

  deny:
    name: cargo-deny, ${{ matrix.manifest }}
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    strategy:
      matrix:
        manifest: [Cargo.toml, native/tiebeam_nif/Cargo.toml]
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          manifest-path: ${{ matrix.manifest }}

  full:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    name: bin/test ${{ matrix.tier }}, OTP ${{ matrix.otp }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        include:
          - { tier: full, otp: "27.3.4", elixir: "1.18.4" }
          - { tier: full, otp: "29.0.1", elixir: "1.20" }
          - { tier: releases, otp: "25.3", elixir: "1.14.5" }
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          # The upgrade tests build the released commits.
          fetch-depth: 0
          persist-credentials: false
      - uses: erlef/setup-beam@v1
        with:
          otp-version: ${{ matrix.otp }}
          elixir-version: ${{ matrix.elixir }}
      - uses: mamba-org/setup-micromamba@v2
        if: matrix.tier == 'releases'
      # Network namespaces need root.
      - name: Run the tier
        env:
          TIER: ${{ matrix.tier }}
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" bin/test "$TIER"
