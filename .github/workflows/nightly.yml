name: Nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  all:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    container:
      image: rust:1.100-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - run: .ci/run --all
  seeds:
    name: seeds (${{ matrix.name }})
    runs-on: ubuntu-latest
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        include:
          - { name: features, filters: "features::" }
          - { name: durability, filters: "durability::" }
          - { name: bucket, filters: "bucket::" }
          # Also selects folding::random:: and programs::random::.
          - { name: random, filters: "random::" }
          # A new simulation needs no entry, because this one runs all remaining tests.
          - name: others
            filters: "--skip features:: --skip durability:: --skip bucket:: --skip random::"
    container:
      image: rust:1.100-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v5
      - run: >
          DAYFLY_FIRST_SEED=$((1000000 + GITHUB_RUN_NUMBER * 10000)) DAYFLY_SEEDS=10000
          cargo test -p dayfly-simulation -- --nocapture ${{ matrix.filters }}
      - if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: histories-${{ matrix.name }}
          path: |
            target/tmp/features
            target/tmp/bucket
          if-no-files-found: ignore
  upgrade-seeds:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    container:
      image: rust:1.100-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - run: DAYFLY_FIRST_SEED=$((1000000 + GITHUB_RUN_NUMBER * 10000)) DAYFLY_SEEDS=2000 cargo xtask upgrade
      - if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: histories-upgrade
          path: target/tmp/features-upgraded
  properties:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    container:
      image: rust:1.100-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v5
      - run: PROPTEST_RNG_SEED="$GITHUB_RUN_ID" PROPTEST_CASES=5000 cargo test -p dayfly-core -p dayfly-common
  soak:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    container:
      image: rust:1.100-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v5
      - uses: ./.github/actions/setup
      - run: cargo xtask soak --minutes 30
  mutations:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    container:
      image: rust:1.100-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v5
      - run: cargo xtask mutations
  fuzz:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install nightly --profile minimal && cargo install --locked cargo-fuzz
      - working-directory: component/core
        run: |
          targets=$(cargo fuzz list)
          for target in $targets; do
            cargo +nightly fuzz run "$target" -- -max_total_time=600
          done
      - if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: crashes
          path: component/core/fuzz/artifacts
