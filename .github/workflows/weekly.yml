# Runs the searches that take too long for each change, looks for new advisories, and tests the newest Rust.
name: weekly

on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  make:
    strategy:
      fail-fast: false
      matrix:
        target: [sim, sim-planted, chaos, fuzz, check-advisories, check-outside-project]
        rust: [1.95.0]
        include:
          # The newest stable Rust.
          - { target: test, rust: "1" }
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container:
      image: rust:${{ matrix.rust }}-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: git config --global --add safe.directory "$PWD"
      # Each run simulates the next thousand seeds.
      - run: make ${{ matrix.target }} FROM=$((GITHUB_RUN_NUMBER * 1000 + 1))
      - if: failure() && matrix.target == 'fuzz'
        uses: actions/upload-artifact@v6
        with:
          name: failing-inputs
          path: fuzz/artifacts
